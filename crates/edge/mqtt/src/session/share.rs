//! A session's part in shared subscriptions.

use std::collections::VecDeque;
use std::sync::Arc;

use bifrust_dist::{Group, LiveMember, MemberId, OnlineGuard, Publication};
use bifrust_model::{Qos, Tenant, TopicFilter};

use super::balance::{Backlog, Balance};
use super::charge::{Loan, lent};
use super::seats::Seats;

/// Maximum capacity, in messages, that is kept while none is in flight.
const OUT_KEPT: usize = 64;

/// Bytes in flight below which a member gets a further message even if its tenant's room is full. Without them, a member that
/// acknowledges promptly would lose messages because other clients of its tenant stall.
const BYTES_ASSURED: u64 = 64 << 10;

/// Whether a member learns that its group has no room for a message of QoS 1 or 2 (guarantee C1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// A member without room passes the message on.
    Owed,
    /// All members have passed it on. One that still has no room drops it, and is disconnected.
    Due,
    /// Its last member was disconnected for a full queue. Otherwise one backlog would disconnect all other members too.
    Given,
    /// The group is beyond `MaxGroupFanout`, and the message is already counted as dropped. Its member is disconnected.
    LeftOut,
}

/// A message for one member of a group.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) publication: Arc<Publication>,
    /// The complete filter of the shared subscription.
    pub(crate) filter: TopicFilter,
    /// Members that could not take the message.
    pub(crate) avoid: Vec<LiveMember>,
    /// Whether one of them had no room.
    pub(crate) found_full: bool,
    pub(crate) notice: Notice,
    /// The last of them whose node did not answer.
    pub(crate) unreached: Option<Box<LiveMember>>,
    /// Whether it has QoS 2 and that member may have it, so that no other one should get it.
    pub(crate) is_in_doubt: bool,
}

impl Shared {
    /// A message that no member was asked to take yet.
    pub(crate) fn new(publication: &Arc<Publication>, filter: &TopicFilter) -> Self {
        Self {
            publication: publication.clone(),
            filter: filter.clone(),
            avoid: Vec::new(),
            found_full: false,
            notice: Notice::Owed,
            unreached: None,
            is_in_doubt: false,
        }
    }

    /// A [`Notice::LeftOut`] for one connected member with QoS 1 or 2 of each group that has one.
    pub(crate) fn left_out(publication: &Publication, groups: &[Group]) -> Vec<(LiveMember, Self)> {
        let publication = Arc::new(Publication {
            key: None,
            chain: None,
            ..publication.clone()
        });
        let notice = |group: &Group| {
            let member =
                group.fullest(|it| it.options.qos > Qos::AtMostOnce && !it.id.is_durable())?;
            let MemberId::Live(to) = member.id else {
                return None;
            };
            let notice = Notice::LeftOut;
            Some((
                to,
                Self {
                    notice,
                    ..Self::new(&publication, &group.filter)
                },
            ))
        };
        groups.iter().filter_map(notice).collect()
    }
}

/// The state of a session that is a member of groups.
#[derive(Debug)]
pub(crate) struct Shares {
    pub(super) online: OnlineGuard,
    pub(crate) balance: Balance,
    pub(crate) seats: Seats,
    /// Messages of groups that were sent and not acknowledged, by sequence number. Those of a
    /// persistent session are in its queue.
    out: VecDeque<(u64, Qos, Shared)>,
    /// Their memory.
    loan: Loan,
}

impl Shares {
    pub(crate) fn new(online: OnlineGuard, balance: Balance, loan: Loan) -> Self {
        Self {
            online,
            balance,
            seats: Seats::new(loan.room().lend()),
            out: VecDeque::new(),
            loan,
        }
    }

    /// Whether further messages have to wait for an acknowledgement. The first one never does.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        let bytes = self.bytes();
        bytes >= bytes_max.max(1) || bytes >= BYTES_ASSURED && self.loan.room().is_full_for(bytes)
    }

    /// Bytes of the messages that are kept until the client acknowledges them.
    pub(crate) fn bytes(&self) -> u64 {
        self.loan.bytes() as u64
    }

    /// Whether it keeps more than it could have got from a full room.
    pub(crate) fn is_above_assured(&self) -> bool {
        self.out.back().is_some_and(|(.., last)| {
            self.bytes() >= BYTES_ASSURED + lent(&last.publication.message) as u64
        })
    }

    /// Reports the session's load to publishers.
    #[inline]
    pub(crate) fn report(&mut self, backlog: Backlog, tenant: &Tenant) {
        self.online.set_waiting(backlog.len());
        let queue_size = || tenant.settings.load().memory_queue_messages() as usize;
        if let Some(readiness) = self.balance.update(backlog, queue_size) {
            self.online.set_readiness(readiness);
        }
    }

    /// Handles the timer of [`Balance::look`].
    pub(crate) fn look(&mut self, backlog: Backlog) {
        if let Some(readiness) = self.balance.look(backlog) {
            self.online.set_readiness(readiness);
        }
    }

    /// Records that a message was sent and waits for its acknowledgement.
    pub(crate) fn sent(&mut self, seq: u64, qos: Qos, shared: Shared) {
        self.loan.take(&shared.publication.message);
        self.out.push_back((seq, qos, shared));
    }

    /// Removes a message that the client has acknowledged or refused.
    pub(crate) fn done(&mut self, seq: u64) {
        self.balance.finish(1);
        if let Ok(at) = self.out.binary_search_by_key(&seq, |(seq, ..)| *seq)
            && let Some((.., shared)) = self.out.remove(at)
        {
            self.loan.give_back(&shared.publication.message);
            if self.out.is_empty() && self.out.capacity() > OUT_KEPT {
                self.out = VecDeque::new();
            }
        }
    }

    /// Takes the messages that were sent and never acknowledged, in order.
    pub(crate) fn take_out(&mut self) -> impl Iterator<Item = (Qos, Shared)> + use<> {
        self.loan.resize(0);
        let out = std::mem::take(&mut self.out);
        out.into_iter().map(|(_, qos, shared)| (qos, shared))
    }
}
