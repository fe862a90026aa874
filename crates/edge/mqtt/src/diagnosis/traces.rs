//! The traces of a node, each with a bounded buffer of entries.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bifrust_model::{ClientId, TenantName, TenantNumber, TopicFilter};
use parking_lot::Mutex;

use super::{Audience, Entry, Subject};

/// Maximum number of traces of a node, and of one tenant. Those of the operator and those that tenants start count apart.
const TRACES_MAX: usize = 16;
const TENANT_TRACES_MAX: usize = 4;

/// A tenant's first trace may start until tenants have this many, so that a few cannot take all.
const FIRST_TRACES_MAX: usize = 64;

/// Maximum size of a trace's entries in bytes. Above it, the oldest ones are discarded.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// Milliseconds for which an ended trace can still be read, unless a new one needs its place.
const KEPT_MS: u64 = 60_000;

/// What a trace follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The tenant, which need not exist yet.
    pub tenant: TenantName,
    /// Only this client.
    pub client: Option<ClientId>,
    /// Only messages that match this filter, and subscriptions that can get such messages. Entries without a topic are
    /// included if the trace has a client.
    pub filter: Option<TopicFilter>,
    /// Whose places the trace takes.
    pub started_by: Audience,
}

impl Watch {
    fn wants(&self, subject: Subject<'_>) -> bool {
        let is_client = |client: &ClientId| subject.client == Some(client.as_str());
        let is_topic = |filter: &TopicFilter| match subject.topic {
            Some(topic) => overlap(filter.plain(), topic),
            None => self.client.is_some(),
        };
        self.tenant == *subject.tenant
            && self.client.as_ref().is_none_or(is_client)
            && self.filter.as_ref().is_none_or(is_topic)
    }
}

/// Whether some topic matches both filters. A topic name counts as a filter without wildcards.
fn overlap(one: &str, other: &str) -> bool {
    // MQTT-4.7.2-1.
    let hides = |one: &str, other: &str| one.starts_with('$') && other.starts_with(['+', '#']);
    if hides(one, other) || hides(other, one) {
        return false;
    }
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(one), Some(other)) if one == other || one == "+" || other == "+" => {}
            _ => return false,
        }
    }
}

/// Why a trace was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooManyTraces {
    /// The tenant has reached its limit.
    #[error("the tenant already has {TENANT_TRACES_MAX} running traces")]
    OfTenant,
    /// All tenants together have reached the limit.
    #[error("{0} traces are already running")]
    OfNode(usize),
}

/// The part of a trace on this node.
#[derive(Debug)]
pub struct Trace {
    /// The same on all nodes.
    pub id: u64,
    /// What it follows.
    pub watch: Watch,
    /// The tenant that had the name when the trace first saw one.
    owner: OnceLock<TenantNumber>,
    ends_ms: u64,
    buffer: Mutex<Buffer>,
}

#[derive(Debug, Default)]
struct Buffer {
    entries: VecDeque<Entry>,
    /// The number of the first entry; those before it were discarded.
    first: u64,
    bytes: usize,
}

/// Consecutive entries of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracePage {
    /// The number of the first entry. If it is higher than requested, the entries between were discarded.
    pub first: u64,
    /// From old to new.
    pub entries: Vec<Entry>,
}

impl Trace {
    /// At most `max` entries, from number `from` on. The first entry of a trace has number 0.
    pub fn read(&self, from: u64, max: usize) -> TracePage {
        let buffer = self.buffer.lock();
        let first = from.max(buffer.first);
        let skipped = usize::try_from(first - buffer.first).unwrap_or(usize::MAX);
        let entries = buffer.entries.iter().skip(skipped).take(max);
        TracePage {
            first,
            entries: entries.cloned().collect(),
        }
    }

    /// Whether the trace is of this tenant, and not of a deleted one with the same name. `None`: no tenant has the name.
    pub(super) fn belongs_to(&self, tenant: Option<TenantNumber>) -> bool {
        match tenant {
            Some(tenant) => *self.owner.get_or_init(|| tenant) == tenant,
            None => self.owner.get().is_none(),
        }
    }

    pub(super) fn remaining(&self, now_ms: u64) -> Duration {
        Duration::from_millis(self.ends_ms.saturating_sub(now_ms))
    }

    fn runs(&self, now_ms: u64) -> bool {
        now_ms < self.ends_ms
    }

    fn add(&self, entry: Entry) {
        let mut buffer = self.buffer.lock();
        buffer.bytes += entry.bytes();
        buffer.entries.push_back(entry);
        while buffer.bytes > BUFFER_BYTES_MAX
            && let Some(oldest) = buffer.entries.pop_front()
        {
            buffer.bytes -= oldest.bytes();
            buffer.first += 1;
        }
    }
}

#[derive(Default)]
pub(super) struct Traces {
    list: ArcSwap<Vec<Arc<Trace>>>,
    /// Held while the list is replaced.
    changing: Mutex<()>,
}

impl Traces {
    pub(super) fn start(
        &self,
        id: u64,
        watch: Watch,
        duration: Duration,
        now_ms: u64,
    ) -> Result<(), TooManyTraces> {
        self.change(|list| {
            let is_alike = |trace: &Trace| trace.watch.started_by == watch.started_by;
            let is_own = |trace: &Trace| is_alike(trace) && trace.watch.tenant == watch.tenant;
            make_room(list, TENANT_TRACES_MAX, now_ms, is_own).ok_or(TooManyTraces::OfTenant)?;
            let is_first = !list.iter().any(|trace| is_own(trace) && trace.runs(now_ms));
            let max = match watch.started_by {
                Audience::Tenant if is_first => FIRST_TRACES_MAX,
                _ => TRACES_MAX,
            };
            make_room(list, max, now_ms, is_alike).ok_or(TooManyTraces::OfNode(max))?;
            let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            list.push(Arc::new(Trace {
                id,
                watch,
                owner: OnceLock::new(),
                ends_ms: now_ms.saturating_add(duration_ms),
                buffer: Mutex::default(),
            }));
            Ok(())
        })
    }

    pub(super) fn of(&self, tenant: &TenantName) -> Vec<Arc<Trace>> {
        let list = self.list.load();
        let own = list.iter().filter(|trace| trace.watch.tenant == *tenant);
        own.cloned().collect()
    }

    pub(super) fn delete(&self, tenant: &TenantName, id: u64) -> bool {
        self.change(|list| {
            let before = list.len();
            list.retain(|trace| trace.id != id || trace.watch.tenant != *tenant);
            list.len() < before
        })
    }

    /// Whether a trace runs. Also frees the traces that ended more than a minute ago.
    pub(super) fn any_runs(&self, now_ms: impl FnOnce() -> u64) -> bool {
        let list = self.list.load();
        if list.is_empty() {
            return false;
        }
        let now_ms = now_ms();
        let is_kept = |trace: &Arc<Trace>| now_ms < trace.ends_ms.saturating_add(KEPT_MS);
        if !list.iter().all(is_kept) {
            self.change(|list| list.retain(is_kept));
        }
        list.iter().any(|trace| trace.runs(now_ms))
    }

    /// Adds an entry to the running traces that want it. Returns whether there are any.
    pub(super) fn add(
        &self,
        subject: Subject<'_>,
        now_ms: impl Fn() -> u64,
        make: impl FnOnce() -> Entry,
    ) -> bool {
        let list = self.list.load();
        let wants = |trace: &&Arc<Trace>| trace.watch.wants(subject) && trace.runs(now_ms());
        let mut wanting = list.iter().filter(wants);
        let Some(first) = wanting.next() else {
            return false;
        };
        let entry = make();
        wanting.for_each(|trace| trace.add(entry.clone()));
        first.add(entry);
        true
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Arc<Trace>>) -> T) -> T {
        let _changing = self.changing.lock();
        let mut list = Vec::clone(&self.list.load());
        let result = change(&mut list);
        self.list.store(Arc::new(list));
        result
    }
}

/// Removes the oldest ended traces while `max` traces count. `None` if that many still run.
fn make_room(
    list: &mut Vec<Arc<Trace>>,
    max: usize,
    now_ms: u64,
    counts: impl Fn(&Trace) -> bool,
) -> Option<()> {
    let is_running = |trace: &&Arc<Trace>| counts(trace) && trace.runs(now_ms);
    if list.iter().filter(is_running).count() >= max {
        return None;
    }
    while list.iter().filter(|trace| counts(trace)).count() >= max {
        let ended = (list.iter()).position(|trace| counts(trace) && !trace.runs(now_ms))?;
        list.remove(ended);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Step;

    const SECOND: Duration = Duration::from_secs(1);

    fn watch(tenant: &str) -> Watch {
        Watch {
            tenant: TenantName::new(tenant).unwrap(),
            client: Some(ClientId::new("c").unwrap()),
            filter: None,
            started_by: Audience::Operator,
        }
    }

    #[test]
    fn filters_overlap_if_a_topic_matches_both() {
        for (one, other, expected) in [
            ("a/#", "a", true),
            ("a/+/c", "a/b/+", true),
            ("a/+", "a/b/c", false),
            ("a/b", "a", false),
            ("#", "$SYS/x", false),
            ("$SYS/#", "$SYS/x", true),
        ] {
            assert_eq!(overlap(one, other), expected, "{one} {other}");
            assert_eq!(overlap(other, one), expected, "{other} {one}");
        }
    }

    #[test]
    fn a_full_buffer_discards_the_oldest_entries_and_an_ended_trace_takes_none() {
        let (traces, watch) = (Traces::default(), watch("t"));
        traces.start(1, watch.clone(), SECOND, 0).unwrap();
        let subject = Subject {
            tenant: &watch.tenant,
            client: Some("c"),
            topic: None,
        };
        let add = |now_ms| traces.add(subject, || now_ms, || Entry::new(Step::Pinged));
        assert!((0..20_000).all(|_| add(999)));
        assert!(!add(1_000));
        let page = traces.of(&watch.tenant)[0].read(0, usize::MAX);
        assert_eq!(page.entries.len(), BUFFER_BYTES_MAX / size_of::<Entry>());
        assert_eq!(page.first + page.entries.len() as u64, 20_000);
        assert!(!traces.any_runs(|| 1_000));
        assert_eq!(traces.of(&watch.tenant).len(), 1);
        assert!(!traces.any_runs(|| 1_000 + KEPT_MS));
        assert!(traces.of(&watch.tenant).is_empty());
    }

    #[test]
    fn tenants_take_no_trace_from_the_operator_and_not_the_first_of_another() {
        let traces = Traces::default();
        let start = |tenant: &str, started_by| {
            let watch = Watch {
                started_by,
                ..watch(tenant)
            };
            traces.start(0, watch, SECOND, 0)
        };
        for n in 0..TRACES_MAX {
            start(&format!("t{}", n / TENANT_TRACES_MAX), Audience::Tenant).unwrap();
        }
        assert_eq!(start("t0", Audience::Operator), Ok(()));
        assert_eq!(start("new", Audience::Tenant), Ok(()));
        assert_eq!(
            start("new", Audience::Tenant),
            Err(TooManyTraces::OfNode(TRACES_MAX))
        );
    }

    #[test]
    fn only_running_traces_count_against_the_limits() {
        let traces = Traces::default();
        for id in 0..TRACES_MAX {
            let tenant = format!("t{}", id / TENANT_TRACES_MAX);
            traces.start(id as u64, watch(&tenant), SECOND, 0).unwrap();
        }
        let start = |tenant, now_ms| traces.start(99, watch(tenant), SECOND, now_ms);
        assert_eq!(start("t0", 0), Err(TooManyTraces::OfTenant));
        assert_eq!(start("new", 0), Err(TooManyTraces::OfNode(TRACES_MAX)));
        assert_eq!(start("t0", 1_000), Ok(()));
        assert_eq!(start("new", 1_000), Ok(()));
        assert_eq!(traces.list.load().len(), TRACES_MAX);
    }
}
