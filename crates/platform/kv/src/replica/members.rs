//! Changes of replicas. Each takes two log entries (Raft's joint consensus), so that the old and
//! the new voters never decide independently of each other.
//!
//! A replica is *excluded* when its range no longer includes it. It keeps its rows and its vote
//! until a majority of the remaining voters has confirmed this. Then it is *obsolete*, and its rows
//! are deleted.

use std::collections::BTreeSet;

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::{Output, Replica, Stopped};
use crate::Coprocessor;
use crate::descriptor::{self, ChangeError, Descriptor, Role};
use crate::group::{Body, Entry, Excluded, Join, Message};
use crate::rows::{log, meta};

/// Ticks between two invitations of a replica that has never answered.
const INVITE_TICKS: u64 = 5;

/// In its first ticks, a leader invites with each one: the clients of a new cluster wait for its copies.
const NEW_TICKS: u64 = 20;

/// Ticks between two invitations that a voter without a leader sends to all other replicas.
const SEEK_TICKS: u64 = 20;

/// Unknown senders whose nodes are remembered; more than one change can add.
const UNKNOWN_SENDERS_MAX: usize = 16;

/// Ticks between two requests of a newly started replica to confirm that it still belongs to the
/// range.
const RETURN_TICKS: u64 = 4;

/// Ticks without a leader after which a replica that does not vote asks for the same confirmation.
const DOUBT_TICKS: u64 = 50;

/// The range without the excluded replica that keeps this.
pub(super) struct Exclusion {
    range: Descriptor,
    /// Its replicas that have confirmed this.
    confirmed_by: BTreeSet<u64>,
}

impl<C: Coprocessor> Replica<C> {
    /// Starts a change to the voters and learners of `target`.
    pub(super) fn begin_change(
        &mut self,
        configuration: u64,
        target: &[(NodeId, Role)],
    ) -> Result<(), ChangeError> {
        if !self.is_leading() || self.group.is_handing_over() {
            return Err(ChangeError::NotLeader);
        }
        if configuration != self.descriptor.configuration {
            return Err(ChangeError::Stale);
        }
        let next = self.descriptor.towards(target)?;
        if next
            .replica(self.id)
            .is_none_or(|own| own.role != Role::Voter)
        {
            return Err(ChangeError::LeaderLeaves);
        }
        let mut joining = next.replicas.iter().filter(|one| one.role == Role::Joining);
        if !joining.all(|one| self.group.keeps_up(one.id)) {
            return Err(ChangeError::Behind);
        }
        self.propose_change(&next)
    }

    fn propose_change(&mut self, next: &Descriptor) -> Result<(), ChangeError> {
        let body = log::change_body(next);
        if self.group.propose_change(&self.descriptor, next, body) {
            Ok(())
        } else {
            Err(ChangeError::UnderWay)
        }
    }

    /// Completes a change of replicas, even one that an earlier leader started.
    pub(super) fn end_change(&mut self) {
        if !self.is_leading() || self.group.is_handing_over() {
            return;
        }
        let next = if self.descriptor.is_joint {
            self.descriptor.arrived()
        } else {
            self.descriptor.clone()
        };
        let votes = |one: &&descriptor::Replica| one.role == Role::Voter;
        if next.replica(self.id).is_none_or(|own| !votes(&own)) {
            // This replica became the leader during the change; otherwise the change would have
            // been refused.
            let staying = next.replicas.iter().filter(votes).map(|one| one.id);
            if let Some(successor) = self.group.most_advanced(staying) {
                self.group.transfer(successor);
            }
        } else if self.descriptor.is_joint {
            let _ = self.propose_change(&next); // If it is refused now, a later turn tries again.
        }
    }

    /// Applies a committed change of replicas.
    pub(super) fn change(&mut self, entry: Entry, out: &mut Output) -> Result<(), Stopped> {
        let mut next = log::change(entry.body)?;
        if next.era() < self.descriptor.era() {
            return Ok(()); // The range was recovered without these replicas.
        }
        if !planted(Fault::ChangeUndoesSplit) {
            // The range may have been split since the change was proposed.
            next.boundary = self.descriptor.boundary;
            next.bounds = self.descriptor.bounds.clone();
        }
        self.group.change(&self.descriptor, &next)?;
        let before = std::mem::replace(&mut self.descriptor, next);
        meta::put_descriptor(&mut out.batch, &self.descriptor);
        if self.descriptor.replica(self.id).is_none() && before.replica(self.id).is_some() {
            // It keeps voting. In a crash the remaining replicas could lose this change, and would
            // need its vote to make it again.
            meta::note_excluded(&mut out.batch, &self.descriptor, self.id, false);
        }
        Ok(())
    }

    /// Whether the sender of a message is a replica of the range, or may be a new one. A former
    /// replica is told that the range no longer includes it.
    pub(super) fn knows(&mut self, node: NodeId, message: &Message) -> bool {
        if self.descriptor.replica(message.from).is_some() {
            return true;
        }
        if message.from < self.descriptor.next_replica {
            // Only voters tell it, and only when their own knowledge survives a crash. They answer
            // requests for votes; in a recovered range they answer everything, because a replica
            // that was given up as lost may still lead others and request nothing.
            let own = self.descriptor.replica(self.id);
            if own.is_some_and(|own| own.role == Role::Voter)
                && self.durable_configuration == self.descriptor.configuration
                && !self.descriptor.is_joint
                && (matches!(message.body, Some(Body::RequestVote(_))) || self.descriptor.era() > 0)
            {
                let descriptor = self.descriptor.encode();
                let excluded =
                    self.message_to(message.from, Body::Excluded(Excluded { descriptor }));
                self.node_messages.push((node, excluded));
            }
            return false;
        }
        if self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX {
            self.unknown_senders.clear();
        }
        self.unknown_senders.insert(message.from, node);
        true
    }

    /// Invites replicas that have never answered, and asks whether this one still belongs to the
    /// range.
    pub(super) fn tick_members(&mut self) {
        self.ticks += 1;
        if self.group.leader().is_some() {
            self.leader_known = Some(self.ticks);
        }
        // After a split, some replicas of the new range may not exist: the original range had left
        // their nodes before the split. The others need their votes to elect a leader.
        let is_seeking = self.group.is_voter()
            && self.group.leader().is_none()
            && self.ticks.is_multiple_of(SEEK_TICKS);
        let invites = self.ticks < NEW_TICKS || self.ticks.is_multiple_of(INVITE_TICKS);
        if is_seeking || (self.group.leads() && invites) {
            let silent = self.descriptor.replicas.iter();
            let silent = silent.filter(|one| {
                if is_seeking {
                    one.id != self.id
                } else {
                    self.group.has_never_answered(one.id)
                }
            });
            let invited = silent.map(|one| {
                let join = Join {
                    service: C::NAME.to_owned(),
                    descriptor: self.descriptor.encode(),
                };
                (one.node, self.message_to(one.id, Body::Join(join)))
            });
            self.node_messages.extend(invited.collect::<Vec<_>>());
        }
        let silent_ticks = self.group.silent_ticks();
        let has_left = self.exclusion.is_some() || self.descriptor.replica(self.id).is_none();
        let is_in_doubt =
            !self.group.is_voter() && silent_ticks > 0 && silent_ticks.is_multiple_of(DOUBT_TICKS);
        // After a start, before its first election: the range may have been recovered without this
        // replica.
        let is_back = self.leader_known.is_none()
            && self.ticks < self.config.replication.election_ticks.get() as u64
            && self.ticks.is_multiple_of(RETURN_TICKS);
        if is_in_doubt || is_back || (has_left && self.ticks.is_multiple_of(INVITE_TICKS)) {
            // A former replica asks the current voters, as far as it knows them.
            let exclusion = self.exclusion.as_ref().map(|exclusion| &exclusion.range);
            let asked = exclusion.unwrap_or(&self.descriptor).replicas.iter();
            let asked = asked.filter(|one| one.id != self.id).map(|one| {
                // A pre-vote changes nothing on the nodes that receive it.
                let ask = self.message_to(one.id, self.group.pre_vote_request());
                let term = ask.term + 1; // The term of the election; the replica's own may still be 0.
                (one.node, Message { term, ..ask })
            });
            self.node_messages.extend(asked.collect::<Vec<_>>());
        }
    }

    /// The range without this replica, if it knows of one.
    pub(super) fn range_without_self(&self) -> Option<&Descriptor> {
        self.exclusion.as_ref().map(|exclusion| &exclusion.range)
    }

    /// A voter says that the range no longer includes this replica. Once a majority has said so, no
    /// crash can make its vote necessary again.
    pub(super) fn handle_excluded(&mut self, from: u64, excluded: Excluded) {
        let Some(exclusion) = self.learn_range(excluded.descriptor) else {
            return;
        };
        exclusion.confirmed_by.insert(from);
        let voters = exclusion.range.replicas.iter();
        let voters = voters.filter(|one| one.role == Role::Voter);
        let confirmed = voters
            .clone()
            .filter(|one| exclusion.confirmed_by.contains(&one.id));
        self.is_obsolete |= confirmed.count() > voters.count() / 2;
    }

    /// Learns a newer state of the range. If it does not include this replica, its voters are asked
    /// from now on, because all replicas that this one knew may have left as well.
    pub(super) fn learn_range(&mut self, descriptor: Bytes) -> Option<&mut Exclusion> {
        let range = Descriptor::decode(descriptor).ok()?;
        let known = self
            .exclusion
            .as_ref()
            .map_or(0, |one| one.range.configuration);
        if range.replica(self.id).is_some()
            || range.id != self.descriptor.id
            || range.configuration < known.max(self.descriptor.configuration)
        {
            return None;
        }
        // A replica that was given up as lost must not vote any more.
        self.is_obsolete |= range.era() > self.descriptor.era();
        if self.exclusion.is_none() || range.configuration > known {
            self.exclusion = Some(Exclusion {
                range,
                confirmed_by: BTreeSet::new(),
            });
        }
        self.exclusion.as_mut()
    }
}
