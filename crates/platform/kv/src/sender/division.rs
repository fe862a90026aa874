//! Divides commands whose keys are in several ranges. Their callers get one answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_fair_queue::Room;
use bytes::Bytes;

use super::{Command, one};
use crate::stream::Span;
use crate::{Coprocessor, ExecuteError, Wire as _};

/// Divides an encoded command into the parts for the keys before a key, and from there on. `None` if that is
/// impossible.
pub type Divide = Arc<dyn Fn(&Bytes, &Bytes) -> Option<[(Span, Bytes); 2]> + Send + Sync>;

/// Divides the commands of a service.
pub(crate) fn divide_commands_of<C: Coprocessor>() -> Divide {
    Arc::new(|command: &Bytes, at: &Bytes| {
        let command = C::Command::decode(command.clone()).ok()?;
        let [before, behind] = C::divide(command, at)?;
        let part = |command: C::Command| Some((C::span(&command)?, command.encode()));
        Some([part(before)?, part(behind)?])
    })
}

pub(super) struct Division<R> {
    divide: Divide,
    pub(super) merge: fn(R, R) -> R,
    /// Divided commands by token.
    divided: BTreeMap<u64, Divided<R>>,
}

struct Divided<R> {
    /// Parts without an outcome.
    left: usize,
    outcome: Option<Result<R, ExecuteError>>,
}

impl<R> Division<R> {
    pub(super) fn new(divide: Divide) -> Self {
        Self {
            divide,
            merge: |_, last| last,
            divided: BTreeMap::new(),
        }
    }

    /// Divides a command with keys on both sides of `at`: returns the parts before and behind it. An indivisible
    /// command is returned as the second part.
    pub(super) fn divide(
        &mut self,
        command: Command,
        at: &Bytes,
        room: &mut Room,
    ) -> (Option<Command>, Command) {
        let Some([before, behind]) = (self.divide)(&command.bytes, at) else {
            return (None, command);
        };
        let divided = self.divided.entry(command.token).or_insert(Divided {
            left: 1,
            outcome: None,
        });
        divided.left += 1;
        room.give(command.tenant, one(&command));
        let [before, behind] = [before, behind].map(|(keys, bytes)| {
            let part = Command {
                keys,
                bytes,
                rows: command.rows.div_ceil(2),
                ..command.clone()
            };
            room.add(part.tenant, one(&part));
            part
        });
        (Some(before), behind)
    }

    /// Takes the outcome of a command or a part. Returns the outcome for the caller once it is final.
    pub(super) fn end(
        &mut self,
        token: u64,
        outcome: Result<R, ExecuteError>,
    ) -> Option<Result<R, ExecuteError>> {
        let Some(divided) = self.divided.get_mut(&token) else {
            return Some(outcome);
        };
        divided.left -= 1;
        divided.outcome = Some(match divided.outcome.take() {
            Some(before) => both(before, outcome, self.merge),
            None => outcome,
        });
        if divided.left > 0 {
            return None;
        }
        self.divided.remove(&token)?.outcome
    }
}

/// The outcome of a command with these outcomes of its parts.
fn both<R>(
    one: Result<R, ExecuteError>,
    other: Result<R, ExecuteError>,
    merge: fn(R, R) -> R,
) -> Result<R, ExecuteError> {
    let was_applied = |why: ExecuteError| why == ExecuteError::AppliedBefore;
    match (one, other) {
        (Ok(one), Ok(other)) => Ok(merge(one, other)),
        (Ok(_), Err(why)) | (Err(why), Ok(_)) if was_applied(why) => Err(why),
        (Err(one), Err(other)) if was_applied(one) && was_applied(other) => Err(one),
        (Err(one), Err(other)) if one.is_known_not_applied() && other.is_known_not_applied() => {
            Err(one)
        }
        _ => Err(ExecuteError::Unknown),
    }
}
