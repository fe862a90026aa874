use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_kv::testing::wait;
use bifrust_kv::{Clock, Node, RangeId};
use bifrust_model::{NodeId, TenantName, TenantNumber};
use bifrust_plugin_api::{DefaultSettings, NoMeters};
use bifrust_registry::{Metered, Registry};
use bifrust_storage::Store;

use crate::largest::{CHOOSE_EVERY, NAMED_MAX};
use crate::ledger::ROUNDS_KEPT;
use crate::ledger::exchange::PAGE;
use crate::rate::Time;
use crate::statistics::ROUNDS_REMEMBERED;
use crate::*;

const ONE: TenantNumber = TenantNumber(1);

/// The accounts of a node that has this many tenants, `t1` and so on.
fn node(tenants: usize) -> (Usage, Ledger) {
    let usage = Usage::new(registry(tenants), &NoMeters);
    (usage.clone(), Ledger::new(usage))
}

fn registry(tenants: usize) -> Registry {
    let store = Store::memory(&[bifrust_kv::keyspaces(), bifrust_registry::keyspaces()].concat());
    let node = Node::open(store, Default::default(), Clock::new()).unwrap();
    let registry = Registry::open(&node, Arc::new(DefaultSettings::default())).unwrap();
    for number in 1..=tenants {
        let name = TenantName::new(&format!("t{number}")).unwrap();
        wait(|done| registry.tenant(&name, done)).unwrap();
    }
    registry
}

fn connections(count: i64) -> Levels {
    [(Level::Connections, count)].into()
}

fn rounds(ledger: &Ledger, count: u64) {
    (0..count).for_each(|_| ledger.collect(Instant::now()));
}

/// One exchange. Returns the number of requests.
fn ask(peers: &mut Peers, ledger: &Ledger) -> usize {
    let (wanted, now, mut requests) = (peers.wanted(NodeId(2)), Instant::now(), 1);
    let mut changes = ledger.changes(&wanted, now);
    while let Some(rest) = changes.rest(&wanted) {
        assert!(changes.append(ledger.changes(&rest, now)));
        requests += 1;
    }
    peers.apply(NodeId(2), changes, now);
    requests
}

#[test]
fn a_reservation_holds_room_until_it_is_dropped() {
    let account = Arc::new(Account::new(Time::default()));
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
    let account = Account::new(Time::default());
    account.change([(Level::Connections, 3), (Level::RetainedBytes, 10)].into());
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
    assert_eq!(
        (sum.connection_ms, sum.stored_byte_ms),
        (3_002_100, 10_007_000)
    );
    let paused = account.collect(start + Duration::from_secs(9_000));
    assert_eq!(paused.metered.connection_ms, 15_000);
}

#[test]
fn totals_follow_another_node_through_changes_pauses_and_its_end() {
    let ((here, own), (there, ledger)) = (node(0), node(0));
    let mut peers = Peers::new(here.clone(), &own);
    let tenants = || (1..=PAGE as u64 + 1).map(TenantNumber);
    tenants().for_each(|tenant| there.account(tenant).change(connections(2)));
    here.account(ONE).change(connections(1));
    rounds(&ledger, 1);
    assert_eq!(ask(&mut peers, &ledger), 2);
    assert_eq!(here.total(ONE), connections(3));
    assert!(tenants().skip(1).all(|it| here.total(it) == connections(2)));

    there.account(ONE).change(connections(5));
    rounds(&ledger, 1);
    assert_eq!(ask(&mut peers, &ledger), 1, "only the change is sent");
    assert_eq!(here.total(ONE), connections(8));

    // The account is closed before this node asks again.
    there.account(ONE).change(connections(-7));
    rounds(&ledger, ROUNDS_KEPT + 2);
    assert!(!ledger.lock().entries.contains_key(&ONE));
    ask(&mut peers, &ledger);
    assert_eq!(here.total(ONE), connections(1));

    peers.forget_silent(Instant::now() + Duration::from_secs(4));
    assert!(tenants().skip(1).all(|it| here.total(it).is_zero()));
}

#[test]
fn an_account_stays_until_its_use_is_reported_and_nobody_holds_it() {
    let (usage, ledger) = node(1);
    let held = usage.account(ONE);
    rounds(&ledger, ROUNDS_KEPT + 2);
    let bytes_in = 9;
    held.meter(&Metered {
        bytes_in,
        ..Metered::default()
    });
    drop(held);
    rounds(&ledger, ROUNDS_KEPT + 2);
    assert_eq!(ledger.take_unreported(false)[0].metered.bytes_in, 9);
    assert!(ledger.take_unreported(false).is_empty());
    rounds(&ledger, 1);
    assert!(ledger.lock().entries.is_empty());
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
    let stored = Stored::new(usage.clone(), |_| {
        Ok([(ONE, connections(10))].into_iter().collect())
    });
    let lead = |range| {
        let store = Store::memory(&[]);
        stored.lead(RangeId(range), RangeRows::new(&store, store.read(), &[]));
    };
    let wait_for = |count| {
        let deadline = Instant::now() + Duration::from_secs(60);
        while usage.total(ONE) != connections(count) {
            assert!(Instant::now() < deadline, "{:?}", usage.total(ONE));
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
    let mut peers = Peers::new(usage.clone(), &ledger);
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
            ask(&mut peers, &far_ledger);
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
    rounds(&ledger, ROUNDS_KEPT);
    assert_eq!(ledger.statistics(ONE), Statistics::default());
}
