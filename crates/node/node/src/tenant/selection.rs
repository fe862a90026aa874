//! Selects the rows of one tenant in a backup file.

use std::collections::HashMap;
use std::io::{Read, Seek};

use bifrust_inbox::saved::{self, SavedMessage, SavedPartition, SavedSession};
use bifrust_kv::backup::{Contents, Header, ReadError, Reader, RestoreError, Rows, Totals};
use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber, TopicFilter};
use bifrust_registry::Kind as ItemKind;
use bytes::Bytes;
use prost::Message as _;

use super::{Kind, Piece, Row};
use crate::conversion::old_rights::Levels;
use crate::conversion::restored::{WithoutRules, settle_tenant};

/// Bytes of rows in one piece, exceeded by at most one row.
const PIECE_BYTES: usize = 1024 * 1024;

/// Maximum number of rows in one piece: the node answers within seconds.
const PIECE_ROWS: usize = 2048;

/// Bytes of shared payloads that are kept in memory.
const PAYLOAD_BYTES_KEPT: usize = 128 << 20;

/// Number of tenants that an error names.
const NAMED_MAX: usize = 20;

/// Why a tenant's rows cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] RestoreError),
    /// A row cannot be decoded.
    #[error("the backup has a row that cannot be decoded: {0}")]
    Row(#[from] RecordError),
    /// The backup has no such tenant.
    #[error("the backup has no tenant {name}; its tenants are: {others}")]
    NoTenant {
        /// The name that was asked for.
        name: TenantName,
        /// The names of those that it has.
        others: String,
    },
}

impl From<ReadError> for SelectError {
    fn from(error: ReadError) -> Self {
        Self::Backup(error.into())
    }
}

/// The rows of one tenant in a backup file.
pub struct Selection {
    contents: Contents,
    name: TenantName,
    tenant: TenantNumber,
    /// The highest cluster version whose data the backup may contain.
    version: u16,
}

impl Selection {
    /// Reads and checks the whole backup, and finds the tenant in it. `told` is called regularly with the progress.
    pub fn read(
        mut backup: impl Read + Seek + Send + 'static,
        name: &TenantName,
        told: impl FnMut(Totals),
    ) -> Result<Self, SelectError> {
        let version = Reader::begin(&mut backup)?.cluster_version();
        let contents = Contents::read(backup, told)?;
        let mut names = Vec::new();
        for keyspace in bifrust_registry::keyspaces() {
            for range in contents.ranges(*keyspace, &[]) {
                for row in contents.rows(range, *keyspace, &[]) {
                    let (key, value) = row?;
                    match bifrust_registry::tenant_of_row(&key, value)? {
                        Some((found, tenant)) if found == *name => {
                            return Ok(Self {
                                contents,
                                name: found,
                                tenant,
                                version,
                            });
                        }
                        found => names.extend(found.map(|(name, _)| name)),
                    }
                }
            }
        }
        Err(SelectError::NoTenant {
            name: name.clone(),
            others: listed(&names),
        })
    }

    /// The header of the backup.
    pub fn header(&self) -> &Header {
        self.contents.header()
    }

    /// The keys and values of the tenant's rows in the registry: those of its plan and state, and those of what it owns.
    pub fn registry_rows(&self) -> Result<[Vec<(Bytes, Bytes)>; 2], SelectError> {
        let (mut own, mut rows) = (bifrust_registry::TenantRows::of(&self.name), Vec::new());
        for keyspace in bifrust_registry::keyspaces() {
            for range in self.contents.ranges(*keyspace, &[]) {
                for row in self.contents.rows(range, *keyspace, &[]) {
                    let (key, value) = row?;
                    rows.extend(own.select(key, value)?);
                }
            }
        }
        let mut parts = [Vec::new(), Vec::new(), Vec::new()];
        for (key, value) in rows {
            if let Some((_, item)) = bifrust_registry::item_of_row(&key, value.clone())? {
                let part = match item.kind() {
                    ItemKind::Plan | ItemKind::Tenant => 0,
                    ItemKind::Ban | ItemKind::Chain | ItemKind::Role | ItemKind::JoinRule => 1,
                    _ => 2,
                };
                parts[part].push((key, value));
            }
        }
        // No client may get in before what would refuse it is there.
        let [state, restrictions, others] = parts;
        Ok([state, [restrictions, others].concat()])
    }

    /// Gives lists to the users and authorities without rules among these [rows](Self::registry_rows), if the backup is
    /// from release 0.5.0 or earlier: those for all topics, or else empty ones.
    pub fn settle_rights(
        &self,
        rows: &mut [(Bytes, Bytes)],
        all_topics: bool,
    ) -> Result<Vec<WithoutRules>, SelectError> {
        if self.version >= bifrust_versions::NO_RULE_NO_RIGHT {
            return Ok(Vec::new());
        }
        let levels = all_topics.then(|| self.levels()).transpose()?;
        Ok(settle_tenant(rows, levels.as_ref())?)
    }

    /// The levels with `$` that the tenant's sessions and declared groups subscribe to.
    fn levels(&self) -> Result<Levels, SelectError> {
        let (prefix, mut levels) = (self.tenant.key(), Levels::default());
        let mut add = |filter: &str| {
            if let Ok(filter) = TopicFilter::new(filter.to_owned().into()) {
                levels.add(&filter);
            }
        };
        self.declared_groups()?.iter().for_each(|it| add(it));
        for range in self.contents.ranges(saved::SESSIONS, &prefix) {
            let rows = |keyspace| self.contents.rows(range, keyspace, &prefix);
            let mut subscriptions = Ahead::new(rows(saved::SUBSCRIPTIONS));
            for row in rows(saved::SESSIONS) {
                let (key, value) = row?;
                let Some(client) = SavedSession::client_of(&key) else {
                    continue;
                };
                let prefix = SavedSession::decode(client, value)?.prefix(self.tenant);
                subscriptions.skip_to(&prefix)?;
                while let Some((key, _)) = subscriptions.next_of(&prefix)? {
                    add(&String::from_utf8_lossy(&key[prefix.len()..]));
                }
            }
        }
        Ok(levels)
    }

    /// Passes the tenant's rows to `send`, in pieces of about 1 MiB for the node.
    pub fn send<E: From<SelectError>>(
        &self,
        send: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pieces = Pieces {
            send,
            rows: Vec::new(),
            bytes: 0,
        };
        let prefix = self.tenant.key();
        for range in (self.contents).ranges(bifrust_retain::MESSAGES, &prefix) {
            for row in self.contents.rows(range, bifrust_retain::MESSAGES, &prefix) {
                pieces.add(
                    Kind::Retained,
                    Bytes::new(),
                    row.map_err(SelectError::from)?.1,
                )?;
            }
        }
        for range in self.contents.ranges(saved::SESSIONS, &prefix) {
            let rows = |keyspace| self.contents.rows(range, keyspace, &prefix);
            let mut messages = Ahead::new(rows(saved::MESSAGES));
            let mut subscriptions = Ahead::new(rows(saved::SUBSCRIPTIONS));
            let mut payloads = Payloads::new(&self.contents, range, self.tenant);
            for row in rows(saved::SESSIONS) {
                let (key, value) = row.map_err(SelectError::from)?;
                let Some(client) = SavedSession::client_of(&key) else {
                    continue;
                };
                let name = Bytes::copy_from_slice(client.as_str().as_bytes());
                pieces.add(Kind::Session, name, value.clone())?;
                let session = SavedSession::decode(client, value).map_err(SelectError::from)?;
                let prefix = session.prefix(self.tenant);
                let mut late = None;
                messages.skip_to(&prefix)?;
                while let Some((_, value)) = messages.next_of(&prefix)? {
                    if !SavedMessage::is_qos0(&value) {
                        pieces.add_message(payloads.complete(value)?)?;
                    } else if late.is_none() {
                        late = Some((value, messages.clone()));
                    }
                }
                subscriptions.skip_to(&prefix)?;
                while let Some((key, value)) = subscriptions.next_of(&prefix)? {
                    pieces.add(Kind::Subscription, key.slice(prefix.len()..), value)?;
                }
                if let Some((first, mut rest)) = late {
                    pieces.add_message(payloads.complete(first)?)?;
                    while let Some((_, value)) = rest.next_of(&prefix)? {
                        if SavedMessage::is_qos0(&value) {
                            pieces.add_message(payloads.complete(value)?)?;
                        }
                    }
                }
            }
        }
        self.send_groups(&mut pieces)?;
        pieces.flush()
    }

    /// Whether the backup has the queue of a group for the tenant.
    pub fn has_groups(&self) -> bool {
        let prefix = SavedPartition::prefix_of_tenant(self.tenant);
        let mut ranges = self.contents.ranges(saved::GROUPS, &prefix).into_iter();
        ranges.any(|range| {
            self.contents
                .rows(range, saved::GROUPS, &prefix)
                .next()
                .is_some()
        })
    }

    /// The filters of the tenant's declared groups in the backup.
    pub fn declared_groups(&self) -> Result<Vec<String>, SelectError> {
        let (prefix, mut filters) = (SavedPartition::prefix_of_tenant(self.tenant), Vec::new());
        for range in self.contents.ranges(saved::GROUPS, &prefix) {
            for row in self.contents.rows(range, saved::GROUPS, &prefix) {
                let (key, value) = row?;
                let first = SavedPartition::decode(&key, value)?
                    .filter(|it| it.key.number == 0 && !it.declaration.is_automatic);
                filters.extend(first.map(|it| it.key.filter.as_str().to_owned()));
            }
        }
        Ok(filters)
    }

    fn send_groups<E: From<SelectError>>(
        &self,
        pieces: &mut Pieces<impl FnMut(Bytes) -> Result<(), E>>,
    ) -> Result<(), E> {
        let prefix = SavedPartition::prefix_of_tenant(self.tenant);
        for range in self.contents.ranges(saved::GROUPS, &prefix) {
            let mut partitions: Vec<(SavedPartition, Bytes, Bytes)> = Vec::new();
            for row in self.contents.rows(range, saved::GROUPS, &prefix) {
                let (key, value) = row.map_err(SelectError::from)?;
                let added = partitions
                    .last_mut()
                    .map(|(last, ..)| last.add_row(&key, &value));
                if added.transpose().map_err(SelectError::from)? != Some(true) {
                    let found =
                        SavedPartition::decode(&key, value.clone()).map_err(SelectError::from)?;
                    partitions.extend(found.map(|found| (found, key, value)));
                }
            }
            for (partition, key, value) in partitions {
                pieces.add(Kind::Partition, key, value)?;
                for row in self
                    .contents
                    .rows(range, saved::GROUP_MESSAGES, partition.prefix())
                {
                    let (key, value) = row.map_err(SelectError::from)?;
                    if !partition.is_finished(&key) {
                        let name = match saved::SavedGroupMessage::is_set_aside(&key) {
                            true => Bytes::from_static(super::SET_ASIDE),
                            false => Bytes::new(),
                        };
                        pieces.add_row(Row {
                            kind: Kind::GroupMessage.into(),
                            name,
                            value,
                            entry: partition.entry_in(&key),
                        })?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Names of tenants for an error.
fn listed(names: &[TenantName]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names.iter().take(NAMED_MAX).map(TenantName::as_str);
    let named = named.collect::<Vec<_>>().join(", ");
    match more {
        0 if names.is_empty() => "none".to_owned(),
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Rows that are read along with the sessions they belong to.
#[derive(Clone)]
struct Ahead {
    rows: Rows,
    next: Option<(Bytes, Bytes)>,
    has_begun: bool,
}

impl Ahead {
    fn new(rows: Rows) -> Self {
        Self {
            rows,
            next: None,
            has_begun: false,
        }
    }

    fn advance(&mut self) -> Result<(), SelectError> {
        self.has_begun = true;
        self.next = self.rows.next().transpose()?;
        Ok(())
    }

    /// Leaves out rows before this prefix: they belong to sessions that have ended.
    fn skip_to(&mut self, prefix: &Bytes) -> Result<(), SelectError> {
        while !self.has_begun || self.next.as_ref().is_some_and(|(key, _)| key < prefix) {
            self.advance()?;
        }
        Ok(())
    }

    /// The next row if its key begins with the prefix.
    fn next_of(&mut self, prefix: &Bytes) -> Result<Option<(Bytes, Bytes)>, SelectError> {
        let row = self.next.take_if(|(key, _)| key.starts_with(prefix));
        if row.is_some() {
            self.advance()?;
        }
        Ok(row)
    }
}

/// The shared payloads of a tenant in one range of the backup. Each restored message gets its own copy.
struct Payloads<'a> {
    contents: &'a Contents,
    range: u32,
    tenant: TenantNumber,
    /// Rows that were read lately. Sessions that follow each other mostly share their payloads.
    kept: HashMap<Bytes, Bytes>,
    bytes: usize,
}

impl<'a> Payloads<'a> {
    fn new(contents: &'a Contents, range: u32, tenant: TenantNumber) -> Self {
        Self {
            contents,
            range,
            tenant,
            kept: HashMap::new(),
            bytes: 0,
        }
    }

    /// The value of a message's row with its payload; `None` if that is lost.
    fn complete(&mut self, value: Bytes) -> Result<Option<Bytes>, SelectError> {
        SavedMessage::with_payload(value, |key| {
            if !self.kept.contains_key(key) {
                self.read_from(key)?;
            }
            Ok(self.kept.get(key).cloned())
        })
    }

    /// Reads a payload, and those behind it that its piece of the backup is likely to have.
    fn read_from(&mut self, first: &Bytes) -> Result<(), SelectError> {
        if self.bytes >= PAYLOAD_BYTES_KEPT {
            (self.kept, self.bytes) = (HashMap::new(), 0);
        }
        let (prefix, end) = (self.tenant.key(), self.bytes + PIECE_BYTES);
        for row in (self.contents).rows_from(self.range, saved::PAYLOADS, &prefix, first) {
            let (key, value) = row?;
            self.bytes += key.len() + value.len();
            self.kept.insert(key, value);
            if self.bytes >= end {
                break;
            }
        }
        Ok(())
    }
}

/// Collects rows into pieces.
struct Pieces<F> {
    send: F,
    rows: Vec<Row>,
    bytes: usize,
}

impl<F> Pieces<F> {
    fn add<E>(&mut self, kind: Kind, name: Bytes, value: Bytes) -> Result<(), E>
    where
        F: FnMut(Bytes) -> Result<(), E>,
    {
        self.add_row(Row {
            kind: kind.into(),
            name,
            value,
            entry: Bytes::new(),
        })
    }

    fn add_row<E>(&mut self, row: Row) -> Result<(), E>
    where
        F: FnMut(Bytes) -> Result<(), E>,
    {
        self.bytes += row.name.len() + row.value.len() + row.entry.len();
        self.rows.push(row);
        if self.bytes >= PIECE_BYTES || self.rows.len() >= PIECE_ROWS {
            self.flush()?;
        }
        Ok(())
    }

    fn add_message<E>(&mut self, value: Option<Bytes>) -> Result<(), E>
    where
        F: FnMut(Bytes) -> Result<(), E>,
    {
        value.map_or(Ok(()), |value| self.add(Kind::Message, Bytes::new(), value))
    }

    fn flush<E>(&mut self) -> Result<(), E>
    where
        F: FnMut(Bytes) -> Result<(), E>,
    {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        if rows.is_empty() {
            return Ok(());
        }
        (self.send)(Piece { rows }.encode_to_vec().into())
    }
}
