//! Limits how many route changes are in flight; further ones wait here, in order per tenant.
//!
//! When thousands of clients reconnect at once, they need more route changes than the range can
//! queue. Without this limit the range would refuse some, and their clients would get an error.
//! Code that changes routes for many sessions therefore asks here when it may send the next call.
//! The number of waiting calls is bounded by the filters that these sessions may have.

use std::collections::VecDeque;

use ahash::RandomState;
use bifrust_fair_queue::{FairQueue, Key as _, Weights};
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

/// Calls that all users together may have in flight: half of what the range can queue.
const OUT_MAX: usize = 32_768;

/// Calls in flight and waiting calls. Tenants that may send a call take turns by weight.
pub struct RouteCalls<C> {
    lanes: HashMap<TenantNumber, Lane<C>, RandomState>,
    /// Has one item for each tenant that may have a call to send.
    ready: FairQueue<TenantNumber>,
    out: usize,
    out_max: usize,
    weights: Weights,
}

/// The calls of one tenant.
struct Lane<C> {
    out: usize,
    /// Maximum number of calls in flight. Shrinks when the range refuses a call, and grows with
    /// each completed one.
    window: usize,
    waiting: VecDeque<C>,
    /// Set after a refusal with nothing in flight: no call is sent until [`RouteCalls::wake`].
    is_asleep: bool,
    /// Whether the tenant is in [`RouteCalls::ready`].
    is_ready: bool,
}

impl<C> RouteCalls<C> {
    /// A limit for one of `callers` users that share the total.
    pub fn new(callers: usize, weights: Weights) -> Self {
        Self::within((OUT_MAX / callers.max(1)).max(2), weights)
    }

    fn within(out_max: usize, weights: Weights) -> Self {
        Self {
            lanes: HashMap::default(),
            ready: FairQueue::new(1, weights.clone()),
            out: 0,
            out_max,
            weights,
        }
    }

    /// Queues a call behind the tenant's other waiting calls.
    pub fn add(&mut self, tenant: TenantNumber, call: C) {
        self.lane(tenant).waiting.push_back(call);
        self.mark_ready(tenant);
    }

    /// Returns the next call to send, if one may be sent now. It counts as in flight until
    /// [`Self::ended`] or [`Self::refused`].
    pub fn begin(&mut self) -> Option<(TenantNumber, C)> {
        while self.out < self.out_max {
            let tenant = self.ready.pop()?;
            let lane = self.lane(tenant);
            lane.is_ready = false;
            if lane.is_asleep || lane.out >= lane.window {
                continue;
            }
            let Some(call) = lane.waiting.pop_front() else {
                self.rest(tenant);
                continue;
            };
            lane.out += 1;
            self.out += 1;
            self.mark_ready(tenant);
            return Some((tenant, call));
        }
        None
    }

    /// Records that a call has completed.
    pub fn ended(&mut self, tenant: TenantNumber) {
        let window_max = self.window_max(tenant);
        let lane = self.come_back(tenant);
        lane.window = (lane.window + 1).min(window_max);
        self.mark_ready(tenant);
    }

    /// Queues a call again that the range refused for lack of room, and lowers the tenant's limit.
    /// If this returns true, nothing of the tenant is in flight: call [`Self::wake`] after a pause.
    pub fn refused(&mut self, tenant: TenantNumber, call: C) -> bool {
        let lane = self.come_back(tenant);
        lane.window = (lane.out / 2).max(1);
        lane.waiting.push_front(call);
        lane.is_asleep = lane.out == 0;
        lane.is_asleep
    }

    /// Lets a tenant continue that waited after a refusal.
    pub fn wake(&mut self, tenant: TenantNumber) {
        if let Some(lane) = self.lanes.get_mut(&tenant) {
            lane.is_asleep = false;
            self.mark_ready(tenant);
        }
    }

    /// Maximum number of calls in flight per tenant: its window, because in a cluster each change is followed by
    /// messages to all nodes, which have no turns. At least half of the total stays free for other tenants.
    fn window_max(&self, tenant: TenantNumber) -> usize {
        let weight = usize::from(tenant.weight(&self.weights).get());
        (self.out_max / 2).min(bifrust_kv::admission_window(&self.weights) * weight)
    }

    fn lane(&mut self, tenant: TenantNumber) -> &mut Lane<C> {
        let window = self.window_max(tenant);
        self.lanes.entry(tenant).or_insert_with(|| Lane {
            out: 0,
            window,
            waiting: VecDeque::new(),
            is_asleep: false,
            is_ready: false,
        })
    }

    fn come_back(&mut self, tenant: TenantNumber) -> &mut Lane<C> {
        self.out = self.out.saturating_sub(1);
        let lane = self.lane(tenant);
        lane.out = lane.out.saturating_sub(1);
        lane
    }

    fn mark_ready(&mut self, tenant: TenantNumber) {
        let lane = self.lane(tenant);
        if !lane.is_ready {
            lane.is_ready = true;
            self.ready.push(tenant, 1, tenant);
        }
    }

    /// Removes a tenant without calls.
    fn rest(&mut self, tenant: TenantNumber) {
        if self.lanes.get(&tenant).is_some_and(|lane| lane.out == 0) {
            self.lanes.remove(&tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: TenantNumber = TenantNumber(1);
    const TWO: TenantNumber = TenantNumber(2);

    fn take(calls: &mut RouteCalls<usize>) -> Vec<usize> {
        std::iter::from_fn(|| calls.begin().map(|(_, at)| at)).collect()
    }

    fn of_one(count: usize) -> RouteCalls<usize> {
        let mut calls = RouteCalls::within(4, Weights::default());
        (0..count).for_each(|at| calls.add(ONE, at));
        calls
    }

    #[test]
    fn a_tenant_has_few_calls_in_flight_while_others_compete() {
        let weights = Weights::default();
        weights.set_contended(true);
        let mut calls = RouteCalls::new(1, weights);
        (0..1_000).for_each(|at| calls.add(ONE, at));
        assert_eq!(take(&mut calls).len(), 64);
        calls.ended(ONE);
        assert_eq!(take(&mut calls), [64]);
    }

    #[test]
    fn half_of_all_is_for_one_tenant_and_the_rest_waits_in_order() {
        let mut calls = of_one(5);
        assert_eq!(take(&mut calls), [0, 1]);
        calls.add(TWO, 10);
        calls.add(TWO, 11);
        assert_eq!(take(&mut calls), [10, 11]);
        calls.ended(ONE);
        calls.ended(ONE);
        assert_eq!(take(&mut calls), [2, 3]);
        calls.ended(TWO);
        calls.ended(TWO);
        assert!(take(&mut calls).is_empty());
        calls.ended(ONE);
        calls.ended(ONE);
        assert_eq!(take(&mut calls), [4]);
        calls.ended(ONE);
        assert!(take(&mut calls).is_empty());
        assert!(calls.lanes.is_empty() && calls.ready.is_empty() && calls.out == 0);
    }

    #[test]
    fn tenants_send_calls_by_weight() {
        let weights = Weights::default();
        let name = bifrust_model::TenantName::new("two").unwrap();
        weights.set(TWO, &name, bifrust_fair_queue::Weight::new(3).unwrap());
        let mut calls = RouteCalls::within(100, weights);
        for _ in 0..20 {
            calls.add(ONE, 1);
            calls.add(TWO, 2);
        }
        assert_eq!(take(&mut calls)[..8], [1, 2, 2, 2, 1, 2, 2, 2]);
    }

    #[test]
    fn one_that_was_refused_goes_again_when_another_ends() {
        let mut calls = of_one(4);
        assert_eq!(take(&mut calls), [0, 1]);
        assert!(!calls.refused(ONE, 1));
        assert!(take(&mut calls).is_empty());
        calls.ended(ONE);
        assert_eq!(take(&mut calls), [1, 2]);
    }

    #[test]
    fn when_all_were_refused_the_tenant_waits_to_be_woken() {
        let mut calls = of_one(3);
        assert_eq!(take(&mut calls), [0, 1]);
        assert!(!calls.refused(ONE, 0));
        assert!(calls.refused(ONE, 1));
        calls.add(ONE, 3);
        assert!(take(&mut calls).is_empty());
        calls.wake(ONE);
        assert_eq!(take(&mut calls), [1]);
        calls.ended(ONE);
        assert_eq!(take(&mut calls), [0, 2]);
        calls.wake(TWO);
        assert!(!calls.lanes.contains_key(&TWO));
    }
}
