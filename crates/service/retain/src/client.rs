//! The service's API for other crates: store, clear and scan retained messages.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use bifrust_kv::{Ack, Client, Node, Stamped, Subtotals, Tombstones};
use bifrust_model::{Hlc, Message, Tenant, TenantNumber, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_plugin_api::{Meter, Meters, Quotas};
use bifrust_registry::Registry;
use bifrust_storage::KEY_BYTES_MAX;
use bifrust_usage::{Level, Service, Stored, Usage};
use bytes::Bytes;

use crate::prefixes::Prefixes;
use crate::schema::command::Command;
use crate::schema::meta::INLINE_BYTES_MAX;
use crate::schema::reply::Reply;
use crate::schema::{self, body};
use crate::store::{Effect, Found, Last, Query, Scan, prefix};
use crate::sweeper::Sweeper;
use crate::{Cursor, OpenError, Page, PageLimit, RetainError, Then};

mod owners;
pub(crate) mod quotas;
mod remove;
mod rule_out;
#[cfg(test)]
mod tests;
mod unsynced;

/// Queue lane of the service's own commands, which belong to no tenant.
const OWN_LANE: TenantNumber = TenantNumber(0);

/// Maximum number of commands with which one sweep deletes old records of cleared topics.
const FORGETS_PER_SWEEP: usize = 16;

/// The retained messages of all tenants. Clones share them.
#[derive(Clone)]
pub struct Retain(Arc<Inner>);

pub(crate) struct Inner {
    range: Client<Last>,
    /// Has the tenants' expiry of retained messages.
    registry: Registry,
    clears: Arc<Tombstones>,
    latest: Hlc,
    /// `None` if other nodes store messages too, because this node does not see their topics.
    prefixes: Option<Arc<Prefixes>>,
    sweeper: Sweeper,
    /// `None` if nothing is counted, so that no quota applies.
    gate: Option<quotas::Gate>,
    /// `None` in a cluster, whose ranges apply only synced commands.
    unsynced: Option<unsynced::Unsynced>,
    /// See [`Retain::set_leaderless`].
    is_leaderless: AtomicBool,
}

impl From<Arc<Inner>> for Retain {
    fn from(inner: Arc<Inner>) -> Self {
        Self(inner)
    }
}

impl Retain {
    /// How this node's changes of retained messages have ended so far.
    pub fn progress(&self) -> bifrust_kv::Progress {
        self.0.range.progress()
    }

    /// Opens the retained messages, and starts a thread that removes expired ones. The thread ends
    /// when the last clone is dropped.
    pub fn open(
        node: &Node,
        registry: Registry,
        usage: Usage,
        provider: Arc<dyn Quotas>,
        meters: &dyn Meters,
    ) -> Result<Self, OpenError> {
        let gate = quotas::Gate::new(usage, provider, node.fullest_disk());
        let retain = Self::open_unswept(node, registry, Some(gate), meters)?;
        (retain.0.sweeper)
            .start(Arc::downgrade(&retain.0), node.clock().clone())
            .map_err(bifrust_kv::OpenError::from)?;
        Ok(retain)
    }

    pub(crate) fn open_unswept(
        node: &Node,
        registry: Registry,
        gate: Option<quotas::Gate>,
        meters: &dyn Meters,
    ) -> Result<Self, OpenError> {
        let topics = meters.gauge(Meter::new(
            "bifrust_retain_topics",
            "Topics with a retained message. In a cluster, add up all nodes.",
        ));
        let clears = Arc::new(crate::store::tombstones(node.store().clone()));
        let latest = Arc::new(AtomicU64::new(0));
        let expiring = Arc::new(AtomicI64::new(0));
        let (noted, seen, counted) = (clears.clone(), latest.clone(), expiring.clone());
        let (topics_of, expiring_of) = (Subtotals::default(), Subtotals::default());
        let stored = (gate.as_ref())
            .map(|gate| Stored::new(gate.usage.clone(), Service::Retain, crate::store::count));
        let storage = stored.as_ref().map(|_| node.store().clone());
        let prefixes = (!node.is_replicated()).then(|| Arc::new(Prefixes::new()));
        let present = prefixes.clone();
        let range = node.host(
            move || Last {
                counted: storage.clone(),
                prefixes: present.clone(),
                keys: Default::default(),
            },
            move |range, effects| {
                for effect in effects {
                    match effect {
                        Effect::Topics(change) => topics.add(topics_of.add(range, change)),
                        Effect::Expiring(change) => {
                            counted.fetch_add(expiring_of.add(range, change), Ordering::Relaxed);
                        }
                        Effect::Uncounted(rows) => {
                            if let Some(stored) = &stored {
                                stored.lead(range, rows);
                            }
                        }
                        Effect::Changed {
                            tenant,
                            topics,
                            bytes,
                        } => {
                            let change = [
                                (Level::RetainedTopics, topics),
                                (Level::RetainedBytes, bytes),
                            ];
                            if let Some(stored) = &stored {
                                stored.change(range, tenant, change.into());
                            }
                        }
                        Effect::Cleared(clear) => noted.add(&clear),
                        Effect::Latest(stamp) => {
                            seen.fetch_max(stamp.0, Ordering::Release);
                        }
                        Effect::Resigned => {
                            if let Some(stored) = &stored {
                                stored.resign(range);
                            }
                            topics.add(topics_of.remove(range));
                            counted.fetch_add(expiring_of.remove(range), Ordering::Relaxed);
                        }
                    }
                }
            },
        )?;
        Ok(Self(Arc::new(Inner {
            range,
            registry,
            clears,
            // Without a cluster, all rows were counted before `host` returned.
            prefixes,
            latest: Hlc(latest.load(Ordering::Acquire)),
            sweeper: Sweeper::new(expiring),
            gate,
            unsynced: (!node.is_replicated())
                .then(|| unsynced::Unsynced::new(node.store().clone())),
            is_leaderless: AtomicBool::new(false),
        })))
    }

    /// The latest stamp in the rows when they were opened. The node's clock has to be later before
    /// anything is published, or new messages would count as older than the stored ones.
    pub fn latest_stamp(&self) -> Hlc {
        self.0.latest
    }

    /// Whether other nodes store messages, too.
    pub fn is_replicated(&self) -> bool {
        self.0.range.is_replicated()
    }

    /// While no range has had a leader for long, [`Self::store`] fails at once. Otherwise each call would wait for its time
    /// limit, and hold up its publisher's other messages, or the wills of other clients.
    pub fn set_leaderless(&self, is_leaderless: bool) {
        self.0.is_leaderless.store(is_leaderless, Ordering::Relaxed);
    }

    /// Stores `message` as its topic's retained message, or clears the topic if the payload is
    /// empty. `done` runs when the change is durable. It gets the stamp of the topic's message if that
    /// is another one and not older; then this has no effect.
    pub fn store(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        done: Then<Result<Option<Hlc>, RetainError>>,
    ) {
        if self.0.is_leaderless.load(Ordering::Relaxed) {
            return done(Err(RetainError::Stopping));
        }
        let message = &*self.with_expiry(tenant, message);
        if let Some(gate) = &self.0.gate
            && let Some(limits) = gate.limits(tenant, message)
        {
            return self.store_within(gate, limits, (tenant, message), done);
        }
        self.store_unlimited(tenant, message, None, Ack::Durable, done);
    }

    /// Repeats a [`Self::store`] that had no effect because of the stamp `wrong`, which now counts as older.
    pub fn replace(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        wrong: Hlc,
        done: Then<Result<Option<Hlc>, RetainError>>,
    ) {
        self.store_unlimited(
            tenant,
            &self.with_expiry(tenant, message),
            Some(wrong),
            Ack::Durable,
            done,
        );
    }

    /// Applies the tenant's default and longest expiry.
    fn with_expiry<'a>(&self, tenant: &Tenant, message: &'a Message) -> Cow<'a, Message> {
        let seconds = (self.0.registry).retained_expiry(tenant.number, message.expiry_seconds);
        let mut message = Cow::Borrowed(message);
        if seconds != message.expiry_seconds {
            message.to_mut().expiry_seconds = seconds;
        }
        message
    }

    fn store_unlimited(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        replaced: Option<Hlc>,
        ack: Ack,
        done: Then<Result<Option<Hlc>, RetainError>>,
    ) {
        let key = schema::key(tenant.number, message.topic.as_str());
        if key.len() > KEY_BYTES_MAX {
            return done(Err(RetainError::TooLong));
        }
        self.forget_old_clears(tenant.number, message.stamp);
        let topic = Stamped {
            key: key.clone(),
            stamp: message.stamp,
        };
        let command = if message.payload.is_empty() {
            Command::Clear(topic)
        } else {
            if let Some(prefixes) = &self.0.prefixes {
                prefixes.add(&key);
            }
            let body = body::encode(message);
            // Only the queries of a cluster read inline messages (`reads_inline`).
            let is_inline = body.len() <= INLINE_BYTES_MAX && self.is_replicated();
            Command::Keep {
                topic,
                body,
                is_inline,
                expires_ms: message.expires_ms().unwrap_or_default(),
            }
        };
        let command = match replaced {
            Some(stamp) => Command::Replace(stamp, Box::new(command)),
            None => command,
        };
        let done = Box::new(move |reply: Result<Reply, bifrust_kv::ExecuteError>| {
            done(reply.map(|Reply(newer)| newer).map_err(RetainError::from));
        });
        self.0
            .range
            .execute(tenant.number, &key, command, ack, done);
    }

    /// False if a scan would find no message now. Reads no row.
    pub fn may_match(&self, tenant: TenantNumber, filter: &TopicFilter) -> bool {
        (self.0.prefixes.as_ref()).is_none_or(|prefixes| prefixes.may_match(tenant, filter))
    }

    /// Reads a page of the messages that match the filter, without expired ones, from the start or
    /// from a cursor. Includes every message whose `store` was acknowledged before this call.
    pub fn scan(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        from: Option<Cursor>,
        limit: PageLimit,
        now_ms: u64,
        done: Then<Result<Page, RetainError>>,
    ) {
        if !self.may_match(tenant, filter) {
            let (messages, next) = (Vec::new(), None);
            return done(Ok(Page { messages, next }));
        }
        let prefix = prefix(tenant, filter);
        let from = from.map(|cursor| cursor.0);
        let key = from.as_deref().unwrap_or(&prefix).to_vec();
        let query = Query::Scan(Scan {
            tenant,
            filter: filter.clone(),
            from,
            limit,
            now_ms,
            reads_inline: self.is_replicated(),
        });
        let retain = self.clone();
        let done = Box::new(
            move |found: Result<(Found, Option<Bytes>), bifrust_kv::QueryError>| {
                done(match found {
                    Ok((found, end)) => {
                        retain.remove_expired(tenant, found.expired);
                        // The topics that match may go on in the next range.
                        let end = end.filter(|end: &Bytes| {
                            end.starts_with(&prefix) && !planted(Fault::RetainedOfOneRange)
                        });
                        Ok(Page {
                            messages: found.messages,
                            next: found.next.or(end).map(Cursor),
                        })
                    }
                    Err(error) => {
                        // Clients can cause this error at will, so it is reported as an event, not in
                        // the log.
                        if !matches!(error, bifrust_kv::QueryError::Busy) {
                            tracing::warn!(
                                %error,
                                tenant = tenant.0,
                                "could not read retained messages"
                            );
                        }
                        Err(error.into())
                    }
                });
            },
        );
        self.0.range.query_range(&key, query, done);
    }

    /// Removes expired messages from the next page of topics. `done` runs when the command for this
    /// is queued.
    pub(crate) fn sweep(&self, now_ms: u64, done: Then<()>) {
        // Scans step over these records, so they must go even if no further message is stored through this node.
        for _ in 0..FORGETS_PER_SWEEP {
            self.forget_old_clears(OWN_LANE, Hlc::from_millis(now_ms));
        }
        let Some(from) = self.0.sweeper.begin() else {
            return done(());
        };
        let key = from.clone().unwrap_or_default();
        let retain = self.clone();
        let go_on = Box::new(
            move |found: Result<(Found, Option<Bytes>), bifrust_kv::QueryError>| {
                // A page with expired messages succeeds with their deletion.
                if !matches!(&found, Ok((Found { expired, .. }, _)) if !expired.is_empty()) {
                    retain.0.sweeper.status.report(&found);
                }
                // After a failure, the next sweep starts over.
                let (found, end) = found.unwrap_or_default();
                retain.remove_expired(OWN_LANE, found.expired);
                retain.0.sweeper.finish(found.next.or(end));
                done(());
            },
        );
        let query = Query::Expired { from, now_ms };
        self.0.range.query_range(&key, query, go_on);
    }

    fn remove_expired(&self, tenant: TenantNumber, expired: Vec<Stamped>) {
        self.tidy(tenant, expired, Command::Expire);
    }

    fn forget_old_clears(&self, tenant: TenantNumber, now: Hlc) {
        self.tidy(tenant, self.0.clears.take_due(now), Command::Forget);
        self.search_old_clears(now);
    }

    fn search_old_clears(&self, now: Hlc) {
        let Some(search) = self.0.clears.begin_search(now) else {
            return;
        };
        let (inner, retain) = (self.0.clone(), self.clone());
        let delete = move |key: &[u8], clears, done: Then<bool>| {
            let done = Box::new(move |reply: Result<_, _>| done(reply.is_ok()));
            (inner.range).execute(OWN_LANE, key, Command::Forget(clears), Ack::Applied, done);
        };
        let job = search.into_job(delete, move || retain.search_old_clears(now));
        self.0.range.run_on_reader(OWN_LANE, job);
    }

    /// Deletes rows that scans no longer return. If the command fails, the rows stay until a scan
    /// or a sweep finds them again, or until the next start.
    fn tidy(
        &self,
        tenant: TenantNumber,
        topics: Vec<Stamped>,
        command: fn(Vec<Stamped>) -> Command,
    ) {
        let Some(key) = topics.first().map(|topic| topic.key.clone()) else {
            return;
        };
        // After a failure, the rows stay for now.
        let status = self.0.sweeper.status.clone();
        let done = Box::new(move |reply: Result<Reply, bifrust_kv::ExecuteError>| {
            status.report(&reply);
        });
        self.0
            .range
            .execute(tenant, &key, command(topics), Ack::Applied, done);
    }
}
