use std::collections::BTreeMap;

use bifrust_model::TenantName;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::Weight;

const A: TenantNumber = TenantNumber(0);
const B: TenantNumber = TenantNumber(1);
const QUANTUM: usize = 1_000;

fn set(weights: &Weights, tenant: TenantNumber, weight: u64) {
    let name = TenantName::new(&format!("t{}", tenant.0)).unwrap();
    weights.set(tenant, &name, Weight::new(weight).unwrap());
}

/// A queue in which tenant `n` has the weight `weights[n]`.
fn queue<T>(weights: &[u64]) -> FairQueue<T> {
    let table = Weights::default();
    for (number, weight) in (0..).zip(weights) {
        set(&table, TenantNumber(number), *weight);
    }
    FairQueue::new(QUANTUM as u32, table)
}

fn count_of(tenant: TenantNumber, queue: &mut FairQueue<TenantNumber>, pops: usize) -> usize {
    (0..pops).filter(|_| queue.pop() == Some(tenant)).count()
}

#[test]
fn a_new_tenant_waits_for_one_turn_of_a_flood() {
    let mut queue = queue(&[]);
    (0..10_000).for_each(|_| queue.push(A, 100, A));
    queue.push(B, 100, B);
    let waited = std::iter::from_fn(|| queue.pop()).position(|item| item == B);
    assert_eq!(waited, Some(10));
}

#[test]
fn an_item_that_costs_many_quanta_waits_for_as_many_turns() {
    let mut queue = queue(&[]);
    queue.push(A, 100 * QUANTUM, A);
    (0..200).for_each(|_| queue.push(B, QUANTUM, B));
    let waited = std::iter::from_fn(|| queue.pop()).position(|item| item == A);
    assert_eq!(waited, Some(99));
}

#[test]
fn a_changed_weight_applies_to_waiting_items() {
    let mut queue = queue(&[]);
    for tenant in [A, B].repeat(1_000) {
        queue.push(tenant, QUANTUM, tenant);
    }
    assert_eq!(count_of(B, &mut queue, 100), 50);
    set(&queue.weights, B, 4);
    assert_eq!(count_of(B, &mut queue, 100), 80);
}

#[test]
fn a_tenant_that_is_passed_over_saves_up_no_credit() {
    let mut queue = queue(&[]);
    for tenant in [A, B].repeat(1_000) {
        queue.push(tenant, QUANTUM, tenant);
    }
    for _ in 0..100 {
        assert_eq!(queue.pop_if(|tenant| *tenant == B), Some(B));
    }
    assert_eq!(queue.pop_if(|_| false), None);
    assert_eq!(count_of(A, &mut queue, 20), 10);
}

#[test]
fn debt_is_limited_and_ends_when_nothing_waits() {
    let mut queue = queue(&[]);
    queue.push(A, 1, A);
    (0..1_000).for_each(|_| queue.push(B, QUANTUM, B));
    assert_eq!(queue.pop(), Some(A));
    queue.charge(usize::MAX);
    queue.push(A, 1, A);
    let waited = std::iter::from_fn(|| queue.pop()).position(|item| item == A);
    assert_eq!(waited, Some(DEBT_MAX as usize + 1));

    queue.charge(usize::MAX);
    assert_eq!(queue.extract(|_| true).len(), 935);
    assert!(queue.lanes.is_empty() && queue.places.is_empty());
}

#[test]
fn a_turn_that_reaches_the_limit_continues_in_the_next_call() {
    let mut queue = queue(&[3, 1]);
    for tenant in [A, B].repeat(100) {
        queue.push(tenant, 10, ());
    }
    let mut serve = || {
        let mut items = 0;
        let tenant = queue.serve(2 * QUANTUM, |()| {
            items += 1;
            90
        });
        (tenant.unwrap(), items)
    };
    assert_eq!([serve(), serve(), serve()], [(A, 20), (A, 10), (B, 10)]);
}

#[derive(Clone, Debug)]
enum Step {
    Push(u64, usize),
    PushFront(u64, usize),
    Pop(usize),
    PopExcept(u64),
    Serve(usize),
    Extract(usize),
    ExtractFront(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let (tenant, cost) = (0u64..5, 0..5 * QUANTUM);
    prop_oneof![
        8 => (tenant.clone(), cost.clone()).prop_map(|(tenant, cost)| Step::Push(tenant, cost)),
        1 => (tenant.clone(), cost.clone()).prop_map(|(tenant, cost)| Step::PushFront(tenant, cost)),
        3 => cost.clone().prop_map(Step::Pop),
        2 => tenant.prop_map(Step::PopExcept),
        1 => cost.prop_map(Step::Serve),
        1 => (2usize..9).prop_map(Step::Extract),
        1 => (2usize..9).prop_map(Step::ExtractFront),
    ]
}

/// Asserts that the tenants have done the same work per weight, up to `slack`.
fn assert_shares(done: &[usize], weights: &[u64], slack: usize) {
    let shares = (done.iter().zip(weights)).map(|(done, weight)| done / *weight as usize);
    let (least, most) = (shares.clone().min().unwrap(), shares.max().unwrap());
    assert!(most - least <= slack, "{done:?} for {weights:?}");
}

proptest! {
    #[test]
    fn behaves_like_one_plain_queue_per_tenant(
        weights in vec(1u64..=100, 0..5),
        steps in vec(step(), 0..300),
    ) {
        let mut queue = queue::<(u64, usize)>(&weights);
        // Close to the wrap-around.
        queue.left = usize::MAX - 3;
        let mut model: BTreeMap<u64, VecDeque<usize>> = BTreeMap::new();
        let mut costs = vec![0; steps.len()];
        for (n, step) in steps.into_iter().enumerate() {
            let mut taken = Vec::new();
            match step {
                Step::Push(tenant, cost) => {
                    queue.push(TenantNumber(tenant), cost, (tenant, n));
                    costs[n] = cost.max(1);
                    model.entry(tenant).or_default().push_back(n);
                }
                Step::PushFront(tenant, cost) => {
                    queue.push_front(TenantNumber(tenant), cost, (tenant, n));
                    costs[n] = cost.max(1);
                    model.entry(tenant).or_default().push_front(n);
                }
                Step::Pop(more) => {
                    let (is_empty, next) = (queue.is_empty(), queue.peek().copied());
                    prop_assert_eq!((queue.pop(), next.is_none()), (next, is_empty));
                    queue.charge(more);
                    taken.extend(next);
                }
                Step::PopExcept(except) => {
                    let next = queue.pop_if(|tenant| tenant.0 != except);
                    let waits = model.iter().any(|(key, items)| *key != except && !items.is_empty());
                    prop_assert_eq!(next.map(|item| item.0 != except), waits.then_some(true));
                    taken.extend(next);
                }
                Step::Serve(limit) => {
                    let tenant = queue.serve(limit, |item| {
                        taken.push(item);
                        n
                    });
                    prop_assert_eq!(tenant.is_none(), taken.is_empty());
                    prop_assert!(taken.iter().all(|item| Some(TenantNumber(item.0)) == tenant));
                }
                Step::Extract(every) => {
                    queue.extract(|item| item.1 % every == 0);
                    model.values_mut().for_each(|items| items.retain(|n| n % every != 0));
                }
                Step::ExtractFront(every) => taken = queue.extract_front(|item| item.1 % every == 0),
            }
            for (tenant, n) in taken {
                prop_assert_eq!(model.entry(tenant).or_default().pop_front(), Some(n));
            }
            prop_assert_eq!(queue.len(), model.values().map(VecDeque::len).sum::<usize>());
            prop_assert_eq!(queue.iter_mut().count(), queue.len());
            let cost = |items: &VecDeque<usize>| items.iter().map(|n| costs[*n]).sum::<usize>();
            for (tenant, items) in &model {
                prop_assert_eq!(queue.cost_of(&TenantNumber(*tenant)), cost(items));
            }
            prop_assert_eq!(queue.cost(), model.values().map(cost).sum::<usize>());
        }
        while let Some((tenant, n)) = queue.pop() {
            prop_assert_eq!(model.entry(tenant).or_default().pop_front(), Some(n));
        }
        prop_assert!(model.values().all(VecDeque::is_empty));
        prop_assert!(queue.lanes.is_empty() && queue.places.is_empty());
    }

    /// Each tenant replaces its items as they leave. Neither their number nor their costs change its share.
    #[test]
    fn busy_tenants_get_shares_by_weight(
        tenants in vec((1u64..=8, 1usize..20, 50..3 * QUANTUM, any::<bool>()), 2..6),
    ) {
        let weights: Vec<u64> = tenants.iter().map(|tenant| tenant.0).collect();
        let mut queue = queue(&weights);
        let push = |queue: &mut FairQueue<usize>, n: usize| {
            let (_, _, cost, is_known) = tenants[n];
            queue.push(TenantNumber(n as u64), if is_known { cost } else { 1 }, n);
        };
        for (n, (_, items, ..)) in tenants.iter().enumerate() {
            (0..*items).for_each(|_| push(&mut queue, n));
        }
        let mut done = vec![0; tenants.len()];
        for _ in 0..3_000 {
            let n = queue.pop().unwrap();
            let (_, _, cost, is_known) = tenants[n];
            if !is_known {
                queue.charge(cost - 1);
            }
            done[n] += cost;
            push(&mut queue, n);
        }
        // One turn, the credit saved for one item, and the debt of one item.
        assert_shares(&done, &weights, QUANTUM + 2 * 3 * QUANTUM);
    }
}
