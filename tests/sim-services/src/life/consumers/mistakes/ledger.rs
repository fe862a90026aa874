//! What the members and the operator have done, and what must hold for it.
//!
//! | Check | Seeds |
//! |---|---|
//! | Each acknowledged message is answered, set aside or purged | all |
//! | A message is set aside only after an error code, a failure while alone, or the end of its QoS 2 session | all |
//! | After a rewind, each kept message from that time on comes again, unless it is set aside | all |
//! | A member that the join rule excludes gets nothing | all; a connection from before the rule only in calm seeds |
//! | An answered message comes again only once for each rewind, also if the operator repeats the command | calm |
//! | The first rewind of the ordered group repeats each producer's messages in their order | calm |
//! | A hung member is disconnected at the time limit, and then gets nothing while another works | calm |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_inbox::{AsideMessage, AsideReason};
use bifrust_sim_kv::Broken;

use crate::life::consumers::ORDERED;
use crate::life::consumers::record::{ConsumerSummary, Message, Record};
use crate::packet::published;

/// What has happened to a message.
#[derive(Default)]
struct Fate {
    last_sent_at: Option<Duration>,
    is_answered: bool,
    /// The times of the answers that the broker has surely read.
    answers: Vec<Duration>,
    is_refused: bool,
    was_sent_with_qos_2: bool,
    /// Whether a connection may have ended with no other unanswered message of the group.
    may_have_failed_alone: bool,
    /// The reasons for which it was set aside.
    set_aside: Vec<AsideReason>,
}

pub(super) struct Rewind {
    pub(super) group: u8,
    pub(super) began_at: Duration,
    /// A repeated request can take effect until then.
    pub(super) ended_at: Option<Duration>,
    /// Set once it is confirmed: the time from which the group had all messages.
    pub(super) from_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) is_calm: bool,
    pub(super) timeouts: u64,
    /// Since when each group has its new options.
    pub(super) has_options_since: [Option<Duration>; 2],
    /// Since when a join rule excludes the clean member from both groups.
    pub(super) excluded_since: Option<Duration>,
    pub(super) rewinds: Vec<Rewind>,
    /// The group of each purge, with the time before which it may have deleted messages.
    pub(super) purges: Vec<(u8, u64)>,
    fates: BTreeMap<u32, Fate>,
    /// For each producer, its last message that the first rewind of the ordered group has repeated.
    repeated: BTreeMap<u8, u32>,
    is_repeated: BTreeSet<u32>,
}

impl Ledger {
    pub(super) fn new(is_calm: bool) -> Self {
        Self {
            is_calm,
            ..Self::default()
        }
    }

    /// The broker has written a message to a connection.
    pub(super) fn send(
        &mut self,
        number: u32,
        has_qos_2: bool,
        record: &Record,
    ) -> Result<(), Broken> {
        let (fate, message) = (
            self.fates.entry(number).or_default(),
            &record.messages[number as usize],
        );
        fate.last_sent_at = Some(record.now);
        fate.was_sent_with_qos_2 |= has_qos_2;
        if !self.is_calm || !message.is_once {
            return Ok(());
        }
        let rewinds = Vec::from_iter(self.rewinds.iter().filter(|it| it.group == message.group));
        if fate.answers.len()
            > rewinds
                .iter()
                .filter(|it| it.ended_at.is_none_or(|at| at >= message.published_at))
                .count()
        {
            return Err((
                "an answered message stays away",
                format!(
                    "{number} comes again after its answers at {:?}",
                    fate.answers
                ),
            ));
        }
        if let (ORDERED, [rewind], [answered_at]) = (message.group, &rewinds[..], &fate.answers[..])
            && *answered_at < rewind.began_at
            && self.is_repeated.insert(number)
            && let Some(later) = self
                .repeated
                .insert(message.producer, number)
                .filter(|it| *it > number)
            && message
                .acknowledged_at
                .is_some_and(|at| at < record.messages[later as usize].published_at)
        {
            return Err((
                "order",
                format!("the rewind repeats {number} after {later}"),
            ));
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, number: u32, is_refusal: bool) {
        let fate = self.fates.entry(number).or_default();
        fate.is_answered = true;
        fate.is_refused |= is_refusal;
    }

    pub(super) fn confirm_answer(&mut self, number: u32, now: Duration) {
        self.fates.entry(number).or_default().answers.push(now);
    }

    pub(super) fn end_alone(&mut self, number: u32) {
        self.fates.entry(number).or_default().may_have_failed_alone = true;
    }

    pub(super) fn set_aside(&mut self, aside: AsideMessage) {
        let number = published(&aside.message.payload)
            .expect("a producer has published it")
            .number;
        let (reasons, reason) = (
            &mut self.fates.entry(number).or_default().set_aside,
            aside.note.expect("a set-aside message has a note").reason,
        );
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }

    fn may_be_purged(&self, message: &Message) -> bool {
        self.purges.iter().any(|(group, before_ms)| {
            *group == message.group && message.earliest_stamp_ms < *before_ms
        })
    }

    pub(super) fn check_end(&self, record: &Record) -> Result<ConsumerSummary, Broken> {
        let mut summary = record.summary;
        (summary.timeouts, summary.purges) = (self.timeouts, self.purges.len() as u64);
        summary.rewinds = self
            .rewinds
            .iter()
            .filter(|it| it.from_ms.is_some())
            .count() as u64;
        let unknown = Fate::default();
        for (number, message) in (0..).zip(&record.messages) {
            let fate = self.fates.get(&number).unwrap_or(&unknown);
            summary.set_aside += u64::from(!fate.set_aside.is_empty());
            let is_justified = |reason: &&AsideReason| match reason {
                AsideReason::Refused(_) => fate.is_refused,
                // A loan on a node that has failed counts as sent.
                AsideReason::SessionEnded => fate.was_sent_with_qos_2 || !self.is_calm,
                AsideReason::ConnectionEnded | AsideReason::TimedOut => fate.may_have_failed_alone,
            };
            if let Some(reason) = fate.set_aside.iter().find(|it| !is_justified(it)) {
                return Err((
                    "only culprits are set aside",
                    format!("{number} is set aside: {reason:?}"),
                ));
            }
            let Some(acknowledged_at) = message
                .acknowledged_at
                .filter(|_| !self.may_be_purged(message))
            else {
                continue;
            };
            if !fate.is_answered && fate.set_aside.is_empty() {
                return Err((
                    "no message is lost",
                    format!("no member has answered {number} of group {}", message.group),
                ));
            }
            let is_kept = self.has_options_since[usize::from(message.group)]
                .is_some_and(|at| at <= message.published_at)
                && fate.set_aside.is_empty();
            let is_missed = |rewind: &&Rewind| {
                rewind.group == message.group
                    && acknowledged_at < rewind.began_at
                    && rewind
                        .from_ms
                        .is_some_and(|from_ms| from_ms <= message.earliest_stamp_ms)
                    && fate.last_sent_at.is_none_or(|at| at < rewind.began_at)
            };
            if let Some(rewind) = self.rewinds.iter().filter(|_| is_kept).find(is_missed) {
                return Err((
                    "a rewind repeats its messages",
                    format!(
                        "the rewind at {:?} has not repeated {number}",
                        rewind.began_at
                    ),
                ));
            }
        }
        Ok(summary)
    }
}
