//! What a session keeps of its authentication.

use std::sync::Arc;

use bifrust_plugin_api::Review;

use super::Session;
use super::dormancy::Dormancy;
use super::exchange::Exchange;
use crate::chain::Grant;
use crate::user_connections::CountedConnection;

/// What a session keeps of its authentication and its rights. Most clients with a password need none of it.
#[derive(Default)]
pub(crate) struct Authenticated {
    /// Set if the client named an authentication method.
    pub(crate) exchange: Option<Box<Exchange>>,
    pub(crate) grant: Option<Grant>,
    /// Whether the subscriptions have yet to be checked against a new grant.
    pub(crate) is_renewed: bool,
    /// When the expiry is checked next, on the shard's clock. Earlier timers belong to replaced grants.
    pub(crate) check_ms: u64,
    pub(super) dormancy: Option<Box<Dormancy>>,
    /// Set if the connections of its user are limited.
    pub(crate) counted: Option<CountedConnection>,
    /// Counts the connection for [`Acls::count_old_password`](crate::Acls::count_old_password).
    pub(crate) old_password: Option<Arc<()>>,
}

impl Authenticated {
    /// `None` if there is nothing to keep.
    pub(crate) fn new(
        exchange: Option<Box<Exchange>>,
        grant: Option<Grant>,
        counted: Option<CountedConnection>,
    ) -> Option<Box<Self>> {
        (exchange.is_some() || grant.is_some() || counted.is_some()).then(|| {
            Box::new(Self {
                exchange,
                grant,
                counted,
                ..Self::default()
            })
        })
    }
}

impl Session {
    pub(crate) fn grant(&self) -> Option<&Grant> {
        self.authenticated.as_ref()?.grant.as_ref()
    }

    /// What has changed in the grant since the last call; `None` without a grant.
    pub(crate) fn review_grant(&mut self) -> Option<Review> {
        let authenticated = self.authenticated.as_mut()?;
        let grant = authenticated.grant.as_mut()?;
        let is_renewed = std::mem::take(&mut authenticated.is_renewed);
        Some(match grant.permissions.review(&self.client) {
            Review::Same if is_renewed => Review::NewRules,
            review => review,
        })
    }
}

/// The version of users and rules that a client was last checked against. The low 16 bits are
/// enough, because each client is checked soon after each change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JudgedBy(u16);

impl JudgedBy {
    pub(crate) fn new(version: u64) -> Self {
        let [low, high, ..] = version.to_le_bytes();
        Self(u16::from_le_bytes([low, high]))
    }

    /// The full version number, given the current one.
    pub(crate) fn version(self, now: u64) -> u64 {
        now.saturating_sub(Self::new(now).0.wrapping_sub(self.0).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_known_by_its_low_bits() {
        for now in [0, 1, 65_535, 65_536, 65_537, 1 << 40] {
            for ago in [0, 1, 1000] {
                let version = u64::saturating_sub(now, ago);
                assert_eq!(JudgedBy::new(version).version(now), version);
            }
        }
    }
}
