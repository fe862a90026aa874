//! Reduces a backup to one tenant while it is being read.

use bifrust_inbox::saved;
use bifrust_kv::backup::{Excerpt, Header, Piece, Totals};
use bifrust_model::TenantName;
use bifrust_model::record::RecordError;
use bifrust_registry::TenantRows;
use bytes::Bytes;

/// Writes the rows that [`Selection`](super::Selection) reads of a tenant, and no others.
pub struct TenantBackup {
    excerpt: Excerpt,
    /// The registry is the first range of a backup, so the tenant's number is known before its other rows come.
    registry: TenantRows,
    is_past_registry: bool,
}

impl TenantBackup {
    /// Also returns the first bytes of the file, which gets the format of the whole backup's `version`.
    pub fn begin(whole: &Header, tenant: &TenantName, version: u16) -> (Self, Bytes) {
        let (excerpt, head) = Excerpt::begin(whole, version);
        (
            Self {
                excerpt,
                registry: TenantRows::of(tenant),
                is_past_registry: false,
            },
            head,
        )
    }

    /// The bytes for the next piece of the whole backup; `None` if that has no such tenant.
    pub fn piece(&mut self, piece: Piece) -> Result<Option<Bytes>, RecordError> {
        let data = [
            bifrust_retain::MESSAGES,
            saved::SESSIONS,
            saved::MESSAGES,
            saved::PAYLOADS,
            saved::SUBSCRIPTIONS,
            saved::GROUPS,
            saved::GROUP_MESSAGES,
        ];
        let bytes = self.excerpt.piece(piece, |keyspace, key, value| {
            if bifrust_registry::keyspaces()
                .iter()
                .any(|it| it.0 == keyspace)
            {
                return self.registry.select(key, value);
            }
            self.is_past_registry = true;
            let is_own = self
                .registry
                .number()
                .is_some_and(|it| key.starts_with(&it.key()));
            Ok(Vec::from_iter(
                (is_own && data.iter().any(|it| it.0 == keyspace)).then_some((key, value)),
            ))
        })?;
        Ok((!self.is_past_registry || self.registry.number().is_some()).then_some(bytes))
    }

    /// The size of the file and its last bytes; `None` if the whole backup has no such tenant.
    pub fn end(self) -> Option<(Totals, Bytes)> {
        self.registry.number().map(|_| self.excerpt.end())
    }
}
