//! The exchange of usage with 99 peers.

use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_registry::Quota;

use super::cluster::{Cluster, Cost, NODES, STEP_MS};
use super::*;
use crate::exchange::by_tenant::CHANGED_MAX;
use crate::ledger::FOLLOWED_CHECKS;
use crate::table::NAME_ATTEMPTS;

/// The delay of news that `quotas.md` states, plus the delay of two links.
const NEWS_WITHIN_MS: u64 = 1_500 + 2 * STEP_MS;

const QUOTA: u64 = 400;

/// The time in which a new leader counts its rows, plus the time of an election after a kill.
const CENSUS_MS: u64 = 4_000;
const ELECTION_MS: u64 = 1_500;

fn following(cluster: &mut Cluster, node: usize, tenant: TenantNumber) -> Arc<Account> {
    let account = cluster.account(node, tenant);
    cluster.pass_until(|| account.follow_totals());
    account
}

/// Callgrind writes a file for each call of this function.
#[inline(never)]
fn cost_of_idle_minute(cluster: &mut Cluster) -> Cost {
    cluster.cost = Some(Cost::default());
    cluster.pass(60_000);
    cluster.cost.take().unwrap()
}

#[test]
fn the_bytes_and_work_of_an_idle_node_do_not_grow_with_the_tenants() {
    let [few, many] = [1_000, 100_000].map(|tenants| {
        let mut cluster = Cluster::new();
        let session = Levels::from([(Level::PersistentSessions, 1)]);
        let led = [
            (0, Service::Retain, retained(1, 100)),
            (1, Service::Inbox, session),
        ];
        let _ranges = led.map(|(node, service, levels)| {
            let node = &cluster.nodes[node];
            let range = Range::led(&node.usage, service, (1..=tenants).map(|it| (it, levels)));
            rounds(&node.ledger, u64::from(NAME_ATTEMPTS) + 1);
            range
        });
        cluster.pass(2_000);
        let cost = cost_of_idle_minute(&mut cluster);
        println!("an idle minute with {tenants} tenants and 99 peers: {cost:?}");
        assert!(
            cluster
                .nodes
                .iter()
                .all(|it| it.usage.accounts().is_empty())
        );
        let total = following(&mut cluster, 1, TenantNumber(tenants)).total();
        assert_eq!(
            total[Level::RetainedBytes] + total[Level::PersistentSessions],
            101
        );
        cost
    });
    assert_eq!(few, many);
    assert_eq!(many.requests, 120 * (NODES - 1));
}

#[test]
fn the_first_client_on_a_node_waits_one_round_trip_and_finds_the_quota_full() {
    let mut cluster = Cluster::new();
    let connected = Vec::from_iter((1..NODES).map(|node| cluster.account(node, ONE)));
    connected.iter().for_each(|it| it.change(connections(1)));
    cluster.pass(3_100);
    assert!(cluster.nodes[0].usage.find(ONE).is_none());

    let account = cluster.account(0, ONE);
    let connect = || account.reserve(Level::Connections, 1, 99).err();
    assert_eq!(connect(), Some(NoRoom::Unknown));
    let is_told = Arc::new(AtomicBool::new(false));
    let told = is_told.clone();
    account.when_updated(Box::new(move |()| told.store(true, Ordering::Relaxed)));
    assert_eq!(
        cluster.pass_until(|| is_told.load(Ordering::Relaxed)),
        3 * STEP_MS
    );
    assert_eq!(connect(), Some(NoRoom::Full));

    connected[1].change(connections(-1));
    assert!(cluster.pass_until(|| connect().is_none()) <= NEWS_WITHIN_MS);
    connected[70].change(connections(1));
    assert!(cluster.pass_until(|| connect().is_some()) <= NEWS_WITHIN_MS);
}

#[test]
fn questions_share_requests_and_a_refused_login_asks_no_node() {
    let mut cluster = Cluster::new();
    cluster.pass(1_100);
    cluster.cost = Some(Cost::default());
    cluster.account(0, ONE).count(|it| it.failed_logins += 1);
    cluster.pass(100);
    assert_eq!(cluster.cost.unwrap().requests, 0);
    for tenant in 0..1_000 {
        cluster.account(0, TenantNumber(tenant)).follow_totals();
        cluster.pass(if tenant % 50 == 0 { STEP_MS } else { 0 });
    }
    cluster.pass(100);
    assert_eq!(cluster.cost.unwrap().requests, 6 * (NODES - 1));
    assert!((0..1_000).all(|it| cluster.account(0, TenantNumber(it)).follow_totals()));
}

#[test]
fn a_node_that_hangs_delays_first_clients_briefly_and_its_clients_count_for_three_seconds() {
    let mut cluster = Cluster::new();
    let connected = [5, 6].map(|node| cluster.account(node, ONE));
    connected.iter().for_each(|it| it.change(connections(1)));
    cluster.pass(1_100);
    let known = following(&mut cluster, 1, ONE);
    cluster.nodes[5].is_dead = true;
    let first = cluster.account(0, ONE);
    assert_eq!(cluster.pass_until(|| first.follow_totals()), 500 + STEP_MS);
    assert_eq!([first.total(), known.total()], [1, 2].map(connections));

    let lasted_ms = cluster.pass_until(|| known.total() == connections(1));
    assert!((2_000..=3_000).contains(&lasted_ms), "{lasted_ms}");
    let later = cluster.account(0, TenantNumber(2));
    assert!(cluster.pass_until(|| later.follow_totals()) <= 20 + 3 * STEP_MS);

    cluster.nodes[5].is_dead = false;
    cluster.pass_until(|| [first.total(), known.total()] == [connections(2); 2]);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    None,
    Handover,
    Kill,
}

/// A client of node 0 tries to store 20 new topics per second, from `first_ms` on. Its tenant begins with `topics`. Node 2
/// leads the range until `event` at 3 s, and node 3 afterwards. Returns the topics when the count ends, and at the end.
fn store_topics(event: Event, mut topics: i64, first_ms: u64) -> (i64, i64) {
    let mut cluster = Cluster::new();
    let _inbox = Range::led(&cluster.nodes[4].usage, Service::Inbox, []);
    let old = Range::led(
        &cluster.nodes[2].usage,
        Service::Retain,
        [(1, retained(topics, 0))],
    );
    let new = Range::new(&cluster.nodes[3].usage, Service::Retain);
    let elected_ms = 3_000
        + if event == Event::Kill {
            ELECTION_MS
        } else {
            50
        };
    let (mut leader, mut under_way, mut counted, mut after_count) = (Some(&old), Vec::new(), 0, 0);
    while cluster.now_ms < 13_000 {
        cluster.pass(50);
        match cluster.now_ms {
            _ if event == Event::None => {}
            3_000 => {
                leader = None;
                cluster.nodes[2].is_dead = event == Event::Kill;
                old.resign();
            }
            ms if ms == elected_ms => {
                new.lead();
                (leader, counted) = (Some(&new), topics);
            }
            ms if ms == elected_ms + CENSUS_MS => {
                new.count([(1, retained(counted, 0))]);
                after_count = topics;
            }
            _ => {}
        }
        if cluster.now_ms >= first_ms {
            under_way.extend((cluster.account(0, ONE)).reserve(Level::RetainedTopics, 1, QUOTA));
        }
        if let Some(leader) = leader {
            for _reserved in under_way.drain(..) {
                leader.change(ONE, retained(1, 0));
                topics += 1;
            }
        }
    }
    cluster.pass(2_000);
    assert_eq!(cluster.account(0, ONE).total(), retained(topics, 0));
    (after_count, topics)
}

#[test]
fn a_full_quota_holds_through_a_change_of_leader_also_for_a_first_client() {
    let full = QUOTA as i64;
    for event in [Event::Handover, Event::Kill] {
        // The client begins before the event, right after it, during the count, and after the dead node is forgotten.
        for first_ms in [1_000, 3_000, 5_000, 6_800] {
            let (_, topics) = store_topics(event, full, first_ms);
            assert_eq!(topics, full, "{event:?} {first_ms}");
        }
    }
}

#[test]
fn a_change_of_leader_adds_nothing_to_the_excess_of_a_growing_tenant() {
    let (full, allowed) = (QUOTA as i64, 20 * NEWS_WITHIN_MS as i64 / 1_000);
    for event in [Event::None, Event::Handover, Event::Kill] {
        // The tenant reaches its quota just before the event, during the election, and during the count.
        for room in [35, 50, 90] {
            let (_, topics) = store_topics(event, full - room, 1_000);
            assert!(
                (full..=full + allowed).contains(&topics),
                "{event:?} {room} {topics}"
            );
        }
    }
}

#[test]
fn a_tenant_far_from_its_quota_does_not_wait_for_the_count() {
    let tried = 1 + (3_050 + CENSUS_MS as i64 - 1_050) / 50;
    assert!(store_topics(Event::Handover, 0, 1_000).0 >= tried - 2);
}

#[test]
fn a_range_that_stays_without_a_leader_holds_up_only_its_own_levels_and_only_for_30_seconds() {
    let mut cluster = Cluster::new();
    let _inbox = Range::led(&cluster.nodes[4].usage, Service::Inbox, []);
    let account = following(&mut cluster, 0, ONE);
    let check = |level| account.check_room(level, 1, 10);
    assert_eq!(
        [Level::Connections, Level::QueuedBytes].map(check),
        [Ok(()); 2]
    );
    assert_eq!(check(Level::RetainedTopics), Err(NoRoom::Unknown));
    let waited_ms = cluster.pass_until(|| check(Level::RetainedTopics).is_ok());
    assert!((30_000..=30_500).contains(&waited_ms), "{waited_ms}");
}

#[test]
fn an_account_that_is_closed_and_opened_again_counts_nothing_twice() {
    let mut cluster = Cluster::new();
    let connected = cluster.account(9, ONE);
    connected.change(connections(3));
    assert_eq!(following(&mut cluster, 0, ONE).total(), connections(3));
    let Cluster { nodes, .. } = &cluster;
    rounds(&nodes[0].ledger, u64::from(FOLLOWED_CHECKS) * CHECK_EVERY);
    assert!(nodes[0].usage.find(ONE).is_some());
    rounds(&nodes[0].ledger, 2 * CHECK_EVERY);
    assert!(nodes[0].usage.find(ONE).is_none());
    connected.change(connections(1));
    assert_eq!(following(&mut cluster, 0, ONE).total(), connections(4));
}

#[test]
fn totals_follow_more_changes_than_fit_into_an_answer() {
    let mut cluster = Cluster::new();
    cluster.pass(100);
    let last = TenantNumber(CHANGED_MAX as u64 + 1);
    let account = following(&mut cluster, 0, last);
    (1..=last.0).for_each(|it| cluster.account(9, TenantNumber(it)).change(connections(2)));
    assert!(cluster.pass_until(|| account.total() == connections(2)) <= NEWS_WITHIN_MS + 30);
}

#[test]
fn an_excess_of_copies_on_one_node_reaches_a_first_publisher_on_another() {
    let mut cluster = Cluster::new();
    let quota = Quota::TotalTransientFanOutBytesPerSeconds;
    cluster.account(9, ONE).spend(quota, 60_000, 1_000);
    cluster.pass(3_000);
    assert!(
        !following(&mut cluster, 0, ONE)
            .spend(quota, 0, 1_000)
            .is_zero()
    );
}

#[test]
fn requests_stop_waiting_when_the_exchange_ends() {
    let mut cluster = Cluster::new();
    cluster.pass(100);
    let (account, (tell, told)) = (cluster.account(0, ONE), std::sync::mpsc::channel());
    assert!(!account.follow_totals());
    account.when_updated(Box::new(move |()| tell.send(()).unwrap()));
    drop(cluster);
    assert!(told.try_recv().is_ok() && account.follow_totals());
}
