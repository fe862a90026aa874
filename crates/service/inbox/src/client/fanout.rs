//! Divides the sessions that get a message among insert commands, and combines the results of these commands.

use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::{Publication, PublishError};
use bifrust_kv::{Ack, CommandSet, ExecuteError, Progress, ROW_BYTES, Related, Then};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::Inbox;
use crate::PartitionKey;
use crate::schema::{GroupPrefix, Prefix};
use crate::store::group::GroupReply;
use crate::store::{Command, Reply, Target};

/// A part fills at most this share of its tenant's window, so that the range applies one part while another is synced.
const PARTS_PER_WINDOW: usize = 2;

/// Each part has a copy of the message and a place in the range's queue. These limit how finely a fan-out is divided.
const PARTS_MAX: usize = 1_024;
const PARTS_BYTES_MAX: usize = 4 << 20;

/// Sessions per command if the command stores its payload once for all of them.
const TARGETS_STORED_ONCE: usize = 4096;

/// The client identifiers of one command have at most about this many bytes.
const IDS_BYTES_MAX: usize = 256 << 10;

/// The [broadcast](super::broadcast) of which a fan-out is one page.
#[derive(Clone, Copy)]
pub(super) struct PageOf<'a> {
    /// The sessions of all pages.
    pub(super) sessions: usize,
    pub(super) set: &'a CommandSet,
}

/// The partitions that get a message, each with the hash that chooses its lane.
pub(super) type Partitions = SmallVec<(PartitionKey, u32), 1>;

/// One message on its way into the queues of persistent sessions.
pub(super) struct Fanout<'a> {
    pub(super) publication: &'a Publication,
    /// Length of the encoded message in bytes.
    pub(super) message_len: usize,
    /// Whether each command stores the payload once, and only a small row for each of its sessions.
    pub(super) is_stored_once: bool,
    pub(super) ack: Ack,
    /// How long the commands may wait for others.
    pub(super) wait: Option<Duration>,
    pub(super) partitions: Partitions,
    pub(super) page_of: Option<PageOf<'a>>,
}

impl Inbox {
    /// How this node's commands for persistent sessions have ended so far.
    pub fn progress(&self) -> Progress {
        self.inner.client.progress()
    }

    /// Executes the `command` for each part of the `targets`, and `to_partition` for each partition of a group. There must be at least one of
    /// either. Targets of one session that follow each other stay in one part. The queue of the range accepts all
    /// commands or none.
    pub(super) fn submit(
        &self,
        fanout: Fanout<'_>,
        targets: Vec<Target>,
        command: impl Fn(Vec<Target>) -> Command,
        to_partition: impl Fn(PartitionKey, u32) -> Command,
        done: Then<Result<(), PublishError>>,
    ) {
        let tenant = fanout.publication.tenant.number;
        let sessions = fanout
            .page_of
            .map_or(targets.len(), |it| it.sessions.max(targets.len()));
        let targets_max = self.targets_max(&fanout, sessions);
        let count = parts(&targets, targets_max) + fanout.partitions.len();
        let set = (count > 1).then(CommandSet::default);
        let related = Related {
            chain: fanout.publication.chain.as_ref(),
            set: fanout.page_of.map(|it| it.set).or(set.as_ref()),
            wait: fanout.wait,
        };
        let mut answers = Parts::share(count, done);
        let mut execute = |key: &[u8], command, partition: Option<PartitionKey>| {
            let (hub, answer) = (self.inner.hub.clone(), answers.pop());
            let replied = Box::new(move |result| {
                match (partition, &result) {
                    (Some(partition), Ok(Reply::Group(GroupReply::Full))) => {
                        hub.note_full_group(partition)
                    }
                    _ => hub.note_full(tenant, &result),
                }
                if let Some(answer) = answer {
                    answer(published(result));
                }
            });
            (self.inner.client)
                .execute_patiently(related, tenant, key, command, fanout.ack, replied);
        };
        let mut rest = targets.into_iter();
        while let Some(first) = rest.as_slice().first() {
            let (first, len) = (
                Prefix::of(tenant, &first.client),
                part_end(rest.as_slice(), targets_max),
            );
            // The last part takes the list's memory over.
            let part = if len == rest.len() {
                std::mem::take(&mut rest).collect()
            } else {
                rest.by_ref().take(len).collect()
            };
            execute(first.as_bytes(), command(part), None);
        }
        for (partition, hash) in fanout.partitions {
            let command = to_partition(partition.clone(), hash);
            execute(&GroupPrefix::bytes_of(&partition), command, Some(partition));
        }
    }

    /// The most sessions that one command can have for a payload of this length.
    pub(super) fn sessions_per_command(&self, payload_len: usize) -> usize {
        let config = &self.inner.config;
        if payload_len >= config.shared_payload_min {
            TARGETS_STORED_ONCE
        } else {
            config.targets_max.get()
        }
    }

    /// The sessions per command for a fan-out to this many.
    fn targets_max(&self, fanout: &Fanout<'_>, targets: usize) -> usize {
        let (config, len) = (&self.inner.config, fanout.message_len);
        let most = if fanout.is_stored_once {
            TARGETS_STORED_ONCE
        } else {
            (config.insert_bytes_max / len).clamp(1, config.targets_max.get())
        };
        let target_rows = if fanout.is_stored_once {
            1
        } else {
            1 + len / ROW_BYTES
        };
        let part_rows = bifrust_kv::admission_window(&self.inner.weights) / PARTS_PER_WINDOW;
        let parts = (PARTS_BYTES_MAX / len).clamp(1, PARTS_MAX);
        most.min((part_rows / target_rows).max(targets.div_ceil(parts)))
    }
}

/// The number of targets for the next command: up to `targets_max` and [`IDS_BYTES_MAX`], plus further copies for the
/// session of the last one.
fn part_end(targets: &[Target], targets_max: usize) -> usize {
    let (mut end, mut bytes) = (0, 0);
    while end < targets_max
        && bytes < IDS_BYTES_MAX
        && let Some(target) = targets.get(end)
    {
        (end, bytes) = (end + 1, bytes + target.client.as_str().len());
    }
    while let (Some(last), Some(next)) = (targets.get(end - 1), targets.get(end))
        && last.client == next.client
    {
        end += 1;
    }
    end
}

fn parts(mut targets: &[Target], targets_max: usize) -> usize {
    let mut parts = 0;
    while !targets.is_empty() {
        targets = &targets[part_end(targets, targets_max)..];
        parts += 1;
    }
    parts
}

/// Which results the commands of one message have had so far.
#[derive(Default)]
pub(super) struct Results {
    has_applied: bool,
    has_refused: bool,
    has_unknown: bool,
}

impl Results {
    pub(super) fn add(&mut self, result: Result<(), PublishError>) {
        match result {
            Ok(()) => self.has_applied = true,
            Err(PublishError::Refused) => self.has_refused = true,
            Err(PublishError::Unknown) => self.has_unknown = true,
        }
    }

    /// `Refused` promises that no session got the message, so it is only returned if all commands
    /// were refused.
    pub(super) fn outcome(&self) -> Result<(), PublishError> {
        match (self.has_applied, self.has_refused, self.has_unknown) {
            (_, false, false) => Ok(()),
            (false, _, false) => Err(PublishError::Refused),
            _ => Err(PublishError::Unknown),
        }
    }
}

/// Combines the results of several commands.
struct Parts {
    left: usize,
    results: Results,
    done: Option<Then<Result<(), PublishError>>>,
}

type Replied = Then<Result<(), PublishError>>;

impl Parts {
    /// Creates one callback per command.
    fn share(parts: usize, done: Then<Result<(), PublishError>>) -> SmallVec<Replied, 1> {
        if parts == 1 {
            return SmallVec::from([done]);
        }
        let all = Arc::new(Mutex::new(Self {
            left: parts,
            results: Results::default(),
            done: Some(done),
        }));
        let part = |_| -> Replied {
            let all = all.clone();
            Box::new(move |result| Self::take(&all, result))
        };
        (0..parts).map(part).collect()
    }

    fn take(all: &Mutex<Self>, result: Result<(), PublishError>) {
        let finished = {
            let mut parts = all.lock();
            parts.left -= 1;
            parts.results.add(result);
            let is_last = parts.left == 0;
            let done = is_last.then(|| parts.done.take()).flatten();
            done.map(|done| (done, parts.results.outcome()))
        };
        if let Some((done, answer)) = finished {
            done(answer);
        }
    }
}

fn published(result: Result<Reply, ExecuteError>) -> Result<(), PublishError> {
    match result {
        Ok(_) => Ok(()),
        // Without an answer, the publisher sends the message again.
        Err(error) if error.is_unreachable() => Err(PublishError::Unknown),
        Err(error) if error.is_known_not_applied() => Err(PublishError::Refused),
        Err(_) => Err(PublishError::Unknown),
    }
}
