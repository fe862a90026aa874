//! The audit records that a node has not stored yet, within limits that keep tenants and sections apart.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;

use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{AuditAppend, AuditSection};
use bytes::Bytes;
use tokio::sync::oneshot;

use super::LogOwner;

/// Maximum size of all waiting records. Beyond it, the largest queues lose their oldest records.
const BYTES_MAX: usize = 16 << 20;

/// The size at which a batch is full.
const BATCH_BYTES: usize = 256 << 10;

type QueueKey = (Option<TenantNumber>, AuditSection);

/// For each queue in a batch, the number of its last record there.
pub(super) struct Taken(Vec<(QueueKey, u64)>);

struct Record {
    number: u64,
    json: Bytes,
    /// The response waits until all records of its request have dropped this.
    _held: Arc<oneshot::Sender<()>>,
}

/// The records of one section of one log, from old to new. No queue is empty.
#[derive(Default)]
struct Queue {
    tenant: Option<TenantName>,
    records: VecDeque<Record>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Waiting {
    queues: BTreeMap<QueueKey, Queue>,
    bytes: usize,
    next: u64,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn add(
        &mut self,
        (owner, section): (LogOwner, AuditSection),
        json: Bytes,
        held: Arc<oneshot::Sender<()>>,
    ) {
        let (name, number) = owner.unzip();
        let queue = self.queues.entry((number, section)).or_default();
        queue.tenant = name;
        queue.bytes += json.len();
        self.bytes += json.len();
        self.next += 1;
        queue.records.push_back(Record {
            number: self.next,
            json,
            _held: held,
        });
        // The stored section would lose these records too.
        self.remove_while((number, section), |queue| {
            let (count, bytes) = (queue.records.len() as u64, queue.bytes as u64);
            count > section.records_max() || (count > 1 && bytes > section.bytes_max())
        });
        if self.bytes > BYTES_MAX {
            self.shrink();
        }
    }

    /// Frees a tenth of the room, so that the queues need not be compared for each new record.
    fn shrink(&mut self) {
        let sizes = self.queues.iter().map(|(key, queue)| (queue.bytes, *key));
        let mut largest: BinaryHeap<_> = sizes.collect();
        while self.bytes > BYTES_MAX / 10 * 9
            && let Some((bytes, key)) = largest.pop()
        {
            self.remove_while(key, |queue| queue.bytes == bytes);
            largest.extend(self.queues.get(&key).map(|queue| (queue.bytes, key)));
        }
    }

    /// Removes the oldest record of a queue as long as `must_go` says so.
    fn remove_while(&mut self, key: QueueKey, must_go: impl Fn(&Queue) -> bool) {
        let Some(queue) = self.queues.get_mut(&key) else {
            return;
        };
        while must_go(queue)
            && let Some(oldest) = queue.records.pop_front()
        {
            queue.bytes -= oldest.json.len();
            self.bytes -= oldest.json.len();
        }
        if queue.records.is_empty() {
            self.queues.remove(&key);
        }
    }

    /// Copies the next records to store: only changes, unless `takes_all`. The queues that have waited longest come first.
    pub(super) fn batch(&self, takes_all: bool) -> Option<(Vec<AuditAppend>, Taken)> {
        let due =
            (self.queues.iter()).filter(|((_, section), _)| takes_all || section.has_changes());
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(_, queue)| queue.records.front().map(|it| it.number));
        let (mut appends, mut taken, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (&(number, section), queue) in due {
            let fitting = queue.records.iter().take_while(|record| {
                let has_room = bytes < BATCH_BYTES;
                bytes += record.json.len();
                has_room
            });
            let fitting: Vec<_> = fitting.collect();
            let Some(last) = fitting.last() else {
                break;
            };
            taken.push(((number, section), last.number));
            appends.push(AuditAppend {
                tenant: queue.tenant.clone().zip(number),
                section,
                records: fitting.iter().map(|record| record.json.clone()).collect(),
            });
        }
        (!appends.is_empty()).then_some((appends, Taken(taken)))
    }

    /// Removes the records of a batch that is stored.
    pub(super) fn remove(&mut self, taken: Taken) {
        for (key, last) in taken.0 {
            self.remove_while(key, |queue| {
                (queue.records.front()).is_some_and(|it| it.number <= last)
            });
        }
    }

    /// The records of a tenant's log, or of the cluster's log.
    pub(super) fn of(&self, tenant: Option<TenantNumber>) -> Vec<Bytes> {
        let queues = (AuditSection::ALL.iter()).filter_map(|it| self.queues.get(&(tenant, *it)));
        let records = queues.flat_map(|queue| &queue.records);
        records.map(|record| record.json.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(waiting: &mut Waiting, tenant: u64, section: AuditSection) -> oneshot::Receiver<()> {
        let owner = Some((TenantName::new("t").unwrap(), TenantNumber(tenant)));
        let (held, receipt) = oneshot::channel();
        waiting.add(
            (owner, section),
            Bytes::from_static(&[0; 1024]),
            Arc::new(held),
        );
        receipt
    }

    #[test]
    fn busy_tenants_neither_push_out_nor_delay_the_records_of_a_quiet_one() {
        let mut waiting = Waiting::default();
        for tenant in std::iter::repeat_n(1, 20).chain((2..100).cycle().take(30_000)) {
            add(&mut waiting, tenant, AuditSection::TenantChanges);
        }
        assert!(waiting.bytes <= BYTES_MAX);
        let (appends, _) = waiting.batch(false).unwrap();
        assert_eq!(appends[0].records.len(), 20);
        assert_eq!(
            appends.iter().map(|it| it.records.len()).sum::<usize>(),
            256
        );
    }

    #[test]
    fn a_record_waits_until_its_own_batch_is_stored() {
        let is_stored = |receipt: &mut oneshot::Receiver<()>| {
            receipt.try_recv() == Err(oneshot::error::TryRecvError::Closed)
        };
        let mut waiting = Waiting::default();
        let mut message = add(&mut waiting, 1, AuditSection::Messages);
        assert!(waiting.batch(false).is_none());
        let mut first = add(&mut waiting, 1, AuditSection::TenantChanges);
        let (_, taken) = waiting.batch(false).unwrap();
        let mut second = add(&mut waiting, 1, AuditSection::TenantChanges);
        waiting.remove(taken);
        let stored = [&mut message, &mut first, &mut second].map(is_stored);
        assert_eq!(stored, [false, true, false]);
        let (_, taken) = waiting.batch(true).unwrap();
        waiting.remove(taken);
        assert!(waiting.is_empty() && waiting.bytes == 0);
    }
}
