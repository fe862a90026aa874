//! Fuzz check of a Raft group: it accepts or refuses any message, and goes on.

use bifrust_model::NodeId;
use bifrust_model::fuzz::check_record;
use bytes::Bytes;

use super::{Entry, Group, Message, Position, State, StoredState};
use crate::config::Replication;
use crate::descriptor::{Descriptor, RangeId};

/// Steps messages into a group of three voters with a few log entries. Each message follows its
/// length in one byte.
pub(crate) fn check_messages(bytes: &[u8]) {
    let nodes = [1, 2, 3].map(NodeId);
    let entry = |index| Entry {
        index,
        term: index / 2,
        is_change: false,
        body: Bytes::new(),
    };
    let stored = StoredState {
        held: Vec::new(),
        before: Position { index: 1, term: 1 },
        entries: (2..7).map(entry).collect(),
        state: State {
            term: 3,
            vote: 0,
            commit: 4,
        },
        applied: 1,
    };
    let range = Descriptor::whole(RangeId(1), &nodes);
    let mut group =
        Group::open(&range, 1, stored, &Replication::default(), 0).expect("its state makes sense");
    let mut rest = bytes;
    while let Some((length, behind)) = rest.split_first() {
        let (message, behind) = behind.split_at(usize::from(*length).min(behind.len()));
        rest = behind;
        let bytes = Bytes::copy_from_slice(message);
        check_record(&bytes, Message::decode, Message::encode);
        match Message::decode(bytes) {
            Ok(message) => drop(group.step(message)),
            Err(_) => group.tick(),
        }
        while let Some(ready) = group.ready() {
            group.persisted(ready.number);
            if let Some(last) = ready.committed.last() {
                group.applied(last.index);
            }
        }
    }
}
