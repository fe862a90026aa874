//! Parcels that wait to be sent. Tenants take turns by bytes, so that one that floods the lane delays
//! only itself; the parcels of a tenant stay in order.

use bifrust_fair_queue::{Admission, FairQueue, Weights};
use bifrust_model::TenantNumber;
use bytes::Bytes;

use crate::parcel::{Done, LARGE_BYTES, Open, Outcome};
use crate::terms::Terms;
use crate::wire::PARCELS_MAX;

/// Bytes that a tenant of weight 1 may send per turn.
const QUANTUM: u32 = 32 << 10;

/// Bytes that a tenant of weight 1 may have sent and not acknowledged while several tenants have traffic.
const NARROW_WINDOW: usize = 64 << 10;

/// The limit at other times. The first message of a tenant that was idle waits behind at most this many bytes.
const WIDE_WINDOW: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Queue<W> {
    parcels: FairQueue<Queued<W>>,
    admission: Admission,
    /// No parcel has waited for longer than since this time.
    oldest_ms: u64,
}

#[derive(Debug)]
struct Queued<W> {
    tenant: u64,
    open: Open<W>,
    body: Bytes,
    since_ms: u64,
}

/// The parcels of one batch.
#[derive(Debug)]
pub(super) struct Load<W> {
    pub(super) tenants: Vec<u64>,
    pub(super) bodies: Vec<Bytes>,
    pub(super) open: Vec<Open<W>>,
}

impl<W> Queue<W> {
    pub(super) fn new(weights: Weights) -> Self {
        Self {
            parcels: FairQueue::new(QUANTUM, weights.clone()),
            admission: Admission::new(weights),
            oldest_ms: u64::MAX,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parcels.is_empty()
    }

    /// Bytes that wait for this tenant.
    pub(super) fn bytes_of(&self, tenant: u64) -> usize {
        self.parcels.cost_of(&TenantNumber(tenant))
    }

    /// Time at which [`expire`](Self::expire) must be called.
    pub(super) fn due_ms(&self, terms: &Terms) -> u64 {
        self.oldest_ms.saturating_add(terms.queued_max_ms)
    }

    pub(super) fn push(&mut self, now_ms: u64, tenant: u64, body: Bytes, open: Open<W>) {
        let bytes = open.charge.bytes();
        let queued = Queued {
            tenant,
            open,
            body,
            since_ms: now_ms,
        };
        self.parcels.push(TenantNumber(tenant), bytes, queued);
        self.oldest_ms = self.oldest_ms.min(now_ms);
    }

    /// Removes the parcels of the next batch: at least one, if a tenant has any and room in its window.
    pub(super) fn load(&mut self, terms: &Terms) -> Load<W> {
        let mut load = Load {
            tenants: Vec::new(),
            bodies: Vec::new(),
            open: Vec::new(),
        };
        let window = if self.admission.weights().is_contended() {
            NARROW_WINDOW
        } else {
            WIDE_WINDOW
        };
        let mut bytes = 0;
        while bytes < terms.batch_bytes && load.open.len() < PARCELS_MAX {
            let admits = |tenant: &_| self.admission.admits(*tenant, window);
            let is_large = |it: &Queued<W>| it.body.len() > LARGE_BYTES;
            if !load.open.is_empty() && self.parcels.peek_if(admits).is_some_and(is_large) {
                break;
            }
            let Some(mut queued) = self.parcels.pop_if(admits) else {
                break;
            };
            let (cost, is_alone) = (queued.open.charge.bytes(), is_large(&queued));
            queued.open.admitted = self.admission.begin(TenantNumber(queued.tenant), cost);
            bytes += cost;
            load.tenants.push(queued.tenant);
            load.bodies.push(queued.body);
            load.open.push(queued.open);
            if is_alone {
                break;
            }
        }
        if self.is_empty() {
            self.oldest_ms = u64::MAX;
        }
        load
    }

    /// Leaves a time out of the time that the parcels have waited.
    pub(super) fn postpone(&mut self, by_ms: u64) {
        for queued in self.parcels.iter_mut() {
            queued.since_ms += by_ms;
        }
        self.oldest_ms = self.oldest_ms.saturating_add(by_ms);
    }

    /// Counts the age of the parcels from now on: the other node is back.
    pub(super) fn restart(&mut self, now_ms: u64) {
        for queued in self.parcels.iter_mut() {
            queued.since_ms = now_ms;
        }
        if !self.is_empty() {
            self.oldest_ms = now_ms;
        }
    }

    /// The other node does not answer: ends the parcels that do not wait for it.
    pub(super) fn end_impatient(&mut self, outcome: Outcome, done: &mut Vec<Done<W>>) {
        let impatient = self.parcels.extract(|queued| !queued.open.waits);
        done.extend(impatient.into_iter().map(|queued| queued.open.end(outcome)));
        if self.is_empty() {
            self.oldest_ms = u64::MAX;
        }
    }

    /// Ends the parcels that have waited for too long.
    pub(super) fn expire(&mut self, now_ms: u64, terms: &Terms, done: &mut Vec<Done<W>>) {
        if now_ms < self.due_ms(terms) {
            return;
        }
        let mut oldest_ms = u64::MAX;
        let late = self.parcels.extract_front(|queued| {
            let is_due = now_ms >= queued.since_ms + terms.queued_max_ms;
            if !is_due {
                oldest_ms = oldest_ms.min(queued.since_ms);
            }
            is_due
        });
        done.extend(
            late.into_iter()
                .map(|queued| queued.open.end(Outcome::Late)),
        );
        self.oldest_ms = oldest_ms;
    }

    /// Ends all parcels.
    pub(super) fn clear(&mut self, outcome: Outcome, done: &mut Vec<Done<W>>) {
        let all = self.parcels.extract(|_| true);
        done.extend(all.into_iter().map(|queued| queued.open.end(outcome)));
        self.oldest_ms = u64::MAX;
    }
}

#[cfg(test)]
mod tests {
    use bifrust_fair_queue::Weight;
    use bifrust_model::TenantName;

    use super::*;
    use crate::memory::Memory;

    fn push(queue: &mut Queue<u32>, memory: &Memory, tenant: u64, waiter: u32, bytes: usize) {
        let open = Open {
            admitted: Default::default(),
            waiter,
            messages: 1,
            charge: memory.take(bytes, 0).unwrap(),
            waits: false,
        };
        queue.push(u64::from(waiter), tenant, Bytes::new(), open);
    }

    fn one_by_one(queue: &mut Queue<u32>) -> Vec<u32> {
        let one = Terms {
            batch_bytes: 1,
            ..Terms::PUBLISHES
        };
        let next = || Some(queue.load(&one).open.pop()?.waiter);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn flooding_tenant_delays_itself() {
        let (mut queue, memory) = (Queue::new(Weights::default()), Memory::new(1 << 30));
        let turn = usize::try_from(QUANTUM).unwrap();
        for waiter in 0..40 {
            push(&mut queue, &memory, 1, waiter, turn / 4);
        }
        push(&mut queue, &memory, 2, 100, turn * 4);
        push(&mut queue, &memory, 2, 101, 1);
        push(&mut queue, &memory, 3, 102, 1);
        let order = one_by_one(&mut queue);
        let place = |waiter| order.iter().position(|one| *one == waiter).unwrap();
        assert!(place(102) <= 4, "{order:?}");
        // The large parcel needs four turns.
        assert!(place(100) == 17 && place(101) > 17, "{order:?}");
        assert_eq!(order.len(), 43);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_large_parcel_has_a_batch_of_its_own() {
        let (mut queue, memory) = (Queue::new(Weights::default()), Memory::new(1 << 30));
        for (waiter, bytes) in (0..).zip([1, LARGE_BYTES, LARGE_BYTES + 1, LARGE_BYTES + 1, 1, 1]) {
            let charge = memory.take(bytes, 0).unwrap();
            let open = Open {
                admitted: Default::default(),
                waiter,
                messages: 1,
                charge,
                waits: false,
            };
            queue.push(0, 1, vec![0; bytes].into(), open);
        }
        let batches = [(); 4].map(|()| queue.load(&Terms::PUBLISHES).open.len());
        assert_eq!(batches, [2, 1, 1, 2]);
    }

    #[test]
    fn tenants_send_by_weight() {
        let weights = Weights::default();
        let name = TenantName::new("heavy").unwrap();
        weights.set(TenantNumber(2), &name, Weight::new(3).unwrap());
        let (mut queue, memory) = (Queue::new(weights), Memory::new(1 << 30));
        for tenant in [1, 2].repeat(10) {
            push(&mut queue, &memory, tenant.into(), tenant, QUANTUM as usize);
        }
        assert_eq!(one_by_one(&mut queue)[..8], [1, 2, 2, 2, 1, 2, 2, 2]);
    }

    #[test]
    fn parcels_that_wait_too_long_end() {
        let (mut queue, memory) = (Queue::new(Weights::default()), Memory::new(1 << 20));
        for waiter in 0..6 {
            push(&mut queue, &memory, u64::from(waiter % 2), waiter, 10);
        }
        let terms = Terms::PUBLISHES;
        assert_eq!(queue.due_ms(&terms), terms.queued_max_ms);
        let mut done = Vec::new();
        queue.expire(terms.queued_max_ms + 3, &terms, &mut done);
        let mut ended: Vec<_> = done.iter().map(|done| done.waiter).collect();
        ended.sort_unstable();
        assert_eq!(ended, [0, 1, 2, 3]);
        assert_eq!(queue.due_ms(&terms), terms.queued_max_ms + 4);
        assert_eq!((queue.bytes_of(0), memory.used()), (10, 20));
        queue.clear(Outcome::Down, &mut done);
        assert_eq!((done.len(), queue.due_ms(&terms)), (6, u64::MAX));
    }
}
