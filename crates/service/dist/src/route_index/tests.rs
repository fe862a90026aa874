use std::collections::VecDeque;

use bifrust_kv::testing::Bed;
use bifrust_model::{
    ClientId, Hlc, Incarnation, NodeId, NodeRef, SubscriptionOptions, TopicFilter,
};
use proptest::prelude::*;

use super::change_log::CHANGES_MAX;
use super::*;
use crate::LiveMember;
use crate::schema::command::Command;
use crate::schema::inbox_route::InboxRoute;
use crate::schema::live_route::LiveRoute;
use crate::schema::reply::Reply;
use crate::schema::route_key::ReceiverKey;
use crate::store::{Answer, Page, PageQuery, Query, Routes, Targets, targets};

const TENANT: TenantNumber = TenantNumber(7);

fn node(incarnation: u64) -> NodeRef {
    NodeRef {
        id: NodeId(1),
        incarnation: Incarnation(incarnation),
    }
}

fn key(filter: &str, receiver: &ReceiverKey) -> Bytes {
    let filter = TopicFilter::new(filter.to_owned().into()).unwrap();
    route_key::encode(TENANT, &filter, receiver)
}

/// The routes in the rows, and an index that follows them.
struct Followed {
    bed: Bed<Routes>,
    index: RouteIndex,
    /// Changes on their way to the index: of live sessions, and of persistent ones, which wait for a
    /// sync.
    coming: [VecDeque<Change>; 2],
    /// The reads of the loader, and of searches.
    reading: [Option<Reading>; 2],
    /// Whether the page of a search has arrived.
    has_searched_rows: bool,
    lease: Arc<Lease>,
    stamp: u64,
}

struct Reading {
    ticket: Ticket,
    start: Vec<u8>,
    /// `None` until the rows are read.
    page: Option<Page>,
}

#[derive(Clone, Debug)]
enum Step {
    /// Adds a route, or replaces it.
    Add(String, u8),
    /// Removes a route.
    Remove(String, u8),
    /// Brings the oldest change on its way.
    Arrive(bool),
    /// Does the next step of loading a page.
    Load(usize),
    /// Does the next step of reading a page that the search for a topic misses.
    Miss(String, usize),
    Evict(usize),
}

impl Followed {
    fn new() -> Self {
        Self {
            bed: Bed::new(Routes::default()),
            index: RouteIndex::new(TENANT),
            coming: Default::default(),
            reading: [None, None],
            has_searched_rows: false,
            lease: Arc::new(Lease::forever()),
            stamp: 0,
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Add(filter, who) => self.change(&filter, who, true),
            Step::Remove(filter, who) => self.change(&filter, who, false),
            Step::Arrive(is_persistent) => {
                if let Some(change) = self.coming[usize::from(is_persistent)].pop_front() {
                    self.index.apply(change).unwrap();
                }
            }
            Step::Load(rows_max) => self.load(rows_max),
            Step::Miss(topic, rows_max) => {
                let mut progress = Progress::new(false);
                let stop = self
                    .index
                    .search(&topic, &mut progress, 0, &Steps::default());
                self.read(Keeping::Alone, stop.err().map(|_| progress.from), rows_max);
            }
            Step::Evict(bytes) => drop(self.index.evict(bytes)),
        }
    }

    fn load(&mut self, rows_max: usize) {
        let hole = self.index.first_hole().map(<[u8]>::to_vec);
        self.read(Keeping::Loaded, hole, rows_max);
    }

    fn read(&mut self, keeping: Keeping, start: Option<Vec<u8>>, rows_max: usize) {
        let at = usize::from(keeping == Keeping::Alone);
        self.reading[at] = match self.reading[at].take() {
            None => start.map(|start| Reading {
                ticket: self.index.begin_read(),
                start,
                page: None,
            }),
            Some(reading @ Reading { page: None, .. }) => Some(Reading {
                page: Some(self.page(&reading.start, rows_max)),
                ..reading
            }),
            Some(Reading {
                ticket,
                start,
                page: Some(page),
            }) => {
                let leased = LeasedPage {
                    start: &start,
                    rows: &page.rows,
                    lease: self.lease.clone(),
                    keeping,
                };
                (self.index.finish_read(ticket, &leased, &mut span_of(&page))).unwrap();
                self.has_searched_rows |= keeping == Keeping::Alone;
                None
            }
        };
    }

    fn page(&self, start: &[u8], rows_max: usize) -> Page {
        let query = PageQuery {
            tenant: TENANT,
            from: [&TENANT.key(), start].concat().into(),
            rows_max,
            bytes_max: 1000,
        };
        match self.bed.query(Query::Page(query)) {
            Answer::Page(page) => page,
            _ => panic!("another question was answered"),
        }
    }

    fn change(&mut self, filter: &str, who: u8, adds: bool) {
        self.stamp += 1;
        let stamp = Hlc(self.stamp);
        let is_shared = filter.starts_with("$share") || filter.starts_with("$oshare");
        let receiver = match who % 3 {
            0 if is_shared => ReceiverKey::Member(LiveMember {
                node: node(1),
                shard: 0,
                slot: who.into(),
                generation: 1,
            }),
            0 => ReceiverKey::Live(node(who.into())),
            _ => ReceiverKey::Inbox {
                // Long names, so that a few routes fill a block.
                client: ClientId::new(&format!("{who:0100}")).unwrap(),
                incarnation: 1,
            },
        };
        let key = key(filter, &receiver);
        let shard = (self.stamp % 3) as u16;
        let options = SubscriptionOptions {
            no_local: self.stamp.is_multiple_of(2),
            ..SubscriptionOptions::default()
        };
        let is_persistent = matches!(receiver, ReceiverKey::Inbox { .. });
        let change = Change::new(key.clone(), None);
        let command = match (receiver, adds) {
            (ReceiverKey::Live(_), true) => Command::SetShard { key, shard, stamp },
            (ReceiverKey::Live(_), false) => Command::ClearShard { key, shard, stamp },
            (_, true) => Command::PutInbox {
                key,
                options,
                stamp,
            },
            (_, false) => Command::DropInbox { key, stamp },
        };
        let (Reply { row, .. }, _) = self.bed.apply(command);
        self.coming[usize::from(is_persistent)].push_back(Change { row, ..change });
    }

    fn finish(&mut self) {
        while self.reading[0].is_some() || self.index.first_hole().is_some() {
            self.load(3);
        }
        // The loader joins its pages, but leaves out the keys that a search has read first.
        assert!(self.has_searched_rows || self.index.spans.len() == 1);
        self.bring_changes();
    }

    fn bring_changes(&mut self) {
        for change in self.coming.iter_mut().flat_map(|coming| coming.drain(..)) {
            self.index.apply(change).unwrap();
        }
    }

    fn assert_same(&self, topic: &str) {
        let expected = targets(self.bed.read(), TENANT, topic).unwrap();
        assert_eq!(self.find(topic), expected, "{topic}");
    }

    /// Searches in the spans, and in pages of one row where there are none.
    fn find(&self, topic: &str) -> Targets {
        let mut progress = Progress::new(false);
        while let Err(stop) = self
            .index
            .search(topic, &mut progress, 0, &Steps::default())
        {
            let page = (stop == Stop::Missing).then(|| span_of(&self.page(&progress.from, 1)));
            if page.is_some_and(|page| progress.search_page(TENANT, topic, &page).is_ok()) {
                break;
            }
        }
        progress.found.targets
    }

    fn assert_empty(&self) {
        let gaps = (self.index.spans.iter())
            .map(|(start, span)| Span::of(&[], span.end.clone()).unwrap().bytes(start));
        assert_eq!(self.index.bytes(), gaps.sum::<usize>());
    }
}

fn span_of(page: &Page) -> Span {
    let end = page.next.as_ref().map(|next| without_tenant(next).into());
    Span::of(&page.rows, end).unwrap()
}

fn names(levels: &'static str) -> impl Strategy<Value = String> {
    prop::collection::vec(levels, 1..=4).prop_map(|levels| levels.join("/"))
}

fn filters() -> impl Strategy<Value = String> {
    let group = prop_oneof![3 => Just(""), 1 => Just("$share/g/"), 1 => Just("$oshare/h/")];
    let filters = (group, names("[ab]?|\\+|\\$s|\u{1}"), any::<bool>());
    filters.prop_filter_map("no filter", |(group, name, multi)| {
        let text = format!("{group}{name}{}", if multi { "/#" } else { "" });
        TopicFilter::new(text.clone().into()).ok().map(|_| text)
    })
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (filters(), 0..12u8).prop_map(|(filter, who)| Step::Add(filter, who)),
        1 => (filters(), 0..12u8).prop_map(|(filter, who)| Step::Remove(filter, who)),
        3 => any::<bool>().prop_map(Step::Arrive),
        1 => (1..8usize).prop_map(Step::Load),
        4 => (names("[ab]?|\\$s|\u{1}"), 1..4usize).prop_map(|(topic, rows)| Step::Miss(topic, rows)),
        1 => (0..300usize).prop_map(Step::Evict),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Whatever the order of changes, pages and evictions, the index finds what a scan of the rows finds, in the
    /// same order.
    #[test]
    fn the_index_finds_what_a_scan_of_rows_finds(
        steps in prop::collection::vec(steps(), 0..200),
        topics in prop::collection::vec(names("[ab]?|\\$s|\u{1}"), 1..20),
    ) {
        let mut followed = Followed::new();
        let mut used = Vec::new();
        for step in steps {
            if let Step::Add(filter, who) = &step {
                used.push((filter.clone(), *who));
            }
            followed.step(step);
        }
        for complete in [Followed::bring_changes, Followed::finish] {
            complete(&mut followed);
            for topic in topics.iter().filter(|topic| !topic.is_empty()) {
                followed.assert_same(topic);
            }
        }
        // Removing all routes leaves nothing.
        for (filter, who) in used {
            for _ in 0..3 {
                followed.change(&filter, who, false);
            }
        }
        followed.finish();
        followed.assert_empty();
    }
}

#[test]
fn a_page_is_read_again_if_too_many_routes_change_meanwhile() {
    let mut followed = Followed::new();
    followed.change("a/+", 0, true);
    followed.load(10);
    followed.load(10);
    for number in 0..=CHANGES_MAX {
        followed.change(&format!("a/{number}"), 0, true);
        followed.step(Step::Arrive(false));
    }
    followed.load(10);
    assert!(followed.index.spans.is_empty());
    followed.finish();
    followed.assert_same("a/7");
    followed.assert_same(&format!("a/{CHANGES_MAX}"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Enough routes to fill several blocks, in calls that are merged into them or inserted one by one.
    #[test]
    fn routes_that_are_added_together_are_found_like_rows(
        calls in prop::collection::vec((prop::collection::btree_set(0..900u32, 1..200), 0..3u16, 0..4usize), 1..12),
    ) {
        let mut followed = Followed::new();
        let topic = |number: &u32| format!("site/{number}/{}", "x".repeat(*number as usize % 40));
        for (stamp, (numbers, shard, loads)) in (1..).zip(&calls) {
            (0..*loads).for_each(|_| followed.load(50));
            let filter = |number| TopicFilter::new(topic(number).into()).unwrap();
            let filters: Vec<_> = numbers.iter().map(filter).collect();
            let keys = route_key::encode_all(TENANT, &filters, &ReceiverKey::Live(node(0)));
            let command = Command::SetShards { keys: keys.clone(), shard: *shard, stamp: Hlc(stamp) };
            let masks = followed.bed.apply(command).0.row.unwrap();
            let masks = masks.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            followed.index.apply_live(keys.iter().zip(masks).collect()).unwrap();
        }
        followed.finish();
        for (numbers, shard, _) in &calls {
            for topic in numbers.iter().map(topic) {
                followed.assert_same(&topic);
                prop_assert!(followed.find(&topic).live[0].shards >> shard & 1 == 1);
            }
        }
        // A route that was stored twice would stay.
        followed.stamp = 100;
        let all: std::collections::BTreeSet<_> = calls.iter().flat_map(|call| &call.0).collect();
        for topic in all.into_iter().map(topic) {
            (0..3).for_each(|_| followed.change(&topic, 0, false));
        }
        followed.finish();
        followed.assert_empty();
    }
}

#[test]
fn a_search_that_needs_too_many_steps_pauses_and_goes_on() {
    let mut followed = Followed::new();
    followed.finish();
    for number in 0..1 << 10 {
        let level = |bit: usize| if number >> bit & 1 == 1 { "+" } else { "a" };
        let levels: Vec<_> = (0..10).map(level).collect();
        followed.change(&format!("{}/b", levels.join("/")), 0, true);
    }
    followed.finish();
    let (topic, steps) = ("a/a/a/a/a/a/a/a/a/a/b", Steps::default());
    let stop = (followed.index).search(topic, &mut Progress::new(false), 0, &steps);
    assert_eq!((stop, steps.get()), (Err(Stop::Paused), STEPS_MAX));
    followed.assert_same(topic);
    followed.assert_same("a/b");
}

/// Bytes per route of an index that was loaded in pages, and of one whose routes were added one by one.
fn bytes_of_each(of: impl Fn(usize) -> (Bytes, Bytes)) -> [f64; 2] {
    const ROUTES: usize = 50_000;
    let mut rows: Vec<_> = (0..ROUTES).map(&of).collect();
    rows.sort();
    let lease = Arc::new(Lease::forever());
    let load = |index: &mut RouteIndex, page: Page| {
        let (start, ticket) = (index.first_hole().unwrap().to_vec(), index.begin_read());
        let leased = LeasedPage {
            start: &start,
            rows: &page.rows,
            lease: lease.clone(),
            keeping: Keeping::Loaded,
        };
        (index.finish_read(ticket, &leased, &mut span_of(&page))).unwrap();
    };
    let mut loaded = RouteIndex::new(TENANT);
    for (number, page) in (1..).zip(rows.chunks(1000)) {
        let next = rows.get(number * 1000).map(|(key, _)| key.clone());
        let rows = page.to_vec();
        load(&mut loaded, Page { rows, next });
    }
    let mut grown = RouteIndex::new(TENANT);
    let (rows, next) = (Vec::new(), None);
    load(&mut grown, Page { rows, next });
    for number in 0..ROUTES {
        // Not in the order of their keys.
        let (key, row) = of(number * 7919 % ROUTES);
        grown.apply(Change::new(key, Some(row))).unwrap();
    }
    let find = |index: &RouteIndex| {
        let mut progress = Progress::new(false);
        (index.search("site/7/77/x/state", &mut progress, 0, &Steps::default())).unwrap();
        progress.found.targets
    };
    assert!(!find(&loaded).is_empty());
    assert_eq!(find(&loaded), find(&grown));
    [loaded, grown].map(|index| index.bytes() as f64 / ROUTES as f64)
}

#[test]
fn a_route_takes_few_bytes() {
    let filter = |number| format!("site/{}/{}/+/state", number / 1000, number % 1000);
    let live = bytes_of_each(|number| {
        let mut row = LiveRoute::default();
        row.set((number / 1000 % 2) as u16, Hlc(1));
        (
            key(&filter(number), &ReceiverKey::Live(node(1))),
            row.encode(),
        )
    });
    let persistent = bytes_of_each(|number| {
        let receiver = ReceiverKey::Inbox {
            client: ClientId::new(&format!("sensor-{number:06}")).unwrap(),
            incarnation: 7,
        };
        let row = InboxRoute {
            options: SubscriptionOptions::default(),
            stamp: Hlc(1),
        };
        (key(&filter(number), &receiver), row.encode())
    });
    println!(
        "bytes of each route: live {live:.1?}, each of another persistent session {persistent:.1?}"
    );
    assert!(live[0] < 20.0 && live[1] < 30.0);
    assert!(persistent[0] < 45.0 && persistent[1] < 65.0);
}
