//! The connections that wait to read stored messages. Tenants take turns, and so do the lanes of each tenant.
//!
//! A lane serves its two ends alternately. The oldest connection is sure to get its turn, and a client that arrives behind a
//! crowd does not have to wait for all of it.

use std::collections::VecDeque;

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use super::{Feed, Lane};
use crate::id::ConnectionId;

type Waiter = (ConnectionId, Feed);

#[derive(Default)]
pub(super) struct Line {
    tenants: HashMap<TenantNumber, Lanes, RandomState>,
    /// The same tenants, the next one first.
    order: VecDeque<TenantNumber>,
}

#[derive(Default)]
struct Lanes {
    lanes: [Waiters; Lane::ALL.len()],
    next: usize,
}

#[derive(Default)]
struct Waiters {
    /// Sorted by the time of the request.
    list: VecDeque<(u64, Waiter)>,
    has_served_oldest: bool,
}

impl Lanes {
    fn pop(&mut self, admits: impl Fn(Lane) -> bool) -> Option<Waiter> {
        let count = self.lanes.len();
        let mut turns = (self.next..self.next + count).map(|at| at % count);
        let at = turns.find(|at| !self.lanes[*at].list.is_empty() && admits(Lane::ALL[*at]))?;
        self.next = at + 1;
        let waiters = &mut self.lanes[at];
        waiters.has_served_oldest ^= true;
        let served = if waiters.has_served_oldest {
            waiters.list.pop_front()
        } else {
            waiters.list.pop_back()
        };
        served.map(|(_, waiter)| waiter)
    }

    fn is_empty(&self) -> bool {
        self.lanes.iter().all(|lane| lane.list.is_empty())
    }
}

impl Line {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn has(&self, tenant: TenantNumber, lane: Lane) -> bool {
        (self.tenants.get(&tenant)).is_some_and(|it| !it.lanes[lane as usize].list.is_empty())
    }

    pub(super) fn push(&mut self, tenant: TenantNumber, lane: Lane, since_ms: u64, waiter: Waiter) {
        let lanes = self.tenants.entry(tenant).or_insert_with(|| {
            self.order.push_back(tenant);
            Lanes::default()
        });
        let list = &mut lanes.lanes[lane as usize].list;
        let at = list.partition_point(|(other_ms, _)| *other_ms <= since_ms);
        list.insert(at, (since_ms, waiter));
    }

    /// Takes the next connection of a lane that `admits` accepts. Tenants that are passed over keep their places.
    pub(super) fn pop(&mut self, admits: impl Fn(TenantNumber, Lane) -> bool) -> Option<Waiter> {
        let (at, waiter, is_empty) = self.order.iter().enumerate().find_map(|(at, tenant)| {
            let lanes = self.tenants.get_mut(tenant)?;
            Some((at, lanes.pop(|it| admits(*tenant, it))?, lanes.is_empty()))
        })?;
        let tenant = self.order.remove(at)?;
        if is_empty {
            self.tenants.remove(&tenant);
        } else {
            self.order.push_back(tenant);
        }
        Some(waiter)
    }

    /// Removes the connections that have ended.
    pub(super) fn retain(&mut self, is_open: impl Fn(ConnectionId) -> bool) {
        self.tenants.retain(|_, tenant| {
            for lane in &mut tenant.lanes {
                lane.list.retain(|(_, (id, _))| is_open(*id));
            }
            !tenant.is_empty()
        });
        self.order.retain(|it| self.tenants.contains_key(it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_lanes_and_the_ends_of_a_lane_take_turns() {
        let mut line = Line::default();
        for (tenant, lane, slots) in [
            (1, Lane::SlowLarge, 0..5),
            (1, Lane::FastLarge, 10..11),
            (2, Lane::Small, 20..22),
            (3, Lane::SlowSmall, 30..31),
        ] {
            for slot in slots.rev() {
                let generation = 0;
                let waiter = (ConnectionId { slot, generation }, Feed::Queue);
                line.push(TenantNumber(tenant), lane, slot.into(), waiter);
            }
        }
        let served = std::iter::from_fn(|| line.pop(|_, lane| lane != Lane::SlowSmall));
        let slots = Vec::from_iter(served.map(|(id, _)| id.slot));
        assert_eq!(slots, [10, 20, 0, 21, 4, 1, 3, 2]);
        assert!(!line.is_empty());
        line.retain(|id| id.slot != 30);
        assert!(line.is_empty());
    }
}
