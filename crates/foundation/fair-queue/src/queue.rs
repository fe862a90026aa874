//! Weighted deficit round robin.

use std::collections::VecDeque;

use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::{Key, Weights};

/// Maximum number of emptied lanes whose memory is kept for reuse.
const SPARE_LANES_MAX: usize = 16;

/// Maximum capacity in items of a lane whose memory is kept.
const SPARE_ITEMS_MAX: usize = 1_024;

/// Maximum debt of a lane, in quanta. It bounds how many rounds a tenant has to skip.
const DEBT_MAX: i64 = 64;

/// Waiting items in one lane per tenant. A lane keeps the order of its items.
///
/// The lanes take turns. A turn adds the quantum times the tenant's weight to the lane's credit, and lasts while the
/// credit covers the cost of the next item. A lane that is alone never waits, and costs no hash look-up.
///
/// An emptied lane stays until its turn is over and its debt is paid, so a tenant that has only one item waiting at a
/// time gets its share too. A call that finds the whole queue empty removes all lanes.
#[derive(Debug)]
pub struct FairQueue<T, K = TenantNumber> {
    /// In the order of their turns; the first one has its turn.
    lanes: VecDeque<Lane<T, K>>,
    /// The index of each lane, plus `left`.
    places: HashMap<K, usize>,
    /// Number of times that a lane has left the front. Wraps around.
    left: usize,
    /// Whether the first lane has received the credit for this turn.
    has_begun: bool,
    len: usize,
    /// The cost of all items.
    cost: usize,
    quantum: i64,
    weights: Weights,
    spare: Vec<VecDeque<(u32, T)>>,
}

#[derive(Debug)]
struct Lane<T, K> {
    key: K,
    /// The items with their costs.
    items: VecDeque<(u32, T)>,
    cost: usize,
    /// Below 0 if items have cost more than was known before.
    credit: i64,
}

impl<T, K: Key> FairQueue<T, K> {
    /// An empty queue. `quantum` is the cost that a tenant of weight 1 may spend per turn.
    pub fn new(quantum: u32, weights: Weights) -> Self {
        Self {
            lanes: VecDeque::new(),
            places: HashMap::new(),
            left: 0,
            has_begun: false,
            len: 0,
            cost: 0,
            quantum: quantum.max(1).into(),
            weights,
            spare: Vec::new(),
        }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The cost of all items.
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// The cost of one tenant's items.
    pub fn cost_of(&self, key: &K) -> usize {
        let place = self.places.get(key);
        place.map_or(0, |place| self.lanes[place.wrapping_sub(self.left)].cost)
    }

    /// Adds an item behind those of the same tenant. A cost of 0 counts as 1.
    #[inline]
    pub fn push(&mut self, key: K, cost: usize, item: T) {
        let cost = clamp(cost);
        self.count_in(key, cost).items.push_back((cost, item));
    }

    /// Adds an item before those of the same tenant.
    pub fn push_front(&mut self, key: K, cost: usize, item: T) {
        let cost = clamp(cost);
        self.count_in(key, cost).items.push_front((cost, item));
    }

    /// The item that [`pop`](Self::pop) returns next.
    #[inline]
    pub fn peek(&mut self) -> Option<&T> {
        self.peek_if(|_| true)
    }

    /// The item that [`pop_if`](Self::pop_if) returns next. A following [`pop`](Self::pop) returns it too.
    #[inline]
    pub fn peek_if(&mut self, may: impl Fn(&K) -> bool) -> Option<&T> {
        let (_, item) = self.advance(may)?.items.front()?;
        Some(item)
    }

    /// Removes the next item.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        self.pop_if(|_| true)
    }

    /// Removes the next item of the tenants that `may` allows. The others lose their turn.
    #[inline]
    pub fn pop_if(&mut self, may: impl Fn(&K) -> bool) -> Option<T> {
        let lane = self.advance(may)?;
        let (cost, item) = lane.items.pop_front()?;
        lane.credit -= i64::from(cost);
        lane.cost -= cost as usize;
        self.cost -= cost as usize;
        self.len -= 1;
        Some(item)
    }

    /// Adds to the cost of the item that was removed last, for work that is only known afterwards. Call it before the
    /// next item is requested. What exceeds the tenant's credit shortens its next turns.
    pub fn charge(&mut self, cost: usize) {
        if let Some(lane) = self.lanes.front_mut() {
            let lowest = -DEBT_MAX * self.quantum;
            lane.credit = (lane.credit - i64::from(saturate(cost))).max(lowest);
        }
    }

    /// Lowers an earlier [`charge`](Self::charge) of a tenant to what the work has really cost.
    pub fn refund(&mut self, key: &K, charged: usize, cost: usize) {
        let Some(place) = self.places.get(key) else {
            return;
        };
        // What exceeded the limit of the debt was never charged.
        let charged = i64::from(saturate(charged)).min(DEBT_MAX * self.quantum);
        let excess = (charged - i64::from(saturate(cost))).max(0);
        // A lane that was alone has been forgiven its debt, and must not save up the refunds.
        let one_turn = self.quantum * i64::from(key.weight(&self.weights).get());
        let lane = &mut self.lanes[place.wrapping_sub(self.left)];
        lane.credit = (lane.credit + excess).min(one_turn.max(lane.credit));
    }

    /// Passes items of the next tenant to `handle` until its turn is over or they have cost `limit`. `handle` returns
    /// the additional cost of an item, as for [`charge`](Self::charge). Returns the tenant.
    #[inline]
    pub fn serve(&mut self, limit: usize, mut handle: impl FnMut(T) -> usize) -> Option<K> {
        let (lowest, quantum) = (-DEBT_MAX * self.quantum, self.quantum);
        let is_alone = self.lanes.len() == 1;
        let lane = self.advance(|_| true)?;
        if is_alone {
            lane.credit = lane.credit.max(quantum);
        }
        let stop = lane.credit - i64::from(clamp(limit));
        let (mut served, mut costs) = (0, 0);
        while lane.credit > stop
            && let Some((cost, item)) =
                (lane.items).pop_front_if(|(cost, _)| i64::from(*cost) <= lane.credit)
        {
            lane.credit -= i64::from(cost) + i64::from(saturate(handle(item)));
            served += 1;
            costs += cost as usize;
        }
        lane.credit = lane.credit.max(lowest);
        lane.cost -= costs;
        let key = lane.key.clone();
        self.cost -= costs;
        self.len -= served;
        Some(key)
    }

    /// Removes the items that `is_taken` chooses, without a charge. Those of a tenant keep their order.
    pub fn extract(&mut self, mut is_taken: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for lane in &mut self.lanes {
            for (cost, item) in std::mem::take(&mut lane.items) {
                if is_taken(&item) {
                    lane.cost -= cost as usize;
                    taken.push(item);
                } else {
                    lane.items.push_back((cost, item));
                }
            }
        }
        self.subtract(taken.len());
        taken
    }

    /// Like [`extract`](Self::extract), but stops in each lane at the first item that is not chosen.
    pub fn extract_front(&mut self, mut is_taken: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for lane in &mut self.lanes {
            while let Some((cost, item)) = lane.items.pop_front_if(|(_, item)| is_taken(item)) {
                lane.cost -= cost as usize;
                taken.push(item);
            }
        }
        self.subtract(taken.len());
        taken
    }

    /// All items, tenant by tenant.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let items = self.lanes.iter_mut().flat_map(|lane| &mut lane.items);
        items.map(|(_, item)| item)
    }

    fn subtract(&mut self, items: usize) {
        self.len -= items;
        self.cost = self.lanes.iter().map(|lane| lane.cost).sum();
        if self.len == 0 {
            self.close_all();
        }
    }

    /// Counts a new item, and returns its lane.
    #[inline]
    fn count_in(&mut self, key: K, cost: u32) -> &mut Lane<T, K> {
        self.len += 1;
        self.cost += cost as usize;
        let is_first = self.lanes.front().is_some_and(|lane| lane.key == key);
        let index = if is_first { 0 } else { self.find_or_open(key) };
        let lane = &mut self.lanes[index];
        lane.cost += cost as usize;
        lane
    }

    fn find_or_open(&mut self, key: K) -> usize {
        let place = self.places.entry(key).or_insert_with_key(|key| {
            self.lanes.push_back(Lane {
                key: key.clone(),
                items: self.spare.pop().unwrap_or_default(),
                cost: 0,
                credit: 0,
            });
            self.left.wrapping_add(self.lanes.len() - 1)
        });
        place.wrapping_sub(self.left)
    }

    /// Ends turns until the first lane may send its next item, and returns that lane.
    #[inline]
    fn advance(&mut self, may: impl Fn(&K) -> bool) -> Option<&mut Lane<T, K>> {
        if self.len == 0 {
            self.close_all();
            return None;
        }
        // Number of lanes in a row that have nothing to send, whatever their credit.
        let mut passed = 0;
        while passed < self.lanes.len() {
            let is_alone = self.lanes.len() == 1;
            let lane = self.lanes.front_mut()?;
            let cost = lane.items.front().map(|(cost, _)| i64::from(*cost));
            if cost.is_some() && !may(&lane.key) {
                passed += 1;
                self.rotate();
                continue;
            }
            if let (true, Some(cost)) = (is_alone, cost) {
                lane.credit = lane.credit.max(cost);
            } else if !self.has_begun {
                lane.credit += self.quantum * i64::from(lane.key.weight(&self.weights).get());
            }
            self.has_begun = true;
            match cost {
                Some(cost) if cost <= lane.credit => return self.lanes.front_mut(),
                Some(_) => {
                    passed = 0;
                    self.rotate();
                }
                None if lane.credit < 0 => {
                    passed += 1;
                    self.rotate();
                }
                None => self.close_first(),
            }
        }
        None
    }

    /// Ends the turn of the first lane.
    fn rotate(&mut self) {
        self.has_begun = false;
        let last = self.left.wrapping_add(self.lanes.len());
        let Some(mut lane) = self.lanes.pop_front() else {
            return;
        };
        // A lane saves credit only for its next item. Otherwise one that is passed over could build up a burst.
        let next = lane.items.front().map_or(0, |(cost, _)| i64::from(*cost));
        lane.credit = lane.credit.min(next);
        if let Some(place) = self.places.get_mut(&lane.key) {
            *place = last;
        }
        self.left = self.left.wrapping_add(1);
        self.lanes.push_back(lane);
    }

    #[inline]
    fn close_all(&mut self) {
        while !self.lanes.is_empty() {
            self.close_first();
        }
    }

    /// Removes the first lane, which is empty.
    fn close_first(&mut self) {
        self.has_begun = false;
        let Some(lane) = self.lanes.pop_front() else {
            return;
        };
        self.left = self.left.wrapping_add(1);
        self.places.remove(&lane.key);
        if self.spare.len() < SPARE_LANES_MAX && lane.items.capacity() <= SPARE_ITEMS_MAX {
            self.spare.push(lane.items);
        }
    }
}

fn saturate(cost: usize) -> u32 {
    u32::try_from(cost).unwrap_or(u32::MAX)
}

fn clamp(cost: usize) -> u32 {
    saturate(cost).max(1)
}

#[cfg(test)]
mod tests;
