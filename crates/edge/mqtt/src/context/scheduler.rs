//! Decides which connections may read now. Tenants take turns by weight, so that a tenant with many busy connections
//! delays only itself.
//!
//! A shard works in rounds. While the round has work left and no connection waits, a connection reads as soon as its
//! socket is ready, which costs two comparisons. Otherwise it waits in its tenant's lane. Between two rounds the shard
//! writes what it has collected, takes its mail, and asks the kernel which sockets are ready.

use bifrust_fair_queue::{FairQueue, Key, Weight, Weights};
use bifrust_model::TenantNumber;

use super::reads::READ_BUFFER;
use super::timer::STEP_MS;
use crate::id::ConnectionId;

/// Work that a packet counts in addition to its bytes. The unit of work is a byte that is read.
pub(crate) const PACKET_WORK: u64 = 64;

/// Work for delivering a message to one receiver.
pub(crate) const DELIVERY_WORK: u64 = 64;

/// Work for one step of a search for matching filters.
pub(crate) const MATCH_WORK: u64 = 16;

/// The same in the node's routes, where each step is a binary search.
pub(super) const ROUTE_WORK: u64 = 32;

/// Work for adding or removing one subscription.
pub(crate) const FILTER_WORK: u64 = 512;

/// Work for an entry of traces; each trace of the tenant gets a copy.
pub(crate) const TRACE_WORK: u64 = 512;

/// Work for the system calls of a connection's quantum or write. An arrival counts twice.
pub(crate) const SOCKET_WORK: u64 = 8 << 10;

/// Work of a tenant of weight 1 per quantum.
pub(crate) const QUANTUM: u32 = 32 << 10;

/// Work per round while one tenant has the shard to itself. Long rounds need fewer writes per message.
const ROUND_ALONE: u64 = 512 << 10;

/// Work per round while tenants share the shard. A quiet tenant's packet waits for about two rounds.
const ROUND_CONTENDED: u64 = 128 << 10;

/// The shard counts as contended for this many milliseconds after it has changed from one tenant to another.
const CONTENDED_MS: u64 = 10_000;

/// Owns a lane; `None` for the connections whose tenant is not known yet.
pub(crate) type Owner = Option<TenantNumber>;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Lane {
    Of(Owner),
    /// The connections that their peers have closed.
    Ended,
}

impl Key for Lane {
    fn weight(&self, weights: &Weights) -> Weight {
        match self {
            Self::Of(owner) => owner.weight(weights),
            Self::Ended => Weight::default(),
        }
    }
}

/// Limits the work of one connection in one quantum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    /// After this much work, nothing more is read from the socket.
    pub(crate) reads: u64,
    /// After this much work, packets that were already read wait for the next turn.
    pub(crate) packets: u64,
    /// What its system calls count.
    pub(crate) socket: u64,
}

impl Allowance {
    pub(crate) const ALONE: Self = Self {
        reads: 4 * READ_BUFFER as u64,
        // So high that only very costly packets reach it. Another tenant is not seen before it ends.
        packets: 16 << 20,
        // Less than they cost, so that a round has many connections.
        socket: SOCKET_WORK / 4,
    };
    /// For the last packets of a connection, which have no next turn. One of them may be a DISCONNECT.
    pub(crate) const LAST: Self = Self {
        packets: u64::MAX,
        ..Self::ALONE
    };
    const CONTENDED: Self = Self {
        reads: ROUND_CONTENDED,
        packets: ROUND_CONTENDED,
        socket: SOCKET_WORK,
    };
}

/// Divides the work of one shard among its tenants.
pub(crate) struct Scheduler {
    waiting: FairQueue<(Owner, ConnectionId), Lane>,
    /// The shard's total work at which this round ends.
    round_ends: u64,
    /// The tenant that worked last.
    latest: Owner,
    contended_until_ms: u64,
}

impl Scheduler {
    pub(crate) fn new(weights: Weights) -> Self {
        Self {
            waiting: FairQueue::new(QUANTUM, weights),
            round_ends: ROUND_ALONE,
            latest: None,
            contended_until_ms: 0,
        }
    }

    /// Notes that a tenant has work for the shard.
    #[inline]
    pub(crate) fn note(&mut self, owner: Owner, now_ms: u64) {
        if owner != self.latest
            && let Some(tenant) = owner
            && self.latest.replace(tenant).is_some()
        {
            self.contended_until_ms = now_ms + CONTENDED_MS;
        }
    }

    /// Notes that other tenants use the node or its cluster, whose cores they share with this shard.
    pub(crate) fn note_others(&mut self, now_ms: u64) {
        self.contended_until_ms = self.contended_until_ms.max(now_ms + 2 * STEP_MS);
    }

    /// Whether several tenants have used the shard or the cluster lately.
    #[inline]
    pub(crate) fn is_contended(&self, now_ms: u64) -> bool {
        now_ms < self.contended_until_ms
    }

    /// Whether a connection may read without waiting. `work` is the shard's total.
    #[inline]
    pub(crate) fn is_free(&self, work: u64) -> bool {
        work < self.round_ends && self.waiting.is_empty()
    }

    #[inline]
    pub(crate) fn allowance(&self, now_ms: u64) -> Allowance {
        if self.is_contended(now_ms) {
            Allowance::CONTENDED
        } else {
            Allowance::ALONE
        }
    }

    /// Queues a connection behind the waiting ones of its tenant.
    pub(crate) fn wait(&mut self, owner: Owner, id: ConnectionId) {
        self.waiting.push(Lane::Of(owner), 1, (owner, id));
    }

    /// Queues a connection that its peer has closed. When thousands end at once, their tenant's other clients and the
    /// CONNECTs of all tenants must not wait behind them.
    pub(crate) fn wait_ended(&mut self, id: ConnectionId) {
        self.waiting.push(Lane::Ended, 1, (None, id));
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn begin_round(&mut self, work: u64, now_ms: u64) {
        let is_contended = self.is_contended(now_ms);
        self.round_ends = work
            + if is_contended {
                ROUND_CONTENDED
            } else {
                ROUND_ALONE
            };
    }

    /// The next connection in this round.
    pub(crate) fn next(&mut self, work: u64) -> Option<(Owner, ConnectionId)> {
        (work < self.round_ends).then(|| self.waiting.pop())?
    }

    /// Counts the work of the connection that [`next`](Self::next) returned.
    pub(crate) fn charge(&mut self, work: u64) {
        (self.waiting).charge(usize::try_from(work).unwrap_or(usize::MAX));
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;

    const FLOOD: Owner = Some(TenantNumber(1));
    const OTHER: Owner = Some(TenantNumber(2));

    /// A shard whose connections always have more to read.
    struct Bed {
        scheduler: Scheduler,
        work: u64,
    }

    impl Bed {
        /// Each tenant comes with its number of connections.
        fn new(weights: Weights, tenants: &[(Owner, u32)]) -> Self {
            let mut bed = Self {
                scheduler: Scheduler::new(weights),
                work: 0,
            };
            for (owner, connections) in tenants {
                (0..*connections).for_each(|slot| bed.arrive(*owner, slot));
            }
            bed
        }

        fn arrive(&mut self, owner: Owner, slot: u32) {
            self.scheduler.note(owner, 0);
            let generation = 0;
            self.scheduler
                .wait(owner, ConnectionId { slot, generation });
        }

        /// Runs rounds in which each turn of a connection is this much work. Returns the turns.
        fn run(&mut self, rounds: usize, work: impl Fn(Owner) -> u64) -> Vec<(Owner, u32)> {
            let mut served = Vec::new();
            for _ in 0..rounds {
                self.scheduler.begin_round(self.work, 0);
                while let Some((owner, id)) = self.scheduler.next(self.work) {
                    served.push((owner, id.slot));
                    self.work += work(owner);
                    self.scheduler.wait(owner, id);
                    self.scheduler.charge(work(owner));
                }
            }
            served
        }
    }

    fn turns_of(owner: Owner, served: &[(Owner, u32)]) -> usize {
        served.iter().filter(|turn| turn.0 == owner).count()
    }

    #[test]
    fn a_new_tenant_reads_in_the_next_round_of_a_flood() {
        let mut bed = Bed::new(Weights::default(), &[(FLOOD, 5_000)]);
        bed.run(3, |_| SOCKET_WORK);
        assert!(!bed.scheduler.is_free(bed.work));
        bed.arrive(OTHER, 0);
        assert!(turns_of(OTHER, &bed.run(1, |_| SOCKET_WORK)) > 0);
    }

    #[test]
    fn a_new_connection_does_not_wait_behind_closed_ones() {
        let (mut bed, generation) = (Bed::new(Weights::default(), &[]), 0);
        (0..5_000).for_each(|slot| bed.scheduler.wait_ended(ConnectionId { slot, generation }));
        bed.arrive(None, 5_000);
        assert!(bed.run(1, |_| SOCKET_WORK).contains(&(None, 5_000)));
    }

    #[test]
    fn the_connections_of_one_tenant_take_turns_too() {
        let mut bed = Bed::new(Weights::default(), &[(FLOOD, 50)]);
        let slots = bed.run(100, |_| ROUND_ALONE).into_iter().map(|turn| turn.1);
        assert!(slots.eq((0..50).chain(0..50)));
    }

    #[test]
    fn work_is_shared_by_weight_and_not_by_connections() {
        let weights = Weights::default();
        let name = TenantName::new("other").unwrap();
        weights.set(TenantNumber(2), &name, Weight::new(3).unwrap());
        let mut bed = Bed::new(weights, &[(FLOOD, 100), (OTHER, 1)]);
        // A turn of the flood is ten times as much work, and more than its quantum.
        let served = bed.run(1_000, |owner| if owner == FLOOD { 100_000 } else { 10_000 });
        let (flood, other) = (turns_of(FLOOD, &served), turns_of(OTHER, &served));
        assert!((29 * flood..31 * flood).contains(&other), "{flood} {other}");
    }

    #[test]
    fn turns_are_short_only_while_tenants_share_the_shard() {
        let mut scheduler = Scheduler::new(Weights::default());
        let alone = scheduler.allowance(0);
        for owner in [FLOOD, None, FLOOD] {
            scheduler.note(owner, 5);
        }
        assert_eq!(scheduler.allowance(5), alone);
        scheduler.note(OTHER, 5);
        assert!(scheduler.allowance(5).packets < alone.packets);
        scheduler.note(OTHER, CONTENDED_MS);
        assert_eq!(scheduler.allowance(5 + CONTENDED_MS), alone);
    }
}
