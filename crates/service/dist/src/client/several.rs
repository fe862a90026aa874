//! Adds the live routes of several filters with one command, which costs far less than a command for each.

use bifrust_kv::Ack;
use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};

use super::Dist;
use crate::schema::command::Command;
use crate::schema::live_route::SHARDS_MAX;
use crate::schema::reply::Reply;
use crate::schema::route_key::{self, ReceiverKey};
use crate::{RouteError, Then};

/// Longer filters get a command each, so that no command is large and no key is too long.
const FILTER_BYTES_MAX: usize = 1024;

impl Dist {
    /// Whether [`Self::add_live_routes`] takes this filter.
    pub fn can_add_together(filter: &TopicFilter) -> bool {
        filter.as_str().len() <= FILTER_BYTES_MAX && !filter.is_shared()
    }

    /// Like [`Self::add_route`] for a shard of this node and several filters, which [`Self::can_add_together`] must
    /// allow. The result applies to all of them.
    pub fn add_live_routes(
        &self,
        tenant: TenantNumber,
        filters: Vec<TopicFilter>,
        shard: u16,
        done: Then<Result<(), RouteError>>,
    ) {
        if shard >= SHARDS_MAX {
            return done(Err(RouteError::NoSuchShard(shard)));
        }
        let mut keys = route_key::encode_all(tenant, &filters, &ReceiverKey::Live(self.0.this));
        let stamp = self.0.stamps.next();
        self.forget(stamp);
        let command = Command::SetShards {
            keys: keys.clone(),
            shard,
            stamp,
        };
        let inner = self.0.clone();
        let applied = move |reply: Result<Reply, _>| {
            let result = reply.map(|reply| reply.row).map_err(RouteError::from);
            match &result {
                // The leader's notice changes what this node holds, too.
                Ok(_) if inner.range.is_replicated() && !planted(Fault::SubackUnannounced) => {
                    keys.sort_unstable_by(|a, b| b.cmp(a));
                    return inner.await_notices(keys, done);
                }
                Err(RouteError::Refused(_)) => return done(result.map(drop)),
                // The index first: the cache may have a match that the index returned before.
                Ok(Some(masks)) => {
                    let masks = masks.as_chunks().0.iter().copied().map(u64::from_le_bytes);
                    (inner.indexes).apply_live(tenant, keys.iter().zip(masks).collect());
                }
                // Whether the rows have changed is not known, so they have to be read.
                _ => inner.indexes.forget(tenant),
            }
            for filter in &filters {
                inner.cache.invalidate(tenant, filter);
            }
            done(result.map(drop));
        };
        (self.0.range).change(
            tenant,
            &tenant.key(),
            command,
            Ack::Applied,
            Box::new(applied),
        );
    }
}
