//! Remembers removed routes of persistent sessions and group members, so that a late copy of the
//! command that added a route does not bring it back.

use bifrust_kv::{Rows, Stamped, Tombstones};
use bifrust_model::Hlc;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Keyspace, Store};
use bytes::Bytes;

use super::{Effect, read_row};
use crate::schema::removal::Removal;

/// Keyspace of the removals, each under the key of its route. Separate from the routes, so that
/// matching does not read them.
pub(super) const REMOVED: Keyspace = Keyspace("dist_removed");

/// The removals that this node has to delete.
pub(crate) fn tombstones(store: Store) -> Tombstones {
    Tombstones::new(store, REMOVED, |row| Some(Removal::decode(row).ok()?.0))
}

/// When the route was removed, if that was at `stamp` or later.
pub(super) fn removed_since(rows: &Rows<'_>, key: &[u8], stamp: Hlc) -> Option<Hlc> {
    let Removal(removed) = read_row(rows, REMOVED, key, Removal::decode)?;
    (removed >= stamp && !planted(Fault::RemovalsForgotten)).then_some(removed)
}

/// Records the removal of a route, even if the route does not exist: the command that adds it may
/// still be on its way.
pub(super) fn remember(rows: &mut Rows<'_>, key: Bytes, stamp: Hlc, effects: &mut Vec<Effect>) {
    if removed_since(rows, &key, stamp).is_none() {
        rows.put(REMOVED, key.clone(), Removal(stamp).encode());
        effects.push(Effect::Removed(Stamped { key, stamp }));
    }
}

/// Deletes the record of this removal, unless a later removal has replaced it.
pub(super) fn forget(rows: &mut Rows<'_>, removal: &Stamped) {
    let found = read_row(rows, REMOVED, &removal.key, Removal::decode);
    if found == Some(Removal(removal.stamp)) {
        rows.delete(REMOVED, Bytes::copy_from_slice(&removal.key));
    }
}
