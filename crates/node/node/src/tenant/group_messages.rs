//! Stores the messages of a group in a backup, a command at a time, so that they keep their order.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_api::IntakeError;
use bifrust_inbox::saved::{SavedGroupMessage, SavedPartition};
use bifrust_inbox::{Declaration, PartitionKey};

use super::Services;
use super::session::wait;

/// One command has at most this many messages. It has at most this many bytes, unless it has only one message.
const AT_ONCE: usize = 256;
const BYTES_AT_ONCE: usize = 512 << 10;

/// How long the node tries to store a message before the restore ends with an error.
const TRY_FOR: Duration = Duration::from_secs(20);
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Adds messages of the partition `source` to the queue with this first partition and this declaration.
pub(super) fn add_to_group(
    services: &Services,
    target: (&PartitionKey, &Declaration),
    source: &SavedPartition,
    mut messages: &[SavedGroupMessage],
) -> Result<(), IntakeError> {
    while !messages.is_empty() {
        let mut bytes = 0;
        let fitting = messages.iter().take(AT_ONCE).take_while(|it| {
            bytes += it.message.weight();
            bytes <= BYTES_AT_ONCE
        });
        let (part, rest) = messages.split_at(fitting.count().max(1));
        let (mut part, until) = (part.to_vec(), Instant::now() + TRY_FOR);
        loop {
            let failed = wait(|done| {
                services
                    .inbox
                    .add_saved_to_group(target, source, &part, done)
            })?;
            if failed.is_empty() {
                break;
            }
            part = failed.into_iter().map(|at| part[at].clone()).collect();
            if Instant::now() > until {
                let filter = target.0.filter.as_str();
                return Err(IntakeError::unavailable(format!(
                    "the group {filter:?} cannot store more now"
                )));
            }
            thread::sleep(AGAIN_AFTER);
        }
        messages = rest;
    }
    Ok(())
}
