//! Stores the messages of tenants that have a limit of retained topics or bytes, or that crowd the disk.
//!
//! A message is stored at once if it would fit as a new topic, beside all that are under way. Otherwise the topic's
//! present message is read, because replacing it may need no room. A tenant's messages keep their order meanwhile.
//! A message that needs room also waits while the tenant's totals are not known.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bifrust_kv::Ack;
use bifrust_model::{Hlc, Message, Tenant, TenantNumber, TopicFilter};
use bifrust_plugin_api::{Quotas, Resource};
use bifrust_registry::{Limits, Quota};
use bifrust_storage::HeadroomGauge;
use bifrust_usage::{Account, Exceeded, Level, NoRoom, Reservation, Usage};
use parking_lot::{Mutex, MutexGuard};

use super::Retain;
use crate::schema::body;
use crate::{Page, PageLimit, RetainError, Then};

/// Maximum number of waiting messages of a tenant. Further ones are refused.
const WAITING_MAX: usize = 65_536;

/// A tenant that crowds the disk can still replace a message by a larger one with up to this payload, such as a status.
const STATUS_BYTES_MAX: usize = 1 << 10;

const QUOTAS: [(Quota, Level); 2] = [
    (Quota::TotalRetainTopics, Level::RetainedTopics),
    (Quota::TotalRetainMessageSpaceBytes, Level::RetainedBytes),
];

type Done = Then<Result<Option<Hlc>, RetainError>>;

/// The tenants whose messages wait or are being stored.
pub(crate) struct Gate {
    pub(super) usage: Usage,
    provider: Arc<dyn Quotas>,
    fullest_disk: Arc<HeadroomGauge>,
    lines: Mutex<HashMap<TenantNumber, Line>>,
}

struct Line {
    account: Arc<Account>,
    waiting: VecDeque<Waiting>,
    /// Number of messages that are being stored.
    storing: usize,
    /// Whether a thread works on the line, or a read for its first message is under way.
    is_busy: bool,
    /// Whether the line waits for an update of the tenant's totals.
    awaits_totals: bool,
}

struct Waiting {
    tenant: Arc<Tenant>,
    message: Message,
    /// The size of the message as it is stored.
    bytes: u64,
    limits: Arc<Limits>,
    present: Option<Present>,
    done: Done,
}

/// What a read has found out about the topic.
#[derive(Clone, Copy)]
struct Present {
    /// The size of its message, if it has one.
    bytes: Option<u64>,
    /// Whether no message was under way, which could have changed the answer.
    is_certain: bool,
}

enum Step {
    Store(Waiting, Vec<Reservation>),
    Read(Waiting, bool),
    Refuse(Waiting, Quota),
    AwaitTotals(Arc<Account>),
}

impl Gate {
    pub(crate) fn new(
        usage: Usage,
        provider: Arc<dyn Quotas>,
        fullest_disk: Arc<HeadroomGauge>,
    ) -> Self {
        let lines = Mutex::default();
        Self {
            usage,
            provider,
            fullest_disk,
            lines,
        }
    }

    /// The tenant's limits, if they concern this retained message.
    pub(super) fn limits(&self, tenant: &Tenant, message: &Message) -> Option<Arc<Limits>> {
        let limits = self.usage.limits(tenant.number);
        let crowds_disk = self.crowds_disk(tenant.number);
        if crowds_disk || !self.provider.has(tenant, Resource::TotalRetainTopics) {
            // A limit of 0 still lets the tenant replace and clear its messages.
            let mut limits = limits.unwrap_or_default();
            Arc::make_mut(&mut limits).set(Quota::TotalRetainTopics, Some(0));
            if crowds_disk && message.payload.len() > STATUS_BYTES_MAX {
                Arc::make_mut(&mut limits).set(Quota::TotalRetainMessageSpaceBytes, Some(0));
            }
            return Some(limits);
        }
        let limits = limits?;
        let is_limited = QUOTAS.iter().any(|(quota, _)| limits.get(*quota).is_some());
        is_limited.then_some(limits)
    }

    /// Whether the tenant stores more than a tight disk has free.
    fn crowds_disk(&self, tenant: TenantNumber) -> bool {
        self.fullest_disk.if_crowded().is_some_and(|disk| {
            let (queued, retained) = self.usage.stored_bytes(tenant);
            disk.is_crowded_by(queued.saturating_add(retained))
        })
    }

    /// Counts a refusal, and names its cause.
    fn exceeded(&self, tenant: TenantNumber, quota: Quota) -> Exceeded {
        if self.crowds_disk(tenant) {
            return Exceeded::Disk;
        }
        self.usage.exceeded(quota)
    }

    /// Takes the next step of a busy line. Without one, the line is no longer busy.
    fn next(&self, tenant: TenantNumber) -> Option<Step> {
        let mut lines = self.lock();
        let line = lines.get_mut(&tenant)?;
        let step = line.next();
        line.is_busy = step.is_some();
        if step.is_none() && line.waiting.is_empty() && line.storing == 0 {
            lines.remove(&tenant);
        }
        step
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TenantNumber, Line>> {
        self.lines.lock()
    }
}

impl Line {
    fn next(&mut self) -> Option<Step> {
        let mut first = self.waiting.pop_front_if(|_| !self.awaits_totals)?;
        let is_quiet = self.storing == 0;
        match (first.reserve(&self.account), first.present) {
            (Ok(reserved), _) => {
                self.storing += 1;
                Some(Step::Store(first, reserved))
            }
            (Err((_, NoRoom::Unknown)), Some(_)) => {
                // The topic may have another message after the wait.
                first.present = None;
                self.waiting.push_front(first);
                self.awaits_totals = true;
                Some(Step::AwaitTotals(self.account.clone()))
            }
            (Err((quota, _)), Some(present)) if present.is_certain => {
                Some(Step::Refuse(first, quota))
            }
            (Err(_), Some(_)) if !is_quiet => {
                self.waiting.push_front(first);
                None
            }
            (Err(_), _) => {
                first.present = None;
                Some(Step::Read(first, is_quiet))
            }
        }
    }
}

impl Waiting {
    fn reserve(&self, account: &Arc<Account>) -> Result<Vec<Reservation>, (Quota, NoRoom)> {
        let needs = match self.present.and_then(|present| present.bytes) {
            _ if self.message.payload.is_empty() => [0, 0],
            Some(replaced) => [0, self.bytes.saturating_sub(replaced)],
            None => [1, self.bytes],
        };
        let mut reserved = Vec::new();
        for ((quota, level), need) in QUOTAS.into_iter().zip(needs) {
            if let Some(limit) = self.limits.get(quota).filter(|_| need > 0) {
                reserved.push(
                    account
                        .reserve(level, need, limit)
                        .map_err(|why| (quota, why))?,
                );
            }
        }
        Ok(reserved)
    }
}

impl Retain {
    pub(super) fn store_within(
        &self,
        gate: &Gate,
        limits: Arc<Limits>,
        (tenant, message): (&Arc<Tenant>, &Message),
        done: Done,
    ) {
        let bytes = body::encode(message).len() as u64;
        let mut lines = gate.lock();
        let line = lines.entry(tenant.number).or_insert_with(|| Line {
            account: gate.usage.account(tenant.number),
            waiting: VecDeque::new(),
            storing: 0,
            is_busy: false,
            awaits_totals: false,
        });
        if line.waiting.len() >= WAITING_MAX {
            drop(lines);
            return done(Err(RetainError::Busy));
        }
        line.waiting.push_back(Waiting {
            tenant: tenant.clone(),
            message: message.clone(),
            bytes,
            limits,
            present: None,
            done,
        });
        drop(lines);
        self.continue_line(tenant.number, |_| ());
    }

    /// Changes a line. Then works on it, unless it is busy.
    fn continue_line(&self, tenant: TenantNumber, change: impl FnOnce(&mut Line)) {
        let Some(gate) = &self.0.gate else {
            return;
        };
        let was_busy = gate.lock().get_mut(&tenant).is_none_or(|line| {
            change(line);
            std::mem::replace(&mut line.is_busy, true)
        });
        if was_busy {
            return;
        }
        while let Some(step) = gate.next(tenant) {
            match step {
                Step::Store(first, reserved) => self.store_reserved(first, reserved),
                Step::Refuse(first, quota) => {
                    (first.done)(Err(RetainError::Quota(gate.exceeded(tenant, quota))));
                }
                Step::AwaitTotals(account) => self.await_totals(tenant, &account),
                Step::Read(first, is_certain) => {
                    if self.read_present(first, is_certain) {
                        return;
                    }
                }
            }
        }
    }

    fn await_totals(&self, tenant: TenantNumber, account: &Account) {
        let retain = self.clone();
        account.when_updated(Box::new(move |()| {
            retain.continue_line(tenant, |line| line.awaits_totals = false);
        }));
    }

    fn store_reserved(&self, first: Waiting, reserved: Vec<Reservation>) {
        let (retain, tenant, done) = (self.clone(), first.tenant.number, first.done);
        let stored = move |result| {
            drop(reserved);
            done(result);
            retain.continue_line(tenant, |line| line.storing -= 1);
        };
        self.store_unlimited(
            &first.tenant,
            &first.message,
            None,
            Ack::Durable,
            Box::new(stored),
        );
    }

    /// Reads the topic's message. Returns true if the answer is still to come, and will continue the line.
    fn read_present(&self, mut first: Waiting, is_certain: bool) -> bool {
        let Ok(filter) = TopicFilter::new(first.message.topic.as_bytestring().clone()) else {
            (first.done)(Err(RetainError::Failed));
            return false;
        };
        let (retain, tenant) = (self.clone(), first.tenant.number);
        // The callback and this function each hold a reference; the last to drop it continues the line. So a read
        // that fails at once does not recurse for each waiting message.
        let turn = Arc::new(());
        let other = turn.clone();
        let read = move |page: Result<Page, RetainError>| {
            match (page, &retain.0.gate) {
                (Ok(page), Some(gate)) => {
                    let bytes = (page.messages.first()).map(|it| body::encode(it).len() as u64);
                    first.present = Some(Present { bytes, is_certain });
                    if let Some(line) = gate.lock().get_mut(&tenant) {
                        line.waiting.push_front(first);
                    }
                }
                // Like a write that finds no leader: the client repeats the message.
                (Err(RetainError::Stopping), _) => (first.done)(Err(RetainError::Unknown)),
                (page, _) => (first.done)(Err(page.err().unwrap_or(RetainError::Failed))),
            }
            if Arc::into_inner(other).is_some() {
                retain.continue_line(tenant, |line| line.is_busy = false);
            }
        };
        let limit = PageLimit {
            messages: 1,
            bytes: usize::MAX,
        };
        // At time 0 no message has expired. An expired one counts until it is removed.
        self.scan(tenant, &filter, None, limit, 0, Box::new(read));
        Arc::into_inner(turn).is_none()
    }
}
