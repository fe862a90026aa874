//! For how long the members on this node have kept their groups waiting. Only a member's connection knows that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bifrust_model::{ClientId, ClientInfo, TenantNumber, TopicFilter};
use parking_lot::Mutex;

use super::{Diagnosis, Entry, Step};
use crate::refusals::short;

/// How the history's entry about a stalled member begins.
pub const STALLED_MEMBER: &str = "the client holds up the group";

/// A member that has had its oldest unacknowledged message, or a full window, for at least a second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberWait {
    /// The tenant of the group.
    pub tenant: TenantNumber,
    /// The complete filter, which names the group.
    pub filter: TopicFilter,
    /// The member.
    pub client: ClientId,
    /// For how long.
    pub seconds: u64,
    /// Whether that is long enough for a warning.
    pub is_stalled: bool,
}

type Key = (TenantNumber, TopicFilter, ClientId);

#[derive(Debug, Default)]
pub(super) struct Figures {
    seconds: AtomicU64,
    is_stalled: AtomicBool,
}

/// Each entry belongs to a [`ShownWait`], so there are no more than members.
pub(super) type Waits = Arc<Mutex<BTreeMap<Key, Arc<Figures>>>>;

/// Shows a wait to operators until it is dropped.
#[derive(Debug)]
pub(crate) struct ShownWait {
    all: Waits,
    key: Key,
    figures: Arc<Figures>,
}

impl ShownWait {
    pub(crate) fn update(&self, seconds: u64, is_stalled: bool) {
        self.figures.seconds.store(seconds, Ordering::Relaxed);
        self.figures.is_stalled.store(is_stalled, Ordering::Relaxed);
    }
}

impl Drop for ShownWait {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        // The client's next connection may have a wait already.
        if all
            .get(&self.key)
            .is_some_and(|it| Arc::ptr_eq(it, &self.figures))
        {
            all.remove(&self.key);
        }
    }
}

impl Diagnosis {
    pub(crate) fn show_wait(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        client: &ClientId,
    ) -> ShownWait {
        let (key, figures) = (
            (tenant, filter.clone(), client.clone()),
            Arc::<Figures>::default(),
        );
        self.0.waits.lock().insert(key.clone(), figures.clone());
        ShownWait {
            all: self.0.waits.clone(),
            key,
            figures,
        }
    }

    /// The waits on this node that `is_wanted` accepts. It gets the tenant, the group, and whether the member has stalled.
    pub fn member_waits(
        &self,
        is_wanted: impl Fn(TenantNumber, &TopicFilter, bool) -> bool,
    ) -> Vec<MemberWait> {
        let all = self.0.waits.lock();
        let waits = all
            .iter()
            .filter_map(|((tenant, filter, client), figures)| {
                let is_stalled = figures.is_stalled.load(Ordering::Relaxed);
                is_wanted(*tenant, filter, is_stalled).then(|| MemberWait {
                    tenant: *tenant,
                    filter: filter.clone(),
                    client: client.clone(),
                    seconds: figures.seconds.load(Ordering::Relaxed),
                    is_stalled,
                })
            });
        waits.collect()
    }

    /// Puts a stall into the history, and the first stall of a connection into the log.
    pub(crate) fn record_stall(
        &self,
        client: &ClientInfo,
        filter: &TopicFilter,
        seconds: u64,
        is_first: bool,
    ) {
        if is_first
            && self
                .0
                .first_drops
                .lock()
                .admits_stall(self.0.clock.boot_ms(), client)
        {
            tracing::warn!(
                tenant = client.tenant.as_str(),
                group = &*short(filter.as_str()),
                client = &*short(client.client.as_str()),
                seconds,
                "a member holds up its group, because it does not acknowledge its oldest message; restart the client, or use \
                 `bifrust group declare --ack-timeout`"
            );
        }
        let detail = format!(
            "{STALLED_MEMBER} {filter}: it has not acknowledged its oldest message for {seconds} s"
        );
        self.record(
            &client.tenant,
            Entry {
                detail,
                ..Entry::of_client(Step::Problem, client)
            },
        );
    }
}
