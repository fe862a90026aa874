mod broadcasts;
mod delivery;
mod ends;
mod groups;
mod large_lists;
mod long_queues;
mod sessions;
mod stored;
mod subscriptions;
mod takeovers;
mod wills;

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use arc_swap::ArcSwap;
use bifrust_dist::{InboxTarget, Matched, Publication, PublishError, RouteError, RoutingKey};
use bifrust_kv::Config;
use bifrust_kv::testing::{SetClocks, wait};
use bifrust_model::{
    ClientId, ClientInfo, Event, EventKind, Hlc, Incarnation, Message, NodeId, NodeRef, Protocol,
    Qos, Settings, Subscription, SubscriptionOptions, Tenant, TenantName, TenantNumber, Topic,
    TopicFilter,
};
use bifrust_plugin_api::{EventSet, EventSink, NoMeters};
use bifrust_session_dict::ConnectionRef;
use parking_lot::{Mutex, MutexGuard};

use super::*;
use crate::server::{AsOf, RouteEnd};
use crate::{
    Cause, Delivery, Detach, Fetched, Open, Opened, PageLimit, Push, SessionRef, Settle,
    Subscribed, Will,
};

const ALL: PageLimit = PageLimit {
    messages: 100,
    bytes: usize::MAX,
};

/// Keeps routes in a set. Tests can make changes fail, or let the process die during a change.
#[derive(Default)]
struct FakeRoutes {
    stand: Mutex<HashSet<(String, u64, String)>>,
    refuses: Mutex<Option<RouteError>>,
    /// The stamps of all calls that add a route.
    added_as_of: Mutex<Vec<Hlc>>,
    /// Number of changes until the process dies, and whether the last of them is still made.
    dies_after: Mutex<Option<(usize, bool)>>,
    changed: Mutex<Option<Sender<usize>>>,
    /// Client, group and payload of messages passed on to other members.
    passed: Mutex<Vec<(String, String, String)>>,
}

impl FakeRoutes {
    fn stand(&self) -> MutexGuard<'_, HashSet<(String, u64, String)>> {
        self.stand.lock()
    }

    /// Makes a change, unless the process is dead. Returns whether the process is still alive to
    /// get the result.
    fn change(&self, make: impl FnOnce(&mut HashSet<(String, u64, String)>)) -> bool {
        let lives = match &mut *self.dies_after.lock() {
            None => true,
            Some((0, _)) => return false,
            Some((left, makes_last)) => {
                *left -= 1;
                if *left == 0 && !*makes_last {
                    return false;
                }
                *left > 0
            }
        };
        let count = {
            let mut stand = self.stand();
            make(&mut stand);
            stand.len()
        };
        self.tell(count);
        lives
    }

    fn tell(&self, count: usize) {
        if let Some(changed) = &*self.changed.lock() {
            let _ = changed.send(count); // The test no longer listens.
        }
    }

    /// From now on, sends the number of routes after each change.
    fn listen(&self) -> Receiver<usize> {
        let (tell, told) = mpsc::channel();
        *self.changed.lock() = Some(tell);
        told
    }
}

impl Routes for FakeRoutes {
    fn set_queue(
        &self,
        _: &crate::PartitionKey,
        _: Option<bifrust_dist::QueueRoute>,
        _: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        done(Ok(()));
    }

    fn observe_queues(&self, _: bifrust_dist::QueueObserver) {}

    fn find(&self, end: &RouteEnd, subscription: &Subscription, done: Then<bool>) {
        let (client, filter) = (end.client.to_string(), subscription.filter.to_string());
        let is_there = self.stand().contains(&(client, end.incarnation, filter));
        done(is_there);
    }

    fn add(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        self.added_as_of.lock().push(as_of);
        if let Some(error) = *self.refuses.lock() {
            return done(Err(error));
        }
        let route = (
            end.client.to_string(),
            end.incarnation,
            subscription.filter.to_string(),
        );
        if self.change(|stand| {
            stand.insert(route);
        }) {
            done(Ok(()));
        }
    }

    fn join(
        &self,
        end: &RouteEnd,
        subscription: &Subscription,
        as_of: Hlc,
        members_max: usize,
        done: Then<Result<(), RouteError>>,
    ) {
        match members_max {
            0 => done(Err(RouteError::GroupFull)),
            _ => self.add(end, subscription, as_of, done),
        }
    }

    fn remove(
        &self,
        end: &RouteEnd,
        filter: &TopicFilter,
        _: Hlc,
        done: Then<Result<(), RouteError>>,
    ) {
        if let Some(error) = *self.refuses.lock() {
            return done(Err(error));
        }
        let route = (end.client.to_string(), end.incarnation, filter.to_string());
        if self.change(|stand| {
            stand.remove(&route);
        }) {
            done(Ok(()));
        }
    }

    fn pass_on(
        &self,
        from: bifrust_dist::MemberId,
        publication: Arc<Publication>,
        group: TopicFilter,
        done: Then<Result<bool, InboxError>>,
    ) {
        if self.refuses.lock().is_some() {
            return done(Err(InboxError::Refused));
        }
        let text = String::from_utf8_lossy(&publication.message.payload).into_owned();
        let bifrust_dist::MemberId::Inbox { client, .. } = from else {
            panic!("no message of these tests reaches a queue");
        };
        let passed = (client.to_string(), group.to_string(), text);
        let count = {
            let mut all = self.passed.lock();
            all.push(passed);
            all.len()
        };
        self.tell(count);
        done(Ok(true));
    }

    fn members(
        &self,
        _: &crate::PartitionKey,
        done: Then<Result<Vec<bifrust_dist::MemberId>, bifrust_dist::MatchError>>,
    ) {
        done(Ok(Vec::new()));
    }

    fn has_queue(&self, _: &crate::PartitionKey, _: bifrust_dist::QueueRoute) -> bool {
        false
    }
}

/// Sends events to the test.
struct Told(Mutex<Sender<Event>>);

impl EventSink for Told {
    fn interests(&self) -> EventSet {
        EventSet::ALL
    }

    fn accept(&self, event: &Event) {
        let _ = self.0.lock().send(event.clone()); // The test no longer listens.
    }
}

struct OneTenant(Arc<Tenant>);

impl Tenants for OneTenant {
    fn tenant(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        (number == self.0.number).then(|| self.0.clone())
    }
}

/// Sends pushes and wills to the test.
struct Ends {
    pushes: Mutex<Sender<Push>>,
    wills: Mutex<Sender<(Will, RoutingKey, Then<bool>)>>,
    claims: Mutex<Sender<crate::WillClaim>>,
}

impl Owner for Ends {
    fn lend(&self, _: Vec<crate::LoanPush>) {
        panic!("these tests declare no group");
    }

    fn tell_members(&self, _: crate::GroupNews) {}

    fn push(&self, to: ConnectionRef, epoch: u64, deliveries: Vec<Delivery>) {
        let push = Push {
            to,
            epoch,
            deliveries,
        };
        self.pushes.lock().send(push).unwrap();
    }
}

impl WillSender for Ends {
    fn send(
        &self,
        _tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: crate::WillClaim,
        done: Then<bool>,
    ) {
        self.claims.lock().send(claim).unwrap();
        self.wills.lock().send((will, key, done)).unwrap();
    }
}

/// The service on a node, with a store that survives restarts of the node.
struct Bed {
    store: bifrust_storage::Store,
    node: Node,
    inbox: Inbox,
    routes: Arc<FakeRoutes>,
    tenant: Arc<Tenant>,
    incarnation: u64,
    pushes: Receiver<Push>,
    events: Receiver<Event>,
    wills: Receiver<(Will, RoutingKey, Then<bool>)>,
    claims: Receiver<crate::WillClaim>,
}

impl Bed {
    fn new() -> Self {
        Self::with(Settings::default())
    }

    fn with(settings: Settings) -> Self {
        Self::with_clock(settings, Clock::new())
    }

    /// A node whose time passes only when the test says so.
    fn with_set_clocks() -> (Self, SetClocks) {
        let clocks = SetClocks::at(Clock::new().wall_ms());
        let clock = Clock::over(clocks.clone());
        (Self::with_clock(Settings::default(), clock), clocks)
    }

    fn with_clock(settings: Settings, clock: Clock) -> Self {
        let keyspaces = [bifrust_kv::keyspaces(), crate::keyspaces()].concat();
        let store = bifrust_storage::Store::memory(&keyspaces);
        let tenant = Arc::new(Tenant {
            number: TenantNumber(3),
            name: TenantName::new("acme").unwrap(),
            settings: ArcSwap::from_pointee(settings),
        });
        Self::over(store, tenant, Arc::default(), 1, clock)
    }

    fn over(
        store: bifrust_storage::Store,
        tenant: Arc<Tenant>,
        routes: Arc<FakeRoutes>,
        incarnation: u64,
        clock: Clock,
    ) -> Self {
        let node = Node::open(store.clone(), Config::default(), clock.clone()).unwrap();
        let (tell, events) = mpsc::channel();
        let inbox = Inbox::open_with(
            &node,
            routes.clone(),
            Arc::new(OneTenant(tenant.clone())),
            clock,
            Reporting {
                events: Events::new(vec![Box::new(Told(Mutex::new(tell)))]),
                metrics: Metrics::new(&NoMeters),
                usage: None,
            },
            crate::Config::default(),
        )
        .unwrap();
        let (push, pushes) = mpsc::channel();
        let (will, wills) = mpsc::channel();
        let (claim, claims) = mpsc::channel();
        let ends = Arc::new(Ends {
            pushes: Mutex::new(push),
            wills: Mutex::new(will),
            claims: Mutex::new(claim),
        });
        inbox.bind(ends.clone(), ends);
        inbox.start();
        Self {
            store,
            node,
            inbox,
            routes,
            tenant,
            incarnation,
            pushes,
            wills,
            claims,
            events,
        }
    }

    /// Ends the process without a shutdown, and starts it again.
    fn restart(self) -> Self {
        self.inbox.stop();
        self.node.stop();
        // As after a start of a node, later stamps follow the stored ones.
        let clock = self.node.clock().clone();
        let incarnation = self.incarnation + 1;
        Self::over(self.store, self.tenant, self.routes, incarnation, clock)
    }

    fn begin_inbound(&self, publisher: &SessionRef, packet_id: u16) -> crate::InboundId {
        let (inbox, message) = (&self.inbox, message("m", 2));
        wait(|done| inbox.begin_inbound(publisher, packet_id, &message, false, done)).unwrap()
    }

    fn open(&self, client: &str) -> Open {
        let client = ClientInfo::new(
            self.tenant.name.clone(),
            None,
            ClientId::new(client).unwrap(),
            None,
            Protocol::V5,
        );
        let node = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(self.incarnation),
        };
        Open {
            tenant: self.tenant.clone(),
            client: Arc::new(client),
            owner: ConnectionRef {
                node,
                shard: 0,
                slot: 1,
                generation: 2,
            },
            clean_start: false,
            expiry_seconds: 1000,
            window: 10,
            will: None,
            certificates: Vec::new(),
            begins_untold: false,
        }
    }

    fn attach(&self, open: Open) -> (SessionRef, Opened) {
        let client = open.client.client.clone();
        let opened = wait(|done| self.inbox.attach(open, done)).unwrap();
        let session = SessionRef {
            tenant: self.tenant.clone(),
            client,
            epoch: opened.epoch,
        };
        (session, opened)
    }

    fn detach(&self, session: &SessionRef, cause: Cause, expiry_seconds: Option<u32>) {
        let how = Detach {
            cause,
            expiry_seconds,
            sent_before: 0,
            routed: Vec::new(),
            report: crate::EndReason::Disconnect.into(),
        };
        wait(|done| self.inbox.detach(session, how, done)).unwrap();
    }

    fn subscribe(&self, session: &SessionRef, filter: &str) -> Vec<Subscribed> {
        wait(|done| self.begin_subscribe(session, &[filter], done)).unwrap()
    }

    fn begin_subscribe(
        &self,
        session: &SessionRef,
        names: &[&str],
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        let subscriptions = filters(names).into_iter().map(|filter| Subscription {
            filter,
            options: options(1),
        });
        let subscriptions = subscriptions.collect();
        self.inbox.subscribe(session, subscriptions, 10, done);
    }

    fn publish(&self, message: Message, targets: Vec<InboxTarget>) {
        self.publish_keyed(message, targets, None).unwrap();
    }

    fn publish_keyed(
        &self,
        message: Message,
        targets: Vec<InboxTarget>,
        key: Option<RoutingKey>,
    ) -> Result<(), PublishError> {
        let publication = Arc::new(Publication {
            tenant: self.tenant.clone(),
            message,
            key,
            chain: None,
        });
        let matched = Arc::new(Matched::new(smallvec::SmallVec::new(), targets));
        wait(|done| {
            self.inbox
                .deliverer()
                .deliver(&publication, &matched, &[], done)
        })
    }

    fn fetch(&self, session: &SessionRef, from: u64, limit: PageLimit) -> Fetched {
        wait(|done| self.inbox.fetch(session, from, limit, done)).unwrap()
    }
}

fn filters(names: &[&str]) -> Vec<TopicFilter> {
    let names = names.iter();
    names
        .map(|name| TopicFilter::new((*name).to_owned().into()).unwrap())
        .collect()
}

fn options(level: u8) -> SubscriptionOptions {
    SubscriptionOptions {
        qos: Qos::from_level(level).unwrap(),
        ..SubscriptionOptions::default()
    }
}

fn target(client: &str, incarnation: u64, subscriptions: &[SubscriptionOptions]) -> InboxTarget {
    InboxTarget {
        client: ClientId::new(client).unwrap(),
        incarnation,
        subscriptions: subscriptions.into(),
    }
}

fn message(text: &str, level: u8) -> Message {
    Message {
        topic: Topic::new("t".into()).unwrap(),
        payload: text.to_owned().into(),
        qos: Qos::from_level(level).unwrap(),
        retain: false,
        stamp: Hlc::from_millis(1),
        expiry_seconds: None,
        properties: bytes::Bytes::new(),
        publisher: ClientId::new("p").unwrap(),
    }
}

fn texts(deliveries: &[Delivery]) -> Vec<&str> {
    let payloads = deliveries.iter().map(|delivery| &delivery.message.payload);
    payloads
        .map(|payload| std::str::from_utf8(payload).unwrap())
        .collect()
}

fn will(open: &Open, delay_seconds: u32) -> Option<Will> {
    Some(Will {
        message: message("will", 1),
        delay_seconds,
        client: open.client.clone(),
        is_permitted: false,
        certificates: Vec::new(),
    })
}
