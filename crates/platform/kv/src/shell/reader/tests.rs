use std::num::NonZeroUsize;

use bifrust_fair_queue::Weight;
use bifrust_model::TenantName;

use super::*;

const SLOW: TenantNumber = TenantNumber(1);
const QUICK: TenantNumber = TenantNumber(2);

struct Nothing;

impl Job for Nothing {
    fn run(self: Box<Self>, _read: &dyn Read) {}
    fn refuse(self: Box<Self>, _error: QueryError) {}
}

fn queries(readers: usize) -> Queries {
    Queries::new(&Config {
        readers: NonZeroUsize::new(readers).unwrap(),
        ..Config::default()
    })
}

fn submit(queries: &Queries, lane: TenantNumber, count: usize) {
    for _ in 0..count {
        queries.submit(lane, Box::new(Nothing));
    }
}

/// Gives queries to a thread that returns with `hand`.
fn assign(queries: &Queries, taken: &mut Taken) -> Vec<TenantNumber> {
    let mut state = queries.lock();
    state.put_back(taken);
    queries.assign(&mut state, taken);
    taken.jobs.iter().map(|(lane, _)| *lane).collect()
}

/// Runs the hand's queries: those of the slow tenant take long.
fn run_all(taken: &mut Taken) {
    let took = |lane| Duration::from_millis(if lane == SLOW { 40 } else { 0 });
    let ran = taken.jobs.drain(..).map(|(lane, _)| (lane, took(lane)));
    taken.ran.extend(ran);
}

/// Makes a tenant known for slow queries.
fn make_slow(queries: &Queries) {
    submit(queries, SLOW, 1);
    let mut taken = Taken::default();
    assert_eq!(assign(queries, &mut taken), [SLOW]);
    run_all(&mut taken);
    assert!(assign(queries, &mut taken).is_empty());
}

#[test]
fn one_thread_is_left_to_quick_queries() {
    let queries = queries(2);
    make_slow(&queries);
    submit(&queries, SLOW, 8);
    let (mut first, mut second) = (Taken::default(), Taken::default());
    assert_eq!(assign(&queries, &mut first), [SLOW]);
    assert!(assign(&queries, &mut second).is_empty());
    submit(&queries, QUICK, 3);
    let assigned = assign(&queries, &mut second);
    assert!(!assigned.is_empty() && assigned.iter().all(|lane| *lane == QUICK));
    // The second thread takes only quick queries; the first one takes slow ones again when it is
    // done.
    run_all(&mut second);
    while !assign(&queries, &mut second).is_empty() {
        run_all(&mut second);
    }
    run_all(&mut first);
    assert_eq!(assign(&queries, &mut first), [SLOW]);
}

#[test]
fn a_single_thread_runs_slow_queries_as_well() {
    let queries = queries(1);
    make_slow(&queries);
    submit(&queries, SLOW, 2);
    let mut taken = Taken::default();
    for _ in 0..2 {
        assert_eq!(assign(&queries, &mut taken), [SLOW]);
        run_all(&mut taken);
    }
    assert!(assign(&queries, &mut taken).is_empty());
}

#[test]
fn a_slow_tenant_gets_fewer_turns() {
    let queries = queries(1);
    make_slow(&queries);
    submit(&queries, SLOW, 2);
    submit(&queries, QUICK, 1_000);
    let mut taken = Taken::default();
    let mut quick = 0;
    let mut seen = Vec::new();
    while seen.len() < 2 {
        for lane in assign(&queries, &mut taken) {
            match lane {
                SLOW => seen.push(quick),
                _ => quick += 1,
            }
        }
        run_all(&mut taken);
    }
    // The slow query costs 64 turns of four quick ones.
    assert!(seen[1] - seen[0] >= 200, "{seen:?}");
}

#[test]
fn tenants_get_queries_by_weight() {
    let (config, heavy) = (Config::default(), TenantNumber(3));
    let name = TenantName::new("heavy").unwrap();
    config.weights.set(heavy, &name, Weight::new(3).unwrap());
    let queries = Queries::new(&config);
    submit(&queries, QUICK, 100);
    submit(&queries, heavy, 100);
    let assigned = assign(&queries, &mut Taken::default());
    assert_eq!(assigned, [&[QUICK; 4][..], &[heavy; 12]].concat());
}

#[test]
fn queries_that_a_thread_returns_are_first_again_and_keep_their_space() {
    let queries = Queries::new(&Config {
        readers: NonZeroUsize::MIN,
        queries_max: 8,
        ..Config::default()
    });
    submit(&queries, QUICK, 4);
    let mut taken = Taken::default();
    assert_eq!(assign(&queries, &mut taken).len(), 4);
    let (lane, _) = taken.jobs.pop_front().unwrap();
    taken.ran.push((lane, Duration::from_millis(2)));
    assert_eq!(assign(&queries, &mut taken).len(), 3);
    assert_eq!(queries.lock().room.used().items, 3);
    run_all(&mut taken);
    assert!(assign(&queries, &mut taken).is_empty());
    assert_eq!(queries.lock().room.used().items, 0);
}

#[test]
fn a_closed_queue_hands_out_all_that_it_holds() {
    let queries = queries(2);
    make_slow(&queries);
    submit(&queries, SLOW, 3);
    queries.close();
    let (mut first, mut second) = (Taken::default(), Taken::default());
    assert!(queries.take(&mut first));
    assert!(queries.take(&mut second));
    run_all(&mut first);
    assert!(queries.take(&mut first));
    run_all(&mut first);
    run_all(&mut second);
    assert!(!queries.take(&mut first));
    assert!(!queries.take(&mut second));
}
