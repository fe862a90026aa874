mod cluster;
mod exchange;
mod metering;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_kv::testing::wait;
use bifrust_kv::{Clock, Node, RangeId};
use bifrust_model::{NodeId, TenantName, TenantNumber};
use bifrust_plugin_api::{DefaultSettings, NoMeters};
use bifrust_registry::{Change, Metered, Registry, Target};
use bifrust_storage::Store;

use crate::largest::{CHOOSE_EVERY, NAMED_MAX};
use crate::ledger::CHECK_EVERY;
use crate::statistics::ROUNDS_REMEMBERED;
use crate::*;

const ONE: TenantNumber = TenantNumber(1);

/// The accounts of a node that has this many tenants, `t1` and so on.
fn node(tenants: usize) -> (Usage, Ledger) {
    let usage = Usage::new(registry(tenants), &NoMeters);
    (usage.clone(), Ledger::new(usage))
}

fn registry(tenants: usize) -> Registry {
    running_registry(tenants).1
}

/// The registry takes changes until its node is dropped.
fn running_registry(tenants: usize) -> (Node, Registry) {
    let store = Store::memory(&[bifrust_kv::keyspaces(), bifrust_registry::keyspaces()].concat());
    let node = Node::open(store, Default::default(), Clock::new()).unwrap();
    let registry = Registry::open(&node, Arc::new(DefaultSettings::default())).unwrap();
    for number in 1..=tenants {
        let name = TenantName::new(&format!("t{number}")).unwrap();
        wait(|done| registry.tenant(&name, done)).unwrap();
    }
    (node, registry)
}

fn connections(count: i64) -> Levels {
    [(Level::Connections, count)].into()
}

fn retained(topics: i64, bytes: i64) -> Levels {
    [
        (Level::RetainedTopics, topics),
        (Level::RetainedBytes, bytes),
    ]
    .into()
}

fn rounds(ledger: &Ledger, count: u64) {
    (0..count).for_each(|_| ledger.collect(Instant::now(), 0));
}

/// The only range of a service, on one node. The test decides when its rows are counted.
struct Range {
    stored: Stored,
    rows: RangeRows,
}

impl Range {
    const ID: RangeId = RangeId(1);

    fn new(usage: &Usage, service: Service) -> Self {
        let store = Store::memory(&[]);
        Self {
            stored: Stored::new(usage.clone(), service, |_| Ok(Counts::default())),
            rows: RangeRows::new(&store, store.read(), &[]),
        }
    }

    fn led(
        usage: &Usage,
        service: Service,
        counts: impl IntoIterator<Item = (u64, Levels)>,
    ) -> Self {
        let range = Self::new(usage, service);
        range.lead();
        range.count(counts);
        range
    }

    fn lead(&self) {
        self.stored.add_uncounted(Self::ID, self.rows.clone());
    }

    fn count(&self, counts: impl IntoIterator<Item = (u64, Levels)>) {
        let counts = (counts.into_iter()).map(|(tenant, levels)| (TenantNumber(tenant), levels));
        self.stored
            .add_count(Self::ID, &self.rows, counts.collect());
    }

    fn change(&self, tenant: TenantNumber, change: Levels) {
        self.stored.change(Self::ID, tenant, change);
    }

    fn resign(&self) {
        self.stored.resign(Self::ID);
    }
}

#[test]
fn a_reservation_holds_room_until_it_is_dropped() {
    let account = node(0).0.account(ONE);
    account.change(connections(1));
    let reserve = |amount| account.reserve(Level::Connections, amount, 3);
    let held = reserve(2).unwrap();
    assert_eq!(reserve(1).err(), Some(NoRoom::Reserved));
    assert_eq!(reserve(3).err(), Some(NoRoom::Full));
    drop(held);
    assert!(reserve(2).is_ok());
}

#[test]
fn time_is_metered_exactly_but_not_through_a_long_pause() {
    let account = node(0).0.account(ONE);
    account.change(connections(3));
    let start = Instant::now();
    account.collect(start);
    let mut sum = Metered::default();
    for round in 1..=1000 {
        sum.add(
            &account
                .collect(start + round * Duration::from_micros(1_000_700))
                .metered,
        );
    }
    assert_eq!(sum.connection_ms, 3_002_100);
    let paused = account.collect(start + Duration::from_secs(9_000));
    assert_eq!(paused.metered.connection_ms, 15_000);
}

#[test]
fn an_account_stays_while_it_is_held_and_its_use_outlasts_it() {
    let (usage, ledger) = node(1);
    let held = usage.account(ONE);
    rounds(&ledger, 4 * CHECK_EVERY);
    held.meter(&Metered {
        bytes_in: 9,
        ..Metered::default()
    });
    drop(held);
    rounds(&ledger, 4 * CHECK_EVERY);
    assert!(ledger.lock().entries.is_empty() && usage.find(ONE).is_none());
    assert_eq!(ledger.take_due(false)[0].1.metered.bytes_in, 9);
    assert!(ledger.take_due(false).is_empty());
}

#[test]
fn metrics_have_the_levels_of_tenants_without_an_account() {
    let count = NAMED_MAX as i64 * 3;
    let (usage, ledger) = node(count as usize);
    let sizes = (1..=count).map(|it| (it as u64, retained(1, it)));
    let range = Range::led(&usage, Service::Retain, sizes);
    usage.account(ONE).change(connections(1));
    rounds(&ledger, 1);
    let shown = ledger.shown();
    let bytes = Vec::from_iter(shown.iter().map(|it| it.levels[Level::RetainedBytes]));
    let named = [1].into_iter().chain(42..=60);
    assert_eq!(bytes, Vec::from_iter(named.chain([(2..42).sum()])));
    assert_eq!(shown[0].levels[Level::Connections], 1);
    assert_eq!(usage.accounts().len(), 1);

    range.change(TenantNumber(2), retained(0, 1_000));
    rounds(&ledger, CHOOSE_EVERY);
    assert_eq!(ledger.shown()[1].levels, retained(1, 1_002));
    range.resign();
    rounds(&ledger, 1);
    let shown = ledger.shown();
    assert!(shown.iter().all(|it| it.levels[Level::RetainedTopics] == 0));
}

#[test]
fn metrics_name_the_largest_tenants_and_no_counter_falls() {
    let count = NAMED_MAX as u64 + 5;
    let (usage, ledger) = node(count as usize);
    let (mut last, mut sent) = (std::collections::HashMap::new(), 0);
    for round in 1..=3 * CHOOSE_EVERY {
        // The busiest tenants are the last ones, then the first ones, then the last ones again.
        let is_reversed = (round - 1) / CHOOSE_EVERY == 1;
        for number in 1..=count {
            let bytes_in = if is_reversed {
                count + 1 - number
            } else {
                number
            };
            usage.account(TenantNumber(number)).meter(&Metered {
                bytes_in,
                ..Metered::default()
            });
            sent += bytes_in;
        }
        rounds(&ledger, 1);
        let shown = ledger.shown();
        assert_eq!(shown.len(), NAMED_MAX + 1);
        for one in &shown {
            let before = last.insert(one.tenant.clone(), one.metered.bytes_in);
            assert!(before < Some(one.metered.bytes_in));
        }
        assert_eq!(last.values().sum::<u64>(), sent);
        if round % CHOOSE_EVERY == 0 {
            let is_first_named = shown[0].tenant.as_ref().unwrap().as_str() == "t1";
            assert_eq!(is_first_named, is_reversed);
        }
    }
}

#[test]
fn a_range_counts_only_while_this_node_leads_it() {
    let (usage, _) = node(0);
    let stored = Stored::new(usage.clone(), Service::Inbox, |_| {
        Ok([(ONE, connections(10))].into_iter().collect())
    });
    let lead = |range| {
        let store = Store::memory(&[]);
        stored.lead(RangeId(range), RangeRows::new(&store, store.read(), &[]));
    };
    let wait_for = |count| {
        let deadline = Instant::now() + Duration::from_secs(60);
        while usage.on_this_node(ONE) != connections(count) {
            assert!(Instant::now() < deadline, "{:?}", usage.on_this_node(ONE));
            std::thread::yield_now();
        }
    };
    stored.change(RangeId(1), ONE, connections(100));
    [1, 2, 2].into_iter().for_each(lead);
    stored.change(RangeId(1), ONE, connections(-3));
    wait_for(17);
    stored.resign(RangeId(1));
    wait_for(10);
}

#[test]
fn the_cluster_is_contended_while_two_tenants_have_traffic_on_any_nodes() {
    let registry = registry(2);
    let usage = Usage::new(registry.clone(), &NoMeters);
    let ledger = Ledger::new(usage.clone());
    let mut exchange = Exchange::new(&ledger, || ());
    let (far_usage, far_ledger) = node(2);
    let other = far_usage.account(TenantNumber(2));
    let traffic = |messages_in, connects| Metered {
        messages_in,
        connects,
        bytes_in: 2,
        ..Metered::default()
    };
    let mut is_contended_after = |count| {
        for _ in 0..count {
            usage.account(ONE).meter(&traffic(1, 0));
            rounds(&far_ledger, 1);
            let now = Instant::now();
            exchange.poll(&[NodeId(2)], now);
            for (node, wanted) in exchange.step(now) {
                let answer = far_ledger.levels(&wanted, now);
                exchange.handle_answer(node, Some(answer), now);
            }
            rounds(&ledger, 1);
        }
        registry.weights().is_contended()
    };
    other.change(connections(1));
    other.meter(&traffic(0, 1));
    other.note_work(1);
    assert!(!is_contended_after(1), "a client connects and pings");
    other.meter(&traffic(1, 0));
    assert!(is_contended_after(1));
    assert!(is_contended_after(9));
    assert!(!is_contended_after(1));
    other.note_work(100);
    assert!(is_contended_after(1));
    assert!(usage.find(TenantNumber(2)).is_none());
}

#[test]
fn each_tenant_has_statistics_which_outlast_its_account_by_an_hour() {
    let tenants = NAMED_MAX as u64 + 3;
    let (usage, ledger) = node(NAMED_MAX + 3);
    for _ in 0..2 {
        for tenant in 1..=tenants {
            (usage.account(TenantNumber(tenant))).count(|it| it.failed_logins += 1);
        }
        rounds(&ledger, 1);
    }
    let shown = ledger.shown();
    let failed = Vec::from_iter(shown.iter().map(|it| it.statistics.failed_logins));
    assert_eq!(failed, [[2; NAMED_MAX].as_slice(), &[6]].concat());
    rounds(&ledger, ROUNDS_REMEMBERED);
    assert!(ledger.lock().entries.is_empty());
    assert_eq!(ledger.statistics(TenantNumber(tenants)).failed_logins, 2);
    rounds(&ledger, CHECK_EVERY);
    assert_eq!(ledger.statistics(ONE), Statistics::default());
}

#[test]
fn a_deleted_tenant_is_forgotten_at_once_and_its_use_is_still_metered() {
    let (_node, registry) = running_registry(1);
    let usage = Usage::new(registry.clone(), &NoMeters);
    let (ledger, account) = (Ledger::new(usage.clone()), usage.account(ONE));
    account.count(|it| it.failed_logins += 1);
    account.meter(&Metered {
        messages_in: 9,
        ..Metered::default()
    });
    let target = Target::tenant(&TenantName::new("t1").unwrap());
    let (before, after) = (registry.get(&target), None);
    let deletion = vec![Change {
        target,
        before,
        after,
    }];
    wait(|done| registry.change(deletion, done)).unwrap();
    rounds(&ledger, 1);
    while !wait(|done| registry.finish_deletion(ONE, done)).unwrap() {}
    rounds(&ledger, 1);
    assert!(usage.find(ONE).is_some(), "the account is held");

    drop(account);
    rounds(&ledger, 1);
    assert!(usage.find(ONE).is_none() && ledger.lock().entries.is_empty());
    assert_eq!(ledger.statistics(ONE), Statistics::default());
    assert!((ledger.last_hour(ONE).iter()).all(|it| *it == Activity::default()));
    assert_eq!(ledger.take_due(true)[0].1.metered.messages_in, 9);
}
