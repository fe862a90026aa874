use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, TopicFilter};
use bifrust_plugin_api::NoMeters;

use super::*;
use crate::schema::live_route::LiveRoute;
use crate::schema::route_key::{self, ReceiverKey};

const ONE: TenantNumber = TenantNumber(1);
const TWO: TenantNumber = TenantNumber(2);

fn page(tenant: TenantNumber, routes: usize) -> Page {
    let node = NodeRef {
        id: NodeId(1),
        incarnation: Incarnation(1),
    };
    let mut row = LiveRoute::default();
    row.set(0, Hlc(1));
    let of = |number| {
        let filter = TopicFilter::new(format!("a/{number:06}").into()).unwrap();
        let key = route_key::encode(tenant, &filter, &ReceiverKey::Live(node));
        (key, row.encode())
    };
    let rows = (0..routes).map(of).collect();
    Page { rows, next: None }
}

fn load(indexes: &Indexes, tenant: TenantNumber, routes: usize) -> bool {
    let Some((held, _)) = indexes.begin(tenant) else {
        return false;
    };
    assert!(indexes.begin(tenant).is_none(), "it is being loaded");
    assert_eq!(indexes.load(&held, page(tenant, routes)), None);
    true
}

fn has(indexes: &Indexes, tenant: TenantNumber) -> bool {
    let found = indexes.find(tenant, "a/000000", &Steps::default());
    found.is_some_and(|found| found.live.len() == 1)
}

#[test]
fn the_largest_index_gives_way_and_is_loaded_again_later() {
    let indexes = Indexes::new(10_000, &NoMeters);
    assert!(load(&indexes, ONE, 1000));
    assert!(has(&indexes, ONE));
    assert_eq!(indexes.refusals.value(), 0);
    assert!(load(&indexes, TWO, 500));
    assert!(!has(&indexes, ONE));
    assert_eq!(indexes.refusals.value(), 1, "bifrust_dist_index_refusals");
    assert!(has(&indexes, TWO));
    for round in 0..=u64::from(REFUSED_ROUNDS) {
        assert!(!load(&indexes, ONE, 500), "round {round}");
        assert!(has(&indexes, TWO));
        indexes.tidy(round * ROUND_MS);
    }
    assert!(load(&indexes, ONE, 500));
    assert!(has(&indexes, ONE) && has(&indexes, TWO));
}

#[test]
fn an_index_is_dropped_when_its_tenant_is_idle() {
    let indexes = Indexes::new(1 << 20, &NoMeters);
    load(&indexes, ONE, 10);
    load(&indexes, TWO, 10);
    for round in 0..5 {
        assert!(has(&indexes, ONE));
        indexes.tidy(round * ROUND_MS);
        indexes.tidy(round * ROUND_MS + 1);
    }
    assert!(has(&indexes, ONE) && !has(&indexes, TWO));
    indexes.forget(ONE);
    assert_eq!(indexes.bytes.load(Ordering::Relaxed), 0);
    assert!(indexes.tenants.is_empty());
}

#[test]
fn a_page_that_could_not_be_read_is_asked_for_again() {
    let indexes = Indexes::new(1 << 20, &NoMeters);
    let (held, from) = indexes.begin(ONE).unwrap();
    indexes.pause(&held);
    let (_, again) = indexes.begin(ONE).unwrap();
    assert_eq!(from, again);
}
