//! The deterministic part of the service: applies commands to messages and answers queries.

use std::sync::Arc;

use bifrust_kv::stream::Span;
use bifrust_kv::{Coprocessor, KeyFilter, Rows, Stamped, Tombstones};
use bifrust_model::record::RecordError;
use bifrust_model::{Hlc, Message, TenantNumber, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Keyspace, Read, StorageError, Store};
use bifrust_usage::RangeRows;
use bytes::Bytes;

use crate::PageLimit;
use crate::prefixes::Prefixes;
use crate::schema::command::Command;
use crate::schema::meta::Meta;
use crate::schema::reply::Reply;

mod bodies;
mod occupied;
mod scan;
mod sweep;
mod usage_counters;

#[cfg(feature = "testing")]
pub(crate) use scan::page;
pub(crate) use scan::prefix;
pub(crate) use usage_counters::count;

#[cfg(test)]
mod tests;

/// Keyspace of the body rows, which hold the messages. Only a cluster stores small messages without one,
/// and even its backups have a body row for each.
pub const BODY: Keyspace = Keyspace("retain");

/// Keyspace of the meta rows. Commands and [`Coprocessor::count`] read these instead of large
/// messages.
pub(crate) const META: Keyspace = Keyspace("retain_meta");

/// The records of cleared topics that this node has to delete.
pub(crate) fn tombstones(store: Store) -> Tombstones {
    Tombstones::new(store, META, |row| {
        let meta = Meta::decode(row).ok()?;
        meta.is_cleared.then_some(meta.stamp)
    })
}

/// The coprocessor. What it does depends only on its rows.
#[derive(Default)]
pub(crate) struct Last {
    /// The storage of the rows, if what tenants have stored is counted.
    pub(crate) counted: Option<Store>,
    /// Learns the topics that exist at the start. As effects, all their keys would be in memory at once.
    /// `None` in a cluster.
    pub(crate) prefixes: Option<Arc<Prefixes>>,
    pub(crate) keys: KeyFilter,
}

/// Effects of commands, which only the leader handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Change of the number of topics with a message.
    Topics(i64),
    /// Change of the number of messages that have an expiry.
    Expiring(i64),
    /// The rows at the start of the leadership, which have to be counted by tenant.
    Uncounted(RangeRows),
    /// Change of what a tenant has stored.
    Changed {
        tenant: TenantNumber,
        topics: i64,
        bytes: i64,
    },
    /// A topic was cleared. The record of this is to be deleted later.
    Cleared(Stamped),
    /// The latest stamp in a page of rows.
    Latest(Hlc),
    /// This node no longer leads the range.
    Resigned,
}

/// Queries to the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Finds the messages that match a filter.
    Scan(Scan),
    /// Finds messages of all tenants that have expired by `now_ms`.
    Expired {
        /// Where the page begins.
        from: Option<Bytes>,
        now_ms: u64,
    },
    /// Finds the messages of a tenant with a stamp before `before`.
    Older {
        tenant: TenantNumber,
        /// Where the page begins.
        from: Bytes,
        before: Hlc,
    },
    /// Asks which of these prefixes, in ascending order, begin the key of a topic.
    Occupied(Vec<Bytes>),
    /// Finds the first key of a topic from this key on, as `Found::next`.
    FirstKey(Bytes),
}

/// The filter of a scan, and the page to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    pub(crate) tenant: TenantNumber,
    pub(crate) filter: TopicFilter,
    /// Where the page begins; `None` on the first one.
    pub(crate) from: Option<Bytes>,
    pub(crate) limit: PageLimit,
    pub(crate) now_ms: u64,
    /// Whether meta rows may contain messages, so that they have to be read too. Always true between nodes.
    pub(crate) reads_inline: bool,
}

/// A page of the result.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) messages: Vec<Message>,
    /// Messages that the caller should remove: expired ones, or those that `Query::Older` asked for.
    pub(crate) expired: Vec<Stamped>,
    /// The key from which to continue; `None` after the last page of the range.
    pub(crate) next: Option<Bytes>,
    /// The answer to `Query::Occupied`: positions of prefixes, in ascending order.
    pub(crate) occupied: Vec<u32>,
}

impl Last {
    /// The meta row of a topic that is about to get one.
    fn meta_before_write(&mut self, rows: &Rows<'_>, key: &[u8]) -> Option<Meta> {
        self.keys
            .note_write(rows, META, key)
            .then(|| meta(rows, key))?
    }

    /// Reports a change of a topic to its tenant's account, and returns it.
    fn note(&self, topic: &Stamped, change: Change, effects: &mut Vec<Effect>) -> Change {
        if self.counted.is_some()
            && (change.topics, change.bytes) != (0, 0)
            && let Some(tenant) = topic.key.first_chunk()
        {
            effects.push(Effect::Changed {
                tenant: TenantNumber(u64::from_be_bytes(*tenant)),
                topics: change.topics,
                bytes: change.bytes,
            });
        }
        change
    }
}

impl Coprocessor for Last {
    type Command = Command;
    type Reply = Reply;
    type Effect = Effect;
    type Query = Query;
    type Answer = Found;

    const NAME: &'static str = "retain";
    const LINK: u16 = 18;
    const BUSY_RANGES_PER_NODE: u32 = 2;
    const READS_ARE_WORK: bool = true;
    const KEYSPACES: &'static [Keyspace] = &[BODY, META];
    const COUNTED: &'static [Keyspace] = &[META];

    fn apply(&mut self, rows: &mut Rows<'_>, command: Command, effects: &mut Vec<Effect>) -> Reply {
        let (replaced, command) = match command {
            Command::Replace(stamp, command) => (Some(stamp), *command),
            command => (None, command),
        };
        let as_older = |mut meta: Meta| {
            if Some(meta.stamp) == replaced {
                meta.stamp = Hlc::default();
            }
            meta
        };
        let change = match command {
            Command::Replace(..) => Change::default(), // It cannot be encoded inside another one.
            Command::Keep {
                topic,
                body,
                expires_ms,
                is_inline,
            } => {
                let before = self.meta_before_write(rows, &topic.key).map(as_older);
                let after = Meta {
                    is_inline,
                    ..Meta::kept(topic.stamp, expires_ms, body.len())
                };
                self.note(&topic, keep(rows, &topic.key, before, after, body), effects)
            }
            Command::Clear(topic) => {
                let before = self.meta_before_write(rows, &topic.key).map(as_older);
                self.note(&topic, clear(rows, before, topic.clone(), effects), effects)
            }
            Command::Expire(topics) => topics
                .iter()
                .map(|topic| self.note(topic, expire(rows, topic), effects))
                .fold(Change::default(), Change::and),
            Command::Forget(topics) => {
                topics.iter().for_each(|topic| forget(rows, topic));
                Change::default()
            }
        };
        if change.topics != 0 {
            effects.push(Effect::Topics(change.topics));
        }
        if change.expiring != 0 {
            effects.push(Effect::Expiring(change.expiring));
        }
        Reply(change.newer)
    }

    fn query(read: &dyn Read, query: Query) -> Result<Found, StorageError> {
        match query {
            Query::Scan(query) => scan::page(read, &query),
            Query::Expired { from, now_ms } => sweep::page(read, from.as_deref(), now_ms),
            Query::Older {
                tenant,
                from,
                before,
            } => sweep::older(read, tenant, &from, before),
            Query::FirstKey(from) => sweep::first_key(read, &from),
            Query::Occupied(prefixes) => occupied::find(read, &prefixes),
        }
    }

    /// Splits are possible at any key, because both rows of a topic have the same key.
    fn align_split(key: &[u8]) -> Vec<u8> {
        key.to_vec()
    }

    fn lead(&mut self, read: &dyn Read, effects: &mut Vec<Effect>) -> Result<(), StorageError> {
        // In a cluster, commands run during the count.
        if self.prefixes.is_some() {
            self.keys = KeyFilter::counted();
        }
        let rows =
            (self.counted.as_ref()).map(|storage| RangeRows::new(storage, read, Self::KEYSPACES));
        effects.extend(rows.map(Effect::Uncounted));
        Ok(())
    }

    /// Counts the topics, and finds the records of clears and the latest stamp. Fails if a row is damaged
    /// or was written by a newer version.
    fn count(
        &self,
        _: Keyspace,
        rows: Vec<(Bytes, Bytes)>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), StorageError> {
        let (mut topics, mut expiring, mut latest) = (0, 0, Hlc::default());
        for (key, value) in rows {
            let meta = Meta::decode(value).map_err(|error| damaged(&key, &error))?;
            latest = latest.max(meta.stamp);
            self.keys.add(&key);
            if meta.is_cleared {
                let key = Bytes::copy_from_slice(&key);
                let stamp = meta.stamp;
                effects.push(Effect::Cleared(Stamped { key, stamp }));
            } else {
                self.prefixes.iter().for_each(|prefixes| prefixes.add(&key));
                topics += 1;
                expiring += i64::from(meta.may_expire());
            }
        }
        effects.extend([
            Effect::Topics(topics),
            Effect::Expiring(expiring),
            Effect::Latest(latest),
        ]);
        Ok(())
    }

    /// The commands `backup --tenant` and `restore --tenant` read only body rows.
    fn backup_rows<'r>(
        keyspace: Keyspace,
        scan: &dyn Fn(Keyspace) -> bifrust_storage::Rows<'r>,
    ) -> bifrust_storage::Rows<'r> {
        bodies::in_two_rows(keyspace, scan)
    }

    fn resigned() -> Option<Effect> {
        Some(Effect::Resigned)
    }

    fn span(command: &Command) -> Option<Span> {
        match command {
            Command::Keep { .. } | Command::Clear(_) | Command::Replace(..) => None,
            Command::Expire(topics) | Command::Forget(topics) => Stamped::span(topics),
        }
    }

    fn divide(command: Command, at: &[u8]) -> Option<[Command; 2]> {
        match command {
            Command::Keep { .. } | Command::Clear(_) | Command::Replace(..) => None,
            Command::Expire(topics) => Some(Stamped::divide(topics, at).map(Command::Expire)),
            Command::Forget(topics) => Some(Stamped::divide(topics, at).map(Command::Forget)),
        }
    }

    fn frees_space(command: &Command) -> bool {
        match command {
            Command::Replace(_, command) => Self::frees_space(command),
            command => !matches!(command, Command::Keep { .. }),
        }
    }
}

/// The error for a row that cannot be decoded.
fn damaged(key: &[u8], error: &RecordError) -> StorageError {
    StorageError::Engine(format!("retained topic {}: {error}", key.escape_ascii()))
}

/// The topic's meta row, if there is one. `lead` has decoded all of them before the first command,
/// so a failure now means that the disk damaged the row. The next message replaces it.
fn meta(rows: &Rows<'_>, key: &[u8]) -> Option<Meta> {
    let mut meta = Meta::decode(rows.get(META, key)?)
        .inspect_err(|error| tracing::error!(key = %key.escape_ascii(), %error, "ignored the record of a retained message that could not be decoded"))
        .ok()?;
    if meta.bytes == 0 && !meta.is_cleared {
        let body = rows.get(BODY, key).unwrap_or_default();
        meta = Meta::kept(meta.stamp, meta.expires_ms, body.len());
    }
    Some(meta)
}

/// Changes of the number of topics with a message, of their size, and of messages that have an expiry.
#[derive(Clone, Copy, Default)]
struct Change {
    topics: i64,
    bytes: i64,
    expiring: i64,
    /// The stamp of another message that is not older, because of which nothing changed.
    newer: Option<Hlc>,
}

impl Change {
    /// Nothing has changed, because this is stored. Two nodes can give the same stamp, so an equal stamp does not show
    /// that the command is repeated: `has_same_content` does.
    fn none(stored: Meta, stamp: Hlc, has_same_content: impl FnOnce() -> bool) -> Self {
        let is_repeated = stored.stamp == stamp && has_same_content();
        Self {
            newer: (!is_repeated).then_some(stored.stamp),
            ..Self::default()
        }
    }

    fn between(before: Option<Meta>, after: Option<Meta>) -> Self {
        let has_message = |meta: Option<Meta>| meta.is_some_and(|meta| !meta.is_cleared);
        let may_expire = |meta: Option<Meta>| meta.is_some_and(|meta| meta.may_expire());
        let bytes = |meta: Option<Meta>| meta.map_or(0, |meta| i64::from(meta.bytes));
        let change = |before, after| i64::from(after) - i64::from(before);
        Self {
            topics: change(has_message(before), has_message(after)),
            bytes: bytes(after) - bytes(before),
            expiring: change(may_expire(before), may_expire(after)),
            newer: None,
        }
    }

    fn and(self, other: Self) -> Self {
        Self {
            topics: self.topics + other.topics,
            bytes: self.bytes + other.bytes,
            expiring: self.expiring + other.expiring,
            newer: None,
        }
    }
}

fn keep(rows: &mut Rows<'_>, key: &[u8], before: Option<Meta>, after: Meta, body: Bytes) -> Change {
    if let Some(stored) = before.filter(|before| before.stamp >= after.stamp)
        && !planted(Fault::OlderMessagesWin)
    {
        return Change::none(stored, after.stamp, || stored_body(rows, key) == Some(body));
    }
    // Copy the key, because a slice would keep the whole log entry in memory.
    let key = Bytes::copy_from_slice(key);
    if after.is_inline {
        if before.is_some_and(|before| before.has_body_row()) {
            rows.delete(BODY, key.clone());
        }
        rows.put(META, key, after.encode_inline(&body));
    } else {
        rows.put(META, key.clone(), after.encode());
        rows.put(BODY, key, body);
    }
    Change::between(before, Some(after))
}

fn stored_body(rows: &Rows<'_>, key: &[u8]) -> Option<Bytes> {
    Meta::inline_body(rows.get(META, key)?).or_else(|| rows.get(BODY, key))
}

/// Records the clear even if the topic has no message: an older one may still be on its way.
fn clear(
    rows: &mut Rows<'_>,
    before: Option<Meta>,
    topic: Stamped,
    effects: &mut Vec<Effect>,
) -> Change {
    if let Some(stored) = before.filter(|before| before.stamp >= topic.stamp) {
        return Change::none(stored, topic.stamp, || stored.is_cleared);
    }
    let after = Meta::cleared(topic.stamp);
    let key = Bytes::copy_from_slice(&topic.key);
    rows.put(META, key.clone(), after.encode());
    // Also for an inline message: it may hide a body row whose meta row was lost with damaged data.
    if before.is_some_and(|before| !before.is_cleared) {
        rows.delete(BODY, key);
    }
    effects.push(Effect::Cleared(topic));
    Change::between(before, Some(after))
}

fn expire(rows: &mut Rows<'_>, topic: &Stamped) -> Change {
    let before = meta(rows, &topic.key);
    if before.is_none_or(|before| before.stamp != topic.stamp || before.is_cleared) {
        return Change::default();
    }
    let key = Bytes::copy_from_slice(&topic.key);
    rows.delete(META, key.clone());
    rows.delete(BODY, key);
    Change::between(before, None)
}

fn forget(rows: &mut Rows<'_>, topic: &Stamped) {
    if meta(rows, &topic.key) == Some(Meta::cleared(topic.stamp)) {
        rows.delete(META, Bytes::copy_from_slice(&topic.key));
    }
}
