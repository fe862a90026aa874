//! Lets a queue accept all commands of one request, or none.

use std::sync::{Arc, OnceLock};

use bifrust_fair_queue::{Room, Usage};
use bifrust_model::TenantNumber;

/// Commands that one thread submits one after the other for a single request, such as the parts of a fan-out. Cheap to
/// clone.
///
/// If the first command finds room, the others are accepted even beyond the limit of the queue. Otherwise all are
/// refused. A request that was stored in part would be sent again, and each attempt would add copies.
#[derive(Clone, Debug, Default)]
pub struct CommandSet(Arc<OnceLock<bool>>);

impl CommandSet {
    /// Takes space for a command, which may belong to a set. Returns false if the command is refused.
    pub(crate) fn take_room(
        set: Option<&Self>,
        room: &mut Room,
        lane: TenantNumber,
        bytes: usize,
    ) -> bool {
        let Some(set) = set else {
            return room.take(lane, bytes);
        };
        match set.0.get() {
            None => *set.0.get_or_init(|| room.take(lane, bytes)),
            Some(true) => {
                room.add(lane, Usage { items: 1, bytes });
                true
            }
            Some(false) => false,
        }
    }

    /// Refuses the set, unless its first command was accepted. Returns whether the set is refused.
    pub(crate) fn refuse(&self) -> bool {
        !self.0.get_or_init(|| false)
    }
}
