//! A node whose routes are in the ranges of other nodes. The test decides when reads are answered, and counts them.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_kv::testing::{SetClocks, within};
use bifrust_kv::{Coprocessor as _, InRange, RangeId, Wire as _};
use bifrust_lease::{Roster, RosterCommand};
use bifrust_storage::WriteBatch;

use super::*;
use crate::leases::encode_change;
use crate::schema::inbox_route::InboxRoute;
use crate::schema::reply::Reply;
use crate::store::ROUTES;

/// The leaders of all ranges.
pub(super) struct Leaders {
    store: Store,
    leading: Leading,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    ranges: Vec<Bounds>,
    position: u64,
    /// Ranges without a majority: they answer nothing.
    pub(super) lost: BTreeSet<usize>,
    /// Ranges whose leases and notices do not reach the node, although reads do.
    pub(super) unleased: BTreeSet<usize>,
    /// Answers and jobs on their way.
    coming: VecDeque<Box<dyn FnOnce() + Send>>,
    notices: Vec<Bytes>,
    pub(super) notices_sent: usize,
    pub(super) reads: usize,
    pub(super) largest_answer: usize,
}

impl State {
    fn range_of(&self, key: &[u8]) -> (usize, Bounds) {
        let at = self.ranges.iter().position(|it| it.contains(key)).unwrap();
        (at, self.ranges[at].clone())
    }
}

impl RouteRange for Arc<Leaders> {
    fn change(
        &self,
        _: TenantNumber,
        _: &[u8],
        _: Command,
        _: Ack,
        done: Then<Result<Reply, ExecuteError>>,
    ) {
        done(Err(ExecuteError::Busy));
    }

    fn ask(&self, key: &[u8], query: Query, done: Then<Result<Answer, QueryError>>) {
        self.ask_range(
            key,
            query,
            Box::new(|it| done(it.map(|(answer, _)| answer))),
        );
    }

    /// Reads at once, so that the answer is as old as it can be.
    fn ask_range(&self, key: &[u8], query: Query, done: Then<Result<InRange<Answer>, QueryError>>) {
        let mut state = self.state.lock();
        state.reads += 1;
        let (at, keys) = state.range_of(key);
        if !state.lost.contains(&at) {
            let answer = Routes::query(&within(self.store.read(), &keys), query).unwrap();
            state.largest_answer = state.largest_answer.max(answer.encode().len());
            (state.coming).push_back(Box::new(|| done(Ok((answer, keys.end)))));
        }
    }

    fn run(&self, _: TenantNumber, job: Then<Result<(), QueryError>>) {
        self.state.lock().coming.push_back(Box::new(|| job(Ok(()))));
    }

    fn is_replicated(&self) -> bool {
        true
    }

    fn ask_leader(
        &self,
        key: &[u8],
        question: Question,
        done: Then<Result<InRange<Bytes>, QueryError>>,
    ) {
        let state = self.state.lock();
        let (at, keys) = state.range_of(key);
        if state.lost.contains(&at) || state.unleased.contains(&at) {
            return;
        }
        drop(state);
        let answer = match question {
            Question::Lease(renewal) => self.leading.renew(id(at), this(9), this(1), renewal),
            _ => self.leading.range(id(at), this(1)),
        };
        done(Ok((answer, keys.end)));
    }
}

impl OtherNodes for Leaders {
    fn send(&self, to: NodeRef, message: Bytes) {
        match crate::leases::Told::decode(message.clone()).unwrap() {
            crate::leases::Told::Acknowledged(range, position) => {
                self.leading.handle_acknowledged(range, this(1), position);
            }
            crate::leases::Told::Notice(range, _) => {
                assert_eq!(to, this(1));
                let mut state = self.state.lock();
                state.notices_sent += 1;
                if !state.unleased.iter().any(|at| id(*at) == range) {
                    state.notices.push(message);
                }
            }
        }
    }

    fn tell_all(&self, _: Bytes) {}

    fn is_up(&self, _: &NodeRef) -> bool {
        true
    }
}

fn id(at: usize) -> RangeId {
    RangeId(at as u64 + 1)
}

/// The counters and gauges by name, with the value of their label.
#[derive(Default)]
struct Numbers(Mutex<BTreeMap<String, Box<dyn Fn() -> u64 + Send>>>);

impl Meters for Numbers {
    fn counter(&self, meter: Meter) -> Counter {
        let label = meter.labels.iter().map(|(_, value)| format!(" {value}"));
        let name = meter.name.to_owned() + &label.collect::<String>();
        let counter = Counter::default();
        let read = counter.clone();
        self.0.lock().insert(name, Box::new(move || read.value()));
        counter
    }

    fn gauge(&self, meter: Meter) -> Gauge {
        let gauge = Gauge::default();
        let read = gauge.clone();
        let read = Box::new(move || read.value().try_into().unwrap());
        self.0.lock().insert(meter.name.to_owned(), read);
        gauge
    }

    fn histogram(&self, _: Meter) -> Histogram {
        Histogram::default()
    }
}

/// Gets the match of a topic.
pub(super) type Asked = Arc<Mutex<Option<Arc<Matched>>>>;

pub(super) struct Cluster {
    pub(super) dist: Dist,
    pub(super) connections: usize,
    leaders: Arc<Leaders>,
    clocks: SetClocks,
    numbers: Numbers,
}

impl Cluster {
    /// A node with one connection, which has a lease on the only range.
    pub(super) fn new(config: &Config) -> Self {
        let clocks = SetClocks::at(0);
        clocks.pass(10_000);
        let clock = Clock::over(clocks.clone());
        let leading = || Leading::new(clock.clone(), config.give_up_after);
        let leaders = Arc::new(Leaders {
            store: Store::memory(&keyspaces()),
            leading: leading(),
            state: Mutex::default(),
        });
        leaders.leading.share(leaders.clone());
        leaders.state.lock().ranges.push(Bounds::default());
        let (range, own, numbers) = (Box::new(leaders.clone()), leading(), Numbers::default());
        let latest = Arc::default();
        let stamps = Stamps { clock, latest };
        let removals = Arc::new(crate::store::tombstones(leaders.store.clone()));
        let own = Arc::new(own);
        let dist = Dist::over(range, this(1), stamps, removals, own, config, &numbers);
        dist.share(leaders.clone());
        let cluster = Self {
            dist,
            connections: 1,
            leaders,
            clocks,
            numbers,
        };
        cluster.elect(0);
        cluster.pass(500);
        cluster
    }

    pub(super) fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.leaders.state.lock()
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        self.numbers.0.lock()[name]()
    }

    fn elect(&self, at: usize) {
        let mut roster = Roster::default();
        roster.apply(RosterCommand::Enter(this(1)));
        let state = self.state();
        let (keys, recent) = (
            state.ranges[at].clone(),
            bifrust_lease::Recent::new(state.position),
        );
        drop(state);
        self.leaders.leading.begin(id(at), keys, roster, recent);
    }

    /// The leader of the first range has not reached the node for too long.
    pub(super) fn give_up(&self) {
        (self.leaders.leading).handle_roster(id(0), RosterCommand::Remove(this(1)));
    }

    /// Splits a range at a tenant's first key, or at a filter. Returns the index of the new range.
    pub(super) fn split(&self, tenant: TenantNumber, at: Option<&str>) -> usize {
        let key = at.map_or_else(
            || tenant.key().to_vec(),
            |at| crate::split_key(tenant, &filter(at)),
        );
        let mut state = self.state();
        let (old, new) = (state.range_of(&key).0, state.ranges.len());
        let start = Bytes::from(key);
        let end = state.ranges[old].end.replace(start.clone());
        state.ranges.push(Bounds { start, end });
        drop(state);
        self.elect(old);
        self.elect(new);
        new
    }

    /// Stores routes of [`TENANT`], each a filter and a client. Sends no notice.
    pub(super) fn store(&self, routes: impl Iterator<Item = (String, String)>) -> Vec<Bytes> {
        let (mut batch, mut keys) = (WriteBatch::new(), Vec::new());
        for (text, client) in routes {
            let receiver = ReceiverKey::of(&inbox(&client, 1));
            keys.push(route_key::encode(TENANT, &filter(&text), &receiver));
            batch.put(ROUTES, keys.last().unwrap().clone(), row());
        }
        self.leaders.store.write_unsynced(batch).unwrap();
        keys
    }

    /// Adds a route, and returns the milliseconds until its SUBACK. Answers no read meanwhile.
    pub(super) fn subscribe(&self, text: &str, client: &str) -> u64 {
        let key = (self.store([(text.to_owned(), client.to_owned())].into_iter())).remove(0);
        let mut state = self.state();
        state.position += 1;
        let (range, position) = (id(state.range_of(&key).0), state.position);
        drop(state);
        let leading = &self.leaders.leading;
        leading.handle_changes(range, position, vec![encode_change(key, Some(row()))]);
        let (tell, told) = std::sync::mpsc::channel();
        leading.wait(range, Box::new(move |()| tell.send(()).unwrap()));
        self.bring_notices();
        let mut waited_ms = 0;
        while told.try_recv().is_err() {
            self.pass(100);
            waited_ms += 100;
        }
        waited_ms
    }

    fn bring_notices(&self) {
        while let Some(notice) = { self.state().notices.pop() } {
            self.dist.handle_message(this(9), notice);
        }
    }

    /// Lets time pass. Answers no read meanwhile.
    pub(super) fn pass(&self, ms: u64) {
        for _ in 0..ms / 100 {
            self.clocks.pass(100);
            let now_ms = self.dist.0.stamps.clock.boot_ms();
            self.dist.tidy(now_ms, self.connections);
            self.dist.renew_leases();
            self.leaders.leading.tick();
            self.bring_notices();
        }
    }

    /// Answers all reads, also those that follow. Returns the number of round trips.
    pub(super) fn answer(&self) -> usize {
        let rounds = std::iter::repeat_with(|| std::mem::take(&mut self.state().coming));
        let rounds = rounds.take_while(|coming| !coming.is_empty());
        let answer =
            |coming: VecDeque<Box<dyn FnOnce() + Send>>| coming.into_iter().for_each(|it| it());
        rounds.map(answer).count()
    }

    /// Looks up a topic as a connection does.
    pub(super) fn ask(&self, text: &str, qos: Qos) -> Asked {
        let asked = Arc::new(Mutex::new(self.dist.matched(TENANT, text, qos)));
        if asked.lock().is_none() {
            let answer = asked.clone();
            let done = move |matched: Result<_, _>| *answer.lock() = matched.ok();
            self.dist.match_topic(TENANT, &topic(text), Box::new(done));
        }
        asked
    }

    /// The number of sessions that a message of QoS 1 reaches.
    pub(super) fn publish(&self, text: &str) -> usize {
        let asked = self.ask(text, Qos::AtLeastOnce);
        self.answer();
        sessions(&asked).expect("a match")
    }

    /// The reads that `action` causes.
    pub(super) fn reads_of(&self, action: impl FnOnce()) -> usize {
        let before = self.state().reads;
        action();
        self.answer();
        self.state().reads - before
    }
}

pub(super) fn sessions(asked: &Asked) -> Option<usize> {
    asked.lock().as_ref().map(|matched| matched.inboxes.len())
}

fn row() -> Bytes {
    let (options, stamp) = (SubscriptionOptions::default(), Hlc(1));
    InboxRoute { options, stamp }.encode()
}
