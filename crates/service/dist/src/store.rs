//! The deterministic part of the service: applies commands to routes and answers queries.

use std::ops::Bound;

use bifrust_kv::KeyFilter;
use bifrust_kv::stream::Span;
use bifrust_kv::{Bounds, Coprocessor, Rows, Stamped, prefix_end};
use bifrust_lease::{Recent, Roster, RosterCommand};
use bifrust_model::record::RecordError;
use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, SubscriptionOptions, TenantNumber};
use bifrust_storage::{Keyspace, Read, StorageError};
use bytes::Bytes;

use crate::leases::encode_change;
use crate::schema::command::Command;
use crate::schema::inbox_route::InboxRoute;
use crate::schema::live_route::LiveRoute;
use crate::schema::reply::Reply;
use crate::schema::route_key::{self, ReceiverKey};

mod initial_scan;
#[cfg(any(test, feature = "testing"))]
mod matching;
mod members;
mod nodes;
mod page;
mod removed;
mod sweep;
mod targets;

#[cfg(test)]
mod tests;

#[cfg(any(test, feature = "testing"))]
pub(crate) use matching::targets;
use nodes::NODES;
pub(crate) use nodes::roster_key;
use removed::REMOVED;
pub(crate) use removed::tombstones;
pub(crate) use targets::{Gathered, Targets};

/// Keyspace of the routes.
pub(crate) const ROUTES: Keyspace = Keyspace("dist");

/// The coprocessor. Besides its rows it has the latest changes, for nodes that share the routes.
#[derive(Default)]
pub(crate) struct Routes {
    changes: Option<LatestChanges>,
    /// The keys of the routes.
    known: KeyFilter,
}

/// The latest changes of routes. All replicas have them, so that a new leader can tell other nodes what they lack.
#[derive(Debug, Default)]
struct LatestChanges {
    /// Changes of the log entries up to `position`.
    recent: Option<Recent>,
    position: u64,
    /// Changes of the entry after it.
    changed: Vec<Bytes>,
    /// The keys of the range.
    keys: Bounds,
}

impl Routes {
    /// The routes of nodes that share them. Each change has the effect [`Effect::Changed`].
    pub(crate) fn replicated() -> Self {
        Self {
            changes: Some(LatestChanges::default()),
            ..Self::default()
        }
    }

    /// Ends a command that has changed the number of routes by `change`. For a command on a single route, `route` has
    /// its key, and its row unless that was removed.
    fn finish(
        &mut self,
        change: i64,
        route: Option<(Bytes, Option<Bytes>)>,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if change != 0 {
            match effects.last_mut() {
                Some(Effect::Routes(sum)) => *sum += change,
                _ => effects.push(Effect::Routes(change)),
            }
        }
        let Some((key, row)) = route else {
            return Reply::default();
        };
        self.tell(key, row.clone(), effects);
        Reply::of(row)
    }

    /// Tells other nodes what a command has made of a route.
    fn tell(&mut self, key: Bytes, row: Option<Bytes>, effects: &mut Vec<Effect>) {
        if let Some(changes) = &mut self.changes {
            let change = encode_change(key, row);
            changes.changed.push(change.clone());
            effects.push(Effect::Changed(changes.position + 1, change));
        }
    }
}

/// Effects of commands, which only the leader handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Change of the number of routes.
    Routes(i64),
    /// What a command has made of a route, and the position of its log entry.
    Changed(u64, Bytes),
    /// This node leads the range with these keys from now on. The nodes of the roster may have a lease.
    Leads(Bounds, Roster, Recent),
    /// The roster has changed.
    Roster(RosterCommand),
    /// The route of a session was removed. The record of this removal is to be deleted later.
    Removed(Stamped),
    /// The latest stamp in a page of rows.
    Latest(Hlc),
    /// A page of rows has routes to live sessions of this node.
    LiveOn(NodeRef),
    /// This node no longer leads the range.
    Resigned,
}

/// Queries to the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Finds live routes of a node's earlier incarnations.
    Ended(EndedQuery),
    /// Asks whether a group has room for a member.
    Room(RoomQuery),
    /// Reads a tenant's routes.
    Page(PageQuery),
}

/// Reads routes from the key `from` up to the last one of `tenant`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageQuery {
    pub(crate) tenant: TenantNumber,
    pub(crate) from: Bytes,
    /// Maximum number of rows to read.
    pub(crate) rows_max: usize,
    /// Size of the keys after which the page ends, in bytes.
    pub(crate) bytes_max: usize,
}

/// Finds live routes of `node` from incarnations before `before`, starting at key `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedQuery {
    pub(crate) node: NodeId,
    pub(crate) before: Incarnation,
    pub(crate) from: Bytes,
    /// Maximum number of rows to read.
    pub(crate) rows_max: usize,
}

/// Asks whether the member under `key` is already in the group whose keys begin with `prefix`, or
/// the group has fewer than `members_max` members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoomQuery {
    pub(crate) prefix: Bytes,
    pub(crate) key: Bytes,
    pub(crate) members_max: usize,
}

/// Answers to queries.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Ended {
        keys: Vec<Bytes>,
        /// The key at which to continue; `None` if all rows were read.
        next: Option<Bytes>,
    },
    Room(bool),
    Page(Page),
}

/// Some of a tenant's routes, in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    /// The key at which to continue; `None` if these were the last routes.
    pub(crate) next: Option<Bytes>,
}

impl Coprocessor for Routes {
    type Command = Command;
    type Reply = Reply;
    type Effect = Effect;
    type Query = Query;
    type Answer = Answer;

    const NAME: &'static str = "dist";
    const LINK: u16 = 17;
    const KEYSPACES: &'static [Keyspace] = &[ROUTES, REMOVED, NODES];
    const COUNTED: &'static [Keyspace] = &[ROUTES, REMOVED];

    fn apply(&mut self, rows: &mut Rows<'_>, command: Command, effects: &mut Vec<Effect>) -> Reply {
        let mut newer = None;
        let mut or_late = |applied: Result<i64, Hlc>| {
            applied
                .inspect_err(|stamp| newer = Some(*stamp))
                .unwrap_or(0)
        };
        let (change, key) = match command {
            Command::SetShard { key, shard, stamp } => {
                let (change, row) = set_shard(rows, &mut self.known, &key, shard, stamp);
                return self.finish(change, Some((key, Some(row))), effects);
            }
            Command::SetShards { keys, shard, stamp } if self.changes.is_some() => {
                let mut added = 0;
                for key in keys {
                    let (change, row) = set_shard(rows, &mut self.known, &key, shard, stamp);
                    self.tell(key, Some(row), effects);
                    added += change;
                }
                (added, None)
            }
            Command::SetShards { keys, shard, stamp } => {
                let (change, masks) = set_shards(rows, &mut self.known, keys, shard, stamp);
                self.finish(change, None, effects);
                return Reply::of(Some(masks));
            }
            Command::ClearShard { key, shard, stamp } => {
                (clear_shard(rows, &key, shard, stamp), Some(key))
            }
            Command::PutInbox {
                key,
                options,
                stamp,
            } => (
                or_late(put_inbox(rows, &mut self.known, &key, options, stamp)),
                Some(key),
            ),
            Command::DropInbox { key, stamp } => {
                (or_late(drop_inbox(rows, &key, stamp, effects)), Some(key))
            }
            Command::Sweep { keys } => {
                let dropped = keys.iter().map(|key| drop_live(rows, key)).sum();
                for key in keys {
                    self.tell(key, None, effects);
                }
                (dropped, None)
            }
            Command::Forget(removals) => {
                removals.iter().for_each(|one| removed::forget(rows, one));
                (0, None)
            }
            Command::Roster(command) => {
                nodes::change(rows, command);
                effects.push(Effect::Roster(command));
                (0, None)
            }
        };
        let row = key.as_ref().and_then(|key| rows.get(ROUTES, key));
        let reply = self.finish(change, key.map(|key| (key, row)), effects);
        Reply { newer, ..reply }
    }

    fn query(read: &dyn Read, query: Query) -> Result<Answer, StorageError> {
        match query {
            Query::Ended(query) => sweep::find_ended(read, &query),
            Query::Room(query) => members::has_room(read, &query).map(Answer::Room),
            Query::Page(query) => page::read_page(read, &query).map(Answer::Page),
        }
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        route_key::align_split(key)
    }

    fn handle_position(&mut self, position: u64, keys: &Bounds) {
        let Some(changes) = &mut self.changes else {
            return;
        };
        let recent = (changes.recent).get_or_insert_with(|| Recent::new(position));
        recent.add(changes.position + 1, std::mem::take(&mut changes.changed));
        changes.position = position;
        if changes.keys != *keys {
            changes.keys = keys.clone();
        }
    }

    fn split(&mut self, rows: &mut Rows<'_>, at: &Bytes) {
        nodes::copy(rows, at);
    }

    fn span(command: &Command) -> Option<Span> {
        match command {
            Command::SetShards { keys, .. } | Command::Sweep { keys } => {
                Span::over(keys.iter().cloned())
            }
            Command::Forget(removals) => Stamped::span(removals),
            _ => None,
        }
    }

    fn divide(command: Command, at: &[u8]) -> Option<[Command; 2]> {
        let parts = |keys: Vec<Bytes>| -> [Vec<Bytes>; 2] {
            keys.into_iter().partition(|key| **key < *at).into()
        };
        match command {
            Command::SetShards { keys, shard, stamp } => {
                Some(parts(keys).map(|keys| Command::SetShards { keys, shard, stamp }))
            }
            Command::Sweep { keys } => Some(parts(keys).map(|keys| Command::Sweep { keys })),
            Command::Forget(removals) => Some(Stamped::divide(removals, at).map(Command::Forget)),
            _ => None,
        }
    }

    fn lead(&mut self, read: &dyn Read, effects: &mut Vec<Effect>) -> Result<(), StorageError> {
        if let Some(changes) = &self.changes
            && let Some(recent) = &changes.recent
        {
            let roster = nodes::roster(read)?;
            effects.push(Effect::Leads(changes.keys.clone(), roster, recent.clone()));
        }
        Ok(())
    }

    fn count(
        &self,
        ks: Keyspace,
        rows: Vec<(Bytes, Bytes)>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), StorageError> {
        if ks == ROUTES {
            initial_scan::routes(rows, effects)
        } else {
            initial_scan::removals(rows, effects)
        }
    }

    fn resigned() -> Option<Effect> {
        Some(Effect::Resigned)
    }

    /// Backups leave out routes of live sessions. A restored node does not know the nodes that made them,
    /// so they would stay forever.
    fn is_of_connection(ks: Keyspace, key: &[u8]) -> bool {
        if ks == NODES {
            return true;
        }
        let receiver = route_key::decode(key).map(|key| key.receiver);
        matches!(
            receiver,
            Some(ReceiverKey::Live(_) | ReceiverKey::Member(_))
        )
    }

    fn rows(command: &Command) -> usize {
        match command {
            Command::SetShards { keys, .. } | Command::Sweep { keys } => keys.len(),
            _ => 1,
        }
    }

    fn frees_space(command: &Command) -> bool {
        match command {
            Command::SetShard { .. } | Command::SetShards { .. } | Command::PutInbox { .. } => {
                false
            }
            Command::ClearShard { .. }
            | Command::DropInbox { .. }
            | Command::Sweep { .. }
            | Command::Forget(_)
            | Command::Roster(_) => true,
        }
    }
}

/// The error for a row that cannot be decoded.
fn damaged(key: &[u8], error: &RecordError) -> StorageError {
    StorageError::Engine(format!("route {}: {error}", key.escape_ascii()))
}

/// The decoded value of a row, if there is one. Each leader decodes all rows and stops at one of a newer
/// version, so a failure here means that the disk damaged the row. The command then writes a new
/// value.
fn read_row<T>(
    rows: &Rows<'_>,
    ks: Keyspace,
    key: &[u8],
    decode: impl FnOnce(Bytes) -> Result<T, RecordError>,
) -> Option<T> {
    decode(rows.get(ks, key)?)
        .inspect_err(|error| tracing::error!(key = %key.escape_ascii(), %error, "ignored a stored route that could not be decoded"))
        .ok()
}

/// Like [`read_row`], for a route that may be about to get a row. Most new routes need no read.
fn route_before_write<T>(
    rows: &Rows<'_>,
    known: &mut KeyFilter,
    key: &[u8],
    decode: impl FnOnce(Bytes) -> Result<T, RecordError>,
) -> Option<T> {
    let may_exist = known.note_write(rows, ROUTES, key);
    may_exist.then(|| read_row(rows, ROUTES, key, decode))?
}

/// Removals of shards are not remembered, so a late copy of this command can bring back a shard
/// that has left. This is harmless: the shard looks for its sessions and finds none, and the route
/// is removed with its node's incarnation. Returns the number of new routes, and the row.
fn set_shard(
    rows: &mut Rows<'_>,
    known: &mut KeyFilter,
    key: &[u8],
    shard: u16,
    stamp: Hlc,
) -> (i64, Bytes) {
    let found = route_before_write(rows, known, key, LiveRoute::decode);
    let is_new = found.is_none();
    let mut route = found.unwrap_or_default();
    let is_changed = route.set(shard, stamp);
    let row = route.encode();
    if is_changed {
        put(rows, key, row.clone());
    }
    (i64::from(is_new), row)
}

/// The same for several routes. Returns the number of new routes, and the masks of all.
fn set_shards(
    rows: &mut Rows<'_>,
    known: &mut KeyFilter,
    keys: Vec<Bytes>,
    shard: u16,
    stamp: Hlc,
) -> (i64, Bytes) {
    let new_row = LiveRoute::of(1 << shard, stamp).encode();
    let (mut added, mut masks) = (0, Vec::with_capacity(keys.len() * size_of::<u64>()));
    for key in keys {
        let mask = if let Some(mut route) = route_before_write(rows, known, &key, LiveRoute::decode)
        {
            if route.set(shard, stamp) {
                put(rows, &key, route.encode());
            }
            route.mask()
        } else {
            added += 1;
            // Not copied: the keys share a buffer that holds nothing else.
            rows.put(ROUTES, key, new_row.clone());
            1 << shard
        };
        masks.extend_from_slice(&mask.to_le_bytes());
    }
    (added, masks.into())
}

fn clear_shard(rows: &mut Rows<'_>, key: &[u8], shard: u16, stamp: Hlc) -> i64 {
    let Some(mut route) = read_row(rows, ROUTES, key, LiveRoute::decode) else {
        return 0;
    };
    if !route.clear(shard, stamp) {
        return 0;
    }
    if route.is_empty() {
        delete(rows, key);
        return -1;
    }
    put(rows, key, route.encode());
    0
}

/// Returns the number of new routes, or the stamp of the change that makes this one late.
fn put_inbox(
    rows: &mut Rows<'_>,
    known: &mut KeyFilter,
    key: &[u8],
    options: SubscriptionOptions,
    stamp: Hlc,
) -> Result<i64, Hlc> {
    let found = route_before_write(rows, known, key, InboxRoute::decode);
    let newer = match found {
        Some(found) if found.stamp == stamp => return Ok(0), // The command is repeated.
        Some(found) => Some(found.stamp).filter(|found| *found > stamp),
        None => removed::removed_since(rows, key, stamp),
    };
    if let Some(newer) = newer {
        return Err(newer);
    }
    put(rows, key, InboxRoute { options, stamp }.encode());
    Ok(i64::from(found.is_none()))
}

/// Returns the same as [`put_inbox`].
fn drop_inbox(
    rows: &mut Rows<'_>,
    key: &[u8],
    stamp: Hlc,
    effects: &mut Vec<Effect>,
) -> Result<i64, Hlc> {
    let found = read_row(rows, ROUTES, key, InboxRoute::decode);
    if let Some(found) = found.filter(|found| found.stamp > stamp) {
        return Err(found.stamp);
    }
    removed::remember(rows, Bytes::copy_from_slice(key), stamp, effects);
    if found.is_none() {
        return Ok(0);
    }
    delete(rows, key);
    Ok(-1)
}

fn drop_live(rows: &mut Rows<'_>, key: &[u8]) -> i64 {
    if rows.get(ROUTES, key).is_none() {
        return 0;
    }
    delete(rows, key);
    -1
}

/// Copies the key, because a slice would keep the whole log entry in memory.
fn put(rows: &mut Rows<'_>, key: &[u8], value: Bytes) {
    rows.put(ROUTES, Bytes::copy_from_slice(key), value);
}

fn delete(rows: &mut Rows<'_>, key: &[u8]) {
    rows.delete(ROUTES, Bytes::copy_from_slice(key));
}

/// The end of the tenant's rows.
fn tenant_end(tenant: TenantNumber) -> Bound<Vec<u8>> {
    prefix_end(&tenant.key())
}
