//! Recovers ranges that have lost the majority of their voters for good. Nothing here happens
//! without an operator's command.
//!
//! ```text
//! command --> RangeQuestion to all nodes --> RangeState of those that live --> judge --> report
//!                                                                                  | with Intent::Recover
//!                                                                                  v
//!               descriptor with one voter, in a batch --synced--> replica opened again, report
//! ```
//!
//! The change is a single batch. After a crash the range is either recovered or as it was before.

use std::collections::BTreeMap;

use bifrust_model::NodeId;
use bifrust_storage::Read;
use bytes::Bytes;

use super::report::{Findings, RecoveryError, RecoveryReport};
use super::services::Joining;
use super::{Core, Event, Work};
use crate::descriptor::{Descriptor, RangeId};
use crate::group::{Body, Entry, Message, Position, RangeQuestion, RangeState, mix};
use crate::rows::{log, meta};
use crate::{OpenError, Then};

/// Ranges that are examined at the same time, and questions from other nodes that wait for the next
/// turn.
pub(crate) const INQUIRIES_MAX: usize = 256;

/// Ticks between two questions to each node; a later answer replaces an earlier one.
const ASK_AGAIN_TICKS: usize = 4;

/// What to do with a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Only report whether it can be recovered.
    Look,
    /// Make the replica here the only voter, if that is safe.
    Recover,
}

/// A command that each recovered range of a service applies after its surviving log, and before any new command.
#[derive(Clone, Debug)]
pub struct FirstCommand {
    /// The name of the service. Its ranges must never be split, because the command is not divided.
    pub service: &'static str,
    /// The encoded command.
    pub command: Bytes,
}

#[derive(Default)]
pub(super) struct Recovery {
    first_command: Option<FirstCommand>,
    inquiries: BTreeMap<RangeId, Inquiry>,
    /// Number of inquiries so far.
    last: u64,
    /// Inquiries that have waited long enough for answers.
    due: Vec<RangeId>,
    /// Questions from other nodes.
    asked: Vec<(NodeId, RangeId, RangeQuestion)>,
    pub(super) node_messages: Vec<(NodeId, Message)>,
    /// Recovered ranges, with the turn whose batch has their new descriptor.
    written: Vec<(u64, Joining, Answer)>,
    /// Reports for the next turn.
    answers: Vec<Answer>,
}

struct Inquiry {
    number: u64,
    intent: Intent,
    ticks: usize,
    question: Message,
    findings: Findings,
    done: Then<RecoveryReport>,
}

struct Answer {
    report: RecoveryReport,
    done: Then<RecoveryReport>,
}

impl Answer {
    fn give(self) {
        (self.done)(self.report);
    }
}

impl Recovery {
    pub(super) fn has_work(&self) -> bool {
        !(self.due.is_empty()
            && self.asked.is_empty()
            && self.node_messages.is_empty()
            && self.answers.is_empty())
    }

    fn refuse(&mut self, range: RangeId, why: RecoveryError, done: Then<RecoveryReport>) {
        let report = RecoveryReport {
            range,
            survivors: Vec::new(),
            outcome: Err(why),
        };
        self.answers.push(Answer { report, done });
    }
}

impl Core {
    /// Reports what is left of a range if the `lost` nodes never come back. With
    /// [`Intent::Recover`], makes the replica here its only voter if that is safe. `nodes` are all
    /// known nodes. `done` is called once with the report: when the nodes' time to answer is over and,
    /// if the range is recovered, that is durable.
    pub fn recover(
        &mut self,
        range: RangeId,
        intent: Intent,
        lost: &[NodeId],
        nodes: &[NodeId],
        done: Then<RecoveryReport>,
    ) {
        let service = self.service_of(range);
        let recovery = &mut self.recovery;
        let replica = self.replicas.get(&range);
        let Some((replica, service)) = replica.zip(service) else {
            return recovery.refuse(range, RecoveryError::NotHere, done);
        };
        if recovery.inquiries.len() >= INQUIRIES_MAX || recovery.inquiries.contains_key(&range) {
            return recovery.refuse(range, RecoveryError::UnderWay, done);
        }
        recovery.last += 1;
        // Drawn from the seed, because late answers may be to an inquiry before a restart.
        let number = mix(self.seed ^ recovery.last);
        let range_question = RangeQuestion {
            number,
            service: service.to_owned(),
            descriptor: replica.descriptor().encode(),
        };
        let voters = replica.descriptor().replicas.iter().map(|one| one.node);
        let asked = voters.chain(nodes.iter().copied()).chain([self.node]);
        let inquiry = Inquiry {
            number,
            intent,
            ticks: 0,
            question: Message::about(range.0, Body::RangeQuestion(range_question)),
            findings: Findings {
                own: self.node,
                lost: lost.iter().copied().collect(),
                asked: asked.chain(lost.iter().copied()).collect(),
                states: BTreeMap::new(),
            },
            done,
        };
        recovery.inquiries.insert(range, inquiry);
    }

    /// Sets the command with which ranges begin that are recovered from now on.
    pub fn set_first_command(&mut self, first_command: Option<FirstCommand>) {
        self.recovery.first_command = first_command;
    }

    /// The ranges here that know of no leader, of one service or of all.
    pub fn leaderless(&self, service: Option<&str>) -> Vec<RangeId> {
        let is_of = |range| service.is_none() || self.service_of(range) == service;
        let replicas = self.replicas.iter();
        let leaderless =
            replicas.filter(|(range, replica)| replica.status().leader.is_none() && is_of(**range));
        leaderless.map(|(range, _)| *range).collect()
    }

    pub(super) fn tick_inquiries(&mut self) {
        // An isolated leader needs one election timeout to notice, and followers start their
        // elections within two.
        let patience = 2 * self.config.replication.election_ticks.get();
        let Recovery {
            inquiries,
            due,
            node_messages,
            ..
        } = &mut self.recovery;
        for (range, inquiry) in inquiries {
            if inquiry.ticks.is_multiple_of(ASK_AGAIN_TICKS) {
                let others = inquiry.findings.asked.iter();
                let others = others.filter(|node| **node != self.node);
                node_messages.extend(others.map(|node| (*node, inquiry.question.clone())));
            }
            inquiry.ticks += 1;
            if inquiry.ticks > patience {
                due.push(*range);
            }
        }
    }

    /// Another node asks for the state of a range here, or reports its own.
    pub(super) fn handle_range_question(&mut self, from: NodeId, range: RangeId, body: Body) {
        let recovery = &mut self.recovery;
        match body {
            Body::RangeQuestion(range_question) if recovery.asked.len() < INQUIRIES_MAX => {
                recovery.asked.push((from, range, range_question)); // Otherwise the node asks again.
            }
            Body::RangeState(range_state) => {
                let inquiry = recovery.inquiries.get_mut(&range);
                let Some(inquiry) = inquiry.filter(|one| one.number == range_state.number) else {
                    return;
                };
                let descriptor = Descriptor::decode(range_state.descriptor.clone()).ok();
                if inquiry.findings.asked.contains(&from) {
                    let states = &mut inquiry.findings.states;
                    states.insert(from, (range_state, descriptor));
                }
            }
            _ => {}
        }
    }

    /// Answers other nodes and the operator, and writes the recoveries that were decided.
    pub(super) fn recover_due(&mut self, read: &dyn Read, work: &mut Work) {
        for (node, range, range_question) in std::mem::take(&mut self.recovery.asked) {
            // A node that cannot read its rows does not answer, and so counts as unreachable.
            if let Ok(range_state) = self.range_state(read, range, &range_question) {
                let answer = Message::about(range.0, Body::RangeState(range_state));
                work.messages.push((node, answer));
            }
        }
        for range in std::mem::take(&mut self.recovery.due) {
            if let Some(inquiry) = self.recovery.inquiries.remove(&range) {
                self.end_inquiry(read, range, inquiry, work);
            }
        }
        work.messages.append(&mut self.recovery.node_messages);
        for answer in std::mem::take(&mut self.recovery.answers) {
            work.then.push(Box::new(move || answer.give()));
        }
    }

    fn end_inquiry(&mut self, read: &dyn Read, range: RangeId, inquiry: Inquiry, work: &mut Work) {
        let Inquiry {
            intent,
            question,
            mut findings,
            done,
            ..
        } = inquiry;
        if let Some(Body::RangeQuestion(range_question)) = &question.body
            && let Ok(own) = self.range_state(read, range, range_question)
        {
            let descriptor = Descriptor::decode(own.descriptor.clone()).ok();
            findings.states.insert(self.node, (own, descriptor));
        }
        let report = RecoveryReport {
            range,
            survivors: findings.survivors(),
            outcome: findings.judge(),
        };
        let answer = Answer { report, done };
        match (intent, answer.report.outcome) {
            (Intent::Recover, Ok(())) => self.make_sole_voter(range, &findings, answer, work),
            _ => self.recovery.answers.push(answer),
        }
    }

    /// Makes the replica here the only voter. The replica stops until this is durable, as in a
    /// crash.
    fn make_sole_voter(
        &mut self,
        range: RangeId,
        findings: &Findings,
        answer: Answer,
        work: &mut Work,
    ) {
        let (Some(service), Some(mut replica)) =
            (self.service_of(range), self.replicas.remove(&range))
        else {
            return;
        };
        self.due.remove(&range);
        self.sleepers.forget(range);
        replica.close();
        let descriptor = replica.descriptor();
        if let Some(own) = descriptor.on(self.node) {
            let known = findings.states.values().filter_map(|(_, one)| one.as_ref());
            meta::put_descriptor(&mut work.batch, &descriptor.recovered(own, known));
        }
        let first_command = self.recovery.first_command.as_ref();
        if let Some(first) = first_command.filter(|first| first.service == service) {
            // Proposing the command later would let a crash, or a command that already waits, come first.
            let status = replica.status();
            let entry = Entry {
                index: status.last + 1,
                term: status.last_term,
                is_change: false,
                body: log::body(vec![first.command.clone()], Vec::new(), descriptor.boundary),
            };
            log::put(&mut work.batch, range, &entry);
        }
        work.needs_sync = true;
        let joining = Joining {
            range,
            service,
            is_led: true,
        };
        self.recovery.written.push((work.number, joining, answer));
        let lost = findings.lost.iter().copied().collect();
        self.events.push(Event::Recovered { range, lost });
    }

    /// All batches up to this one are durable: opens the replicas that were recovered
    /// with them.
    pub(super) fn recovered(&mut self, batch_number: u64) {
        let written = &mut self.recovery.written;
        for (_, joining, answer) in written.extract_if(.., |one| one.0 <= batch_number) {
            self.joining.push(joining);
            self.recovery.answers.push(answer);
        }
    }

    /// The state of a range on this node.
    fn range_state(
        &self,
        read: &dyn Read,
        range: RangeId,
        range_question: &RangeQuestion,
    ) -> Result<RangeState, OpenError> {
        let mut range_state = RangeState {
            number: range_question.number,
            ..RangeState::default()
        };
        let asked = Descriptor::decode(range_question.descriptor.clone()).ok();
        if let (Some(asked), Some(hosted)) =
            (asked, self.services.get(range_question.service.as_str()))
        {
            for other in hosted.ranges.iter().filter(|other| **other != range) {
                let there = meta::descriptor(read, *other)?;
                // A range with older bounds has not applied the split here yet.
                if there.boundary > asked.boundary && there.bounds.overlaps(&asked.bounds) {
                    range_state.split_off = Some(other.0);
                }
            }
        }
        if let Some(replica) = self.replicas.get(&range) {
            let status = replica.status();
            range_state.replica = status.replica;
            range_state.descriptor = replica.descriptor().encode();
            range_state.term = status.term;
            range_state.last = Position {
                index: status.last,
                term: status.last_term,
            };
            range_state.applied = status.applied;
            range_state.ticks_without_leader = status.ticks_without_leader;
            range_state.is_ready = !status.is_installing;
        } else if meta::is_here(read, range)? {
            let descriptor = meta::descriptor(read, range)?;
            let own = descriptor.on(self.node).map(|own| own.id);
            // The range no longer includes it, but its rows are still here.
            range_state.replica = own.unwrap_or(u64::MAX);
            range_state.descriptor = descriptor.encode();
        } else if let Some(rest) = meta::range_after_exclusion(read, range)? {
            range_state.descriptor = rest.encode();
        }
        Ok(range_state)
    }
}
