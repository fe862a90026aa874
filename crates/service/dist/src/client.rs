//! The service's API for other crates: change routes, match topics, publish.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bifrust_kv::{Ack, Bounds, Clock, ExecuteError, Node, Subtotals, Tombstones};
use bifrust_model::{Hlc, NodeRef, TenantNumber, TopicFilter};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_plugin_api::{Counter, Meter, Meters};
use bifrust_storage::KEY_BYTES_MAX;
use bytes::Bytes;

use crate::cache::Cache;
use crate::done::share_done;
use crate::indexes::Indexes;
use crate::large::LargeMatches;
use crate::leases::{Holding, Leading, OtherNodes, Question};
use crate::range::RouteRange;
use crate::recent::Recent;
use crate::route_index::Change;
use crate::schema::command::Command;
use crate::schema::live_route::SHARDS_MAX;
use crate::schema::route_key::{self, ReceiverKey};
use crate::share::online_members::OnlineMembers;
use crate::share::{Loads, Taken};
use crate::store::{Effect, Routes};
use crate::{
    Config, Deliverer, MatchError, Matched, OpenError, Pick, Publication, PublishError, Receiver,
    RouteError, Then,
};

mod groups;
mod joining;
mod late;
mod leases;
pub(crate) mod listing;
mod matching;
mod pages;
mod several;
mod sweep;
#[cfg(test)]
mod tests;
mod walks;

use pages::Pages;
use sweep::Sweep;
use walks::Walk;

/// Queue lane of the service's own commands, which belong to no tenant.
const OWN_LANE: TenantNumber = TenantNumber(0);

/// The routes of all tenants, and this node's cache of matches. Clones share both.
#[derive(Clone)]
pub struct Dist(Arc<Inner>);

type LeftOutObserver = dyn Fn(&Publication, u64) + Send + Sync;

/// Is told when the queues of groups get or lose their routes.
pub type QueueObserver = Box<dyn Fn(QueueNews<'_>) + Send + Sync>;

/// The groups whose queues have got or lost their route.
pub enum QueueNews<'f> {
    /// This group.
    Group(TenantNumber, &'f TopicFilter),
    /// Any group of these tenants may have.
    Tenants(RangeInclusive<TenantNumber>),
}

struct Inner {
    range: Box<dyn RouteRange>,
    indexes: Indexes,
    recent: Recent,
    cache: Cache,
    pages: Pages,
    large: LargeMatches<Box<Walk>>,
    this: NodeRef,
    stamps: Stamps,
    removals: Arc<Tombstones>,
    loads: Loads,
    online_members: Arc<OnlineMembers>,
    /// Seed for picking group members for messages that no connection shard publishes.
    seed: AtomicU64,
    /// Counts groups skipped because of the tenant's `MaxGroupFanout`, for the same messages.
    groups_left_out: Counter,
    /// Counts the same groups among all dropped messages.
    dropped: Counter,
    /// Is told of the same groups.
    left_out_observer: OnceLock<Box<LeftOutObserver>>,
    queue_observer: OnceLock<QueueObserver>,
    deliverers: OnceLock<Deliverers>,
    /// How messages about leases reach other nodes.
    others: OnceLock<Arc<dyn OtherNodes>>,
    leading: Arc<Leading>,
    holding: Holding,
    is_given_up: AtomicBool,
}

struct Deliverers {
    live: Arc<dyn Deliverer>,
    persistent: Arc<dyn Deliverer>,
}

impl Dist {
    /// How this node's changes of routes have ended so far.
    pub fn progress(&self) -> bifrust_kv::Progress {
        self.0.range.progress()
    }

    /// Opens the routes with default bounds, and starts to remove live routes left by earlier
    /// incarnations of this node.
    pub fn open(node: &Node, this: NodeRef, meters: &dyn Meters) -> Result<Self, OpenError> {
        Self::open_with(node, this, &Config::default(), meters)
    }

    /// Like [`Self::open`], with the bounds in `config`.
    pub fn open_with(
        node: &Node,
        this: NodeRef,
        config: &Config,
        meters: &dyn Meters,
    ) -> Result<Self, OpenError> {
        let routes = meters.gauge(Meter::new(
            "bifrust_dist_routes",
            "Routes stored. In a cluster, add up all nodes.",
        ));
        let routes_of = Subtotals::default();
        let removals = Arc::new(crate::store::tombstones(node.store().clone()));
        let noted = removals.clone();
        let latest = Arc::new(AtomicU64::new(0));
        let stamps = Stamps {
            clock: node.clock().clone(),
            latest: latest.clone(),
        };
        let is_replicated = node.is_replicated();
        let leading = Arc::new(Leading::new(node.clock().clone(), config.give_up_after));
        let leader = leading.clone();
        let make = move || {
            if is_replicated {
                Routes::replicated()
            } else {
                Routes::default()
            }
        };
        // On a node of its own all rows are counted before `host` returns, so the first stamp is
        // later than those of all rows.
        let range = node.host(make, move |range, effects| {
            let mut changes: Vec<(u64, Vec<Bytes>)> = Vec::new();
            for effect in effects {
                match effect {
                    Effect::Changed(position, change) => match changes.last_mut() {
                        Some((last, of_entry)) if *last == position => of_entry.push(change),
                        _ => changes.push((position, vec![change])),
                    },
                    Effect::Leads(keys, roster, recent) => {
                        leader.begin(range, keys, roster, recent);
                    }
                    Effect::Roster(command) => leader.handle_roster(range, command),
                    Effect::Routes(change) => routes.add(routes_of.add(range, change)),
                    Effect::LiveOn(node) => leader.handle_routes_of(range, node),
                    Effect::Resigned => {
                        routes.add(routes_of.remove(range));
                        leader.resign(range);
                    }
                    Effect::Removed(removal) => noted.add(&removal),
                    // In a cluster, a stored stamp that is far ahead is from a wrong clock.
                    Effect::Latest(_) if is_replicated => {}
                    Effect::Latest(stamp) => {
                        latest.fetch_max(stamp.0, Ordering::Relaxed);
                    }
                }
            }
            for (position, changes) in changes {
                leader.handle_changes(range, position, changes);
            }
        })?;
        let leader = leading.clone();
        range.answer_calls(Arc::new(move |range, _: &_, from, question, done| {
            match Question::decode(question) {
                Ok(Question::AreAllInformed) => {
                    leader.wait(range, Box::new(move |()| done(Bytes::new())));
                }
                Ok(Question::WhichRange) => done(leader.range(range, from)),
                Ok(Question::Lease(renewal)) => done(leader.renew(range, this, from, renewal)),
                Err(error) => {
                    tracing::error!(node = %from.id, %error, "could not decode another node's question about subscription routes");
                    done(Bytes::new());
                }
            }
        }));
        let dist = Self::over(
            Box::new(range),
            this,
            stamps,
            removals,
            leading,
            config,
            meters,
        );
        let earlier_starts = Sweep {
            dist: dist.clone(),
            node: this.id,
            before: this.incarnation,
            keys: Bounds::default(),
        };
        earlier_starts.start();
        Ok(dist)
    }

    fn over(
        range: Box<dyn RouteRange>,
        this: NodeRef,
        stamps: Stamps,
        removals: Arc<Tombstones>,
        leading: Arc<Leading>,
        config: &Config,
        meters: &dyn Meters,
    ) -> Self {
        let holding = Holding::new(
            stamps.clock.clone(),
            range.is_replicated(),
            config.keep_unused_leases,
        );
        Self(Arc::new(Inner {
            range,
            indexes: Indexes::new(config.index_bytes_max, meters),
            recent: config.hash_seed.map_or_else(Recent::new, Recent::with_seed),
            cache: Cache::new(config, meters),
            pages: Pages::new(config.page_rows_max, meters),
            large: LargeMatches::new(config.cache_bytes_max.get()),
            this,
            stamps,
            removals,
            loads: Loads::default(),
            online_members: Arc::default(),
            seed: AtomicU64::new(0),
            groups_left_out: meters.counter(Meter::new(
                "bifrust_dist_groups_left_out",
                "Groups beyond MaxGroupFanout that got no copy of a will or a $SYS message.",
            )),
            dropped: meters.counter(
                Meter::new(
                    "bifrust_messages_dropped",
                    "Messages that did not reach a receiver.",
                )
                .label("reason", "group_fanout"),
            ),
            left_out_observer: OnceLock::new(),
            queue_observer: OnceLock::new(),
            deliverers: OnceLock::new(),
            others: OnceLock::new(),
            leading,
            holding,
            is_given_up: AtomicBool::new(false),
        }))
    }

    /// Sets how nodes that share their routes with this one are reached. Call this once, before any route changes.
    pub fn share(&self, others: Arc<dyn OtherNodes>) {
        self.0.loads.share(self.0.this);
        self.0.online_members.share(others.clone());
        self.0.leading.share(others.clone());
        let _ = self.0.others.set(others);
    }

    /// Sets the function that is told how many groups beyond `MaxGroupFanout` do not get a message which no connection
    /// has published, such as a will. Further calls have no effect.
    pub fn observe_groups_left_out(
        &self,
        observer: impl Fn(&Publication, u64) + Send + Sync + 'static,
    ) {
        let _ = self.0.left_out_observer.set(Box::new(observer)); // as said above
    }

    /// Handles what another node tells about the members of groups that it serves.
    pub fn handle_online_members(&self, from: NodeRef, members: Bytes) {
        self.0.online_members.told(from, members, &self.0.loads);
    }

    /// Passes all persistent members of groups that this node serves to `tell`, for a node that may have missed news
    /// of them.
    pub fn tell_online_members(&self, tell: impl FnMut(Bytes)) {
        self.0.online_members.tell_again(tell);
    }

    /// Stops preferring members of groups on nodes that are lost. Call this again when a node is back: its live members
    /// are preferred again, and it has to tell its persistent ones.
    pub fn forget_members(&self, is_lost: impl Fn(&NodeRef) -> bool) {
        self.0.loads.forget(&is_lost);
        self.0.online_members.forget(is_lost);
    }

    /// Sets the deliverers for live and for persistent sessions. Call this once, before anything is
    /// published.
    pub fn bind(&self, live: Arc<dyn Deliverer>, persistent: Arc<dyn Deliverer>) {
        if self
            .0
            .deliverers
            .set(Deliverers { live, persistent })
            .is_err()
        {
            tracing::warn!(
                "programming error: the handler of routed messages was set twice; the second one is ignored"
            );
        }
    }

    /// The latest stamp in the rows that this node has opened. The node's clock has to be later before
    /// any subscription changes, or the change would count as older than the stored routes.
    pub fn latest_stamp(&self) -> Hlc {
        Hlc(self.0.stamps.latest.load(Ordering::Relaxed))
    }

    /// Adds a route or replaces its options. `done` runs after all affected matches are stale. A
    /// route to a persistent session is durable by then.
    pub fn add_route(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: Receiver,
        done: Then<Result<(), RouteError>>,
    ) {
        self.change(tenant, filter, receiver, true, done);
    }

    /// Removes a route. `done` runs after all affected matches are stale. Routes of other
    /// incarnations of the receiver stay. Removing a route that does not exist succeeds.
    pub fn remove_route(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: Receiver,
        done: Then<Result<(), RouteError>>,
    ) {
        self.change(tenant, filter, receiver, false, done);
    }

    fn change(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        receiver: Receiver,
        adds: bool,
        done: Then<Result<(), RouteError>>,
    ) {
        let ack = match &receiver {
            // Such a route is void once the node's process ends, so it need not survive a crash.
            Receiver::Live { .. } | Receiver::Member { .. } => Ack::Applied,
            Receiver::Inbox { .. } | Receiver::Queue { .. } => Ack::Durable,
        };
        let row = route_key::encode(tenant, filter, &ReceiverKey::of(&receiver));
        if row.len() > KEY_BYTES_MAX {
            // No route can have a key of this length, so there is nothing to remove.
            return done(if adds {
                Err(RouteError::TooLong)
            } else {
                Ok(())
            });
        }
        let now = self.0.stamps.next();
        self.forget(now);
        let stamp = match &receiver {
            Receiver::Inbox { as_of, .. } | Receiver::Queue { as_of, .. } => *as_of,
            Receiver::Live { .. } | Receiver::Member { .. } => now,
        };
        let (key, is_queue) = (row.clone(), matches!(receiver, Receiver::Queue { .. }));
        let command = match receiver {
            Receiver::Live { shard, .. } if shard >= SHARDS_MAX => {
                return done(Err(RouteError::NoSuchShard(shard)));
            }
            Receiver::Live { shard, .. } if adds => Command::SetShard { key, shard, stamp },
            Receiver::Live { shard, .. } => Command::ClearShard { key, shard, stamp },
            Receiver::Inbox { options, .. } | Receiver::Member { options, .. } if adds => {
                Command::PutInbox {
                    key,
                    options,
                    stamp,
                }
            }
            Receiver::Queue { route, .. } if adds => Command::PutInbox {
                key,
                options: route.to_options(),
                stamp,
            },
            Receiver::Inbox { .. } | Receiver::Member { .. } | Receiver::Queue { .. } => {
                Command::DropInbox { key, stamp }
            }
        };
        let inner = self.0.clone();
        let filter = filter.clone();
        let changed = row.clone();
        let done: Then<Result<Option<Bytes>, RouteError>> = Box::new(move |result| {
            if result.is_ok() && inner.range.is_replicated() && !planted(Fault::SubackUnannounced) {
                // The leader's notice changes what this node holds, too.
                return inner.await_notices(vec![changed], done);
            }
            if !matches!(result, Err(RouteError::Refused(_))) {
                // The index first: the cache may have a match that the index returned before.
                match &result {
                    Ok(row) => {
                        let change = Change::new(changed, row.clone());
                        inner.indexes.apply(tenant, change);
                    }
                    // Whether the row has changed is not known, so it has to be read.
                    Err(_) => inner.indexes.forget(tenant),
                }
                inner.cache.invalidate(tenant, &filter);
                if is_queue {
                    inner.note_queue(QueueNews::Group(tenant, &filter));
                }
            }
            done(result.map(|_| ()));
        });
        self.send_change(tenant, row, command, ack, done);
    }

    /// Deletes a batch of expired records of removed routes. Call this regularly in a cluster: only a range's leader
    /// knows of the records, and that node may never change a route itself.
    pub fn forget_old_removals(&self) {
        let clock = &self.0.stamps.clock;
        if clock.is_settled() {
            self.forget(Hlc::from_millis(clock.now_ms()));
        }
    }

    fn search_old_removals(&self, now: Hlc) {
        let Some(search) = self.0.removals.begin_search(now) else {
            return;
        };
        let (inner, dist) = (self.0.clone(), self.clone());
        let delete = move |key: &[u8], removals, done: Then<bool>| {
            let done = Box::new(move |reply: Result<_, _>| done(reply.is_ok()));
            (inner.range).change(OWN_LANE, key, Command::Forget(removals), Ack::Applied, done);
        };
        let job = search.into_job(delete, move || dist.search_old_removals(now));
        self.0.range.run(OWN_LANE, job);
    }

    /// Deletes remembered removals that are no longer needed at `now`. If the command for listed ones fails, they stay until
    /// the next start.
    fn forget(&self, now: Hlc) {
        self.search_old_removals(now);
        let removals = self.0.removals.take_due(now);
        let Some(key) = removals.first().map(|one| one.key.clone()) else {
            return;
        };
        let done = Box::new(|result: Result<_, ExecuteError>| {
            if let Err(error) = result {
                tracing::debug!(%error, "could not delete old records of removed routes");
            }
        });
        let command = Command::Forget(removals);
        (self.0.range).change(OWN_LANE, &key, command, Ack::Applied, done);
    }

    /// Matches a message's topic and passes the message to both deliverers, for publishers other
    /// than connection shards. `done` gets the worse of their answers. To keep messages in order,
    /// wait for `done` before the next call.
    pub fn publish(&self, publication: Arc<Publication>, done: Then<Result<(), PublishError>>) {
        let dist = self.clone();
        let tenant = publication.tenant.number;
        let topic = publication.message.topic.clone();
        let known = self.in_memory(&publication);
        let hand_over = move |matched: Result<Arc<Matched>, MatchError>| match matched {
            Ok(matched) => dist.send(&publication, &matched, done),
            Err(error) => done(Err(error.into())),
        };
        match known {
            Some(matched) => hand_over(Ok(matched)),
            None => self.match_topic(tenant, &topic, Box::new(hand_over)),
        }
    }

    /// Sends a message to the receivers of its topic, which were looked up before.
    pub fn send(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        done: Then<Result<(), PublishError>>,
    ) {
        let picks = self.picks(publication, matched);
        let of_groups = Taken::by(matched, &picks);
        let has_live = !matched.live.is_empty() || of_groups.live;
        let has_persistent = !matched.inboxes.is_empty() || of_groups.durable;
        let live = self.live();
        let is_full = || (self.durable().full_receiver(publication, matched, &picks)).is_some();
        if has_persistent && (!self.durable().admits() || is_full()) {
            return done(Err(PublishError::Refused));
        }
        match (has_live, has_persistent) {
            (false, false) => done(Ok(())),
            (false, true) => self.durable().deliver(publication, matched, &picks, done),
            (true, false) => live.deliver(publication, matched, &picks, done),
            (true, true) => {
                let mut both = share_done(done, 2);
                let mut next = || both.pop().unwrap_or_else(|| Box::new(|_| ()));
                self.durable().deliver(publication, matched, &picks, next());
                live.deliver(publication, matched, &picks, next());
            }
        }
    }

    /// The deliverer for persistent sessions. Connection shards deliver to live sessions
    /// themselves.
    pub fn durable(&self) -> &dyn Deliverer {
        match self.0.deliverers.get() {
            Some(deliverers) => &*deliverers.persistent,
            None => &Unbound,
        }
    }
}

/// Creates the stamps of this node's commands. Each is later than the one before. On a node without a cluster it is also
/// later than all stamps in the rows, even if the wall clock is set back.
struct Stamps {
    clock: Clock,
    latest: Arc<AtomicU64>,
}

impl Stamps {
    fn next(&self) -> Hlc {
        let now = self.clock.stamp().0;
        let after = |latest: u64| now.max(latest.saturating_add(1));
        let order = Ordering::Relaxed;
        let before = self
            .latest
            .try_update(order, order, |latest| Some(after(latest)));
        Hlc(after(before.unwrap_or_else(|latest| latest)))
    }
}

/// Takes the place of the deliverers until [`Dist::bind`], and refuses all messages.
struct Unbound;

impl Deliverer for Unbound {
    fn deliver(
        &self,
        _publication: &Arc<Publication>,
        _matched: &Arc<Matched>,
        _picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        tracing::error!("refused a message, because this node cannot deliver any yet");
        done(Err(PublishError::Refused));
    }

    fn admits(&self) -> bool {
        false
    }
}
