//! Limits the memory of stored messages on their way to clients: pages of queues, retained messages, and loans of groups.
//!
//! A stored message can be read again, so a connection waits in [`line`](mod@line) while memory is short, and loses nothing.
//! Memory is reserved before a read, and charged until the socket has taken the last byte. The size of a message is unknown
//! before it is read. A large one that finds no room is therefore dropped, and read again when its turn has come.
//!
//! [`budget`] says who gets memory, and [`holder`] what a connection has.

mod budget;
mod holder;
mod line;
mod payloads;

use std::collections::VecDeque;

use ahash::RandomState;
use bifrust_model::{Message, TenantNumber};
use bytes::Bytes;
use hashbrown::HashMap;

use crate::id::ConnectionId;
use crate::session::charge::{LARGE_BYTES, Loan};
use budget::{Budget, Lane};
pub(crate) use holder::Unwritten;
use holder::{Holder, Turn};
use line::Line;
use payloads::Payloads;
pub(crate) use payloads::detach_from_page;

/// Bytes of a page while connections wait for the memory of small messages.
const SCARCE_PAGE_BYTES: usize = 16 << 10;

/// Milliseconds after which a read counts half, because its range may have no leader. If it did not count at all, the reads
/// from an overloaded range would pile up until each of them timed out.
const READ_MS: u64 = 1_000;

/// While the node has fewer spare bytes than this, each read reserves a large page, and large live messages are charged.
/// Live messages can be lost if they have to wait.
const AMPLE_BYTES: i64 = 512 << 20;

/// Milliseconds between two reviews of the connections while none waits.
const REVIEW_MS: u64 = 1_000;

/// Where a connection gets messages from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feed {
    Queue,
    Retained,
    Groups,
    /// Large messages that are not stored. They wait in the session's queue in memory.
    Live,
}

/// A connection, and the time at which it asks for memory.
#[derive(Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) id: ConnectionId,
    pub(crate) tenant: TenantNumber,
    pub(crate) now_ms: u64,
}

/// A page that is being read.
struct Read {
    id: ConnectionId,
    feed: Feed,
    tenant: TenantNumber,
    /// `None` once the read is late.
    since_ms: Option<u64>,
    page: Loan,
    /// The memory for the large message for which the connection has waited.
    large: Option<Loan>,
}

pub(crate) struct Outflow {
    budget: Budget,
    line: Line,
    payloads: Payloads,
    /// Only connections that hold memory, wait for it, or have lately done so.
    holders: HashMap<ConnectionId, Holder, RandomState>,
    /// The oldest first.
    reads: VecDeque<Read>,
    /// The use of the pools when the line last stood still.
    stuck_at: Option<[usize; 3]>,
    next_review_ms: u64,
    /// Requests that have found no memory for their messages, and are not in the metrics yet.
    pub(crate) waits: u64,
}

impl Outflow {
    pub(crate) fn of(pool_bytes: usize) -> Self {
        Self {
            budget: Budget::of(pool_bytes),
            line: Line::default(),
            payloads: Payloads::default(),
            holders: HashMap::default(),
            reads: VecDeque::new(),
            stuck_at: None,
            next_review_ms: 0,
            waits: 0,
        }
    }

    /// An empty loan for the small messages that a persistent session has loaded.
    pub(crate) fn lend(&mut self, tenant: TenantNumber) -> Loan {
        self.budget.lend_small(tenant)
    }

    pub(crate) fn is_used(&self) -> bool {
        self.budget.used() != [0; 3]
    }

    fn holder(&mut self, asker: Asker) -> &mut Holder {
        let budget = &mut self.budget;
        let new = || Holder::new(asker, budget.lend_small(asker.tenant));
        self.holders.entry(asker.id).or_insert_with(new)
    }

    /// Whether the connection should load only what it can write at once.
    pub(crate) fn is_short(&self, asker: Asker) -> bool {
        self.budget.is_small_short(asker.tenant)
            || self.holders.get(&asker.id).is_some_and(|holder| {
                holder.needs_large()
                    || holder.has_met_large && self.budget.is_large_short(asker.tenant)
            })
    }

    /// The bytes of a page for a connection whose memory [is short](Self::is_short). A large message ends such a page.
    pub(crate) fn short_page_bytes(&self, tenant: TenantNumber) -> usize {
        if self.budget.admits(tenant, Lane::SlowSmall) {
            LARGE_BYTES
        } else {
            SCARCE_PAGE_BYTES
        }
    }

    /// Whether the connection may read now. If not, it is in the line, and [`Self::next`] returns it later.
    pub(crate) fn may_read(&mut self, asker: Asker, feed: Feed, is_first_page: bool) -> bool {
        let usual = match self.holders.get(&asker.id) {
            Some(holder) if holder.wish(feed).turn == Turn::Awaited => return false,
            Some(holder) if holder.wish(feed).turn == Turn::Come => return true,
            Some(holder) => holder.lane(feed),
            None => Lane::Small,
        };
        let is_unknown = is_first_page && usual == Lane::Small;
        let lane = if is_unknown { Lane::Unknown } else { usual };
        if self.line.is_empty() && self.budget.admits_read(asker.tenant, lane) {
            return true;
        }
        self.waits += u64::from(!self.budget.admits(asker.tenant, lane));
        let wish = self.holder(asker).wish_mut(feed);
        wish.turn = Turn::Awaited;
        // A page that is read again keeps the age of its first request, so that a crowd does not bury a newer client.
        let since_ms = *wish.asked_ms.get_or_insert(asker.now_ms);
        self.line
            .push(asker.tenant, lane, since_ms, (asker.id, feed));
        self.stuck_at = None;
        false
    }

    /// Reserves the memory for a read that [`Self::may_read`] has allowed.
    pub(crate) fn begin_read(&mut self, asker: Asker, feed: Feed) {
        let Asker { id, tenant, .. } = asker;
        let needs = (self.holders.get(&id)).map_or(0, |it| it.wish(feed).needs);
        self.reads.push_back(Read {
            id,
            feed,
            tenant,
            since_ms: Some(asker.now_ms),
            page: self.budget.reserve_page(tenant),
            large: (needs > 0).then(|| self.budget.reserve_large(tenant, needs)),
        });
    }

    /// Frees the reservation for a page that has arrived with this many bytes, also if its connection has ended. `None`
    /// stands for a read that has failed.
    pub(crate) fn end_read(
        &mut self,
        id: ConnectionId,
        feed: Feed,
        bytes: impl FnOnce() -> Option<usize>,
    ) {
        let at = (self.reads.iter()).position(|it| (it.id, it.feed) == (id, feed));
        let Some(read) = at.and_then(|at| self.reads.remove(at)) else {
            return;
        };
        match bytes() {
            Some(bytes) => self.budget.expect_pages_like(read.tenant, bytes),
            None => self.budget.back_off(read.tenant),
        }
        if let Some(holder) = self.holders.get_mut(&id) {
            let wish = holder.wish_mut(feed);
            (wish.needs, wish.is_granted) = (0, read.large.is_some());
            holder.begin_page();
        }
    }

    /// Charges a large message that has arrived for a connection. Returns the payload that the connection has to use, or
    /// `None` if it has to drop the message.
    pub(crate) fn claim(&mut self, asker: Asker, feed: Feed, message: &Message) -> Option<Bytes> {
        let (tenant, holder) = (asker.tenant, self.holder(asker));
        holder.meet_large(asker.now_ms);
        let is_granted = holder.wish(feed).is_granted;
        let (lane, has_claims) = (holder.large_lane(), holder.has_claims());
        // A page has its grant as a whole, so that reading it again always gets further.
        if is_granted && matches!(feed, Feed::Groups | Feed::Live) {
            holder.cancel(feed);
        }
        let charge = self.payloads.find(tenant, message).or_else(|| {
            let has_room = !self.line.has(tenant, lane)
                && self.budget.admits(tenant, lane)
                && !(has_claims && self.budget.is_large_short(tenant));
            (is_granted || has_room).then(|| {
                let loan = self.budget.reserve_large(tenant, message.weight());
                self.payloads.add(tenant, message, loan)
            })
        })?;
        Some(self.holder(asker).claim(charge))
    }

    /// Has the feed's next read wait until there is room for a large message that the connection has dropped.
    pub(crate) fn wait_for(&mut self, asker: Asker, feed: Feed, bytes: usize) {
        let holder = self.holder(asker);
        holder.wish_mut(feed).needs = bytes;
        // Otherwise the connection's own messages may be all that is in the way.
        if !holder.has_claims() {
            self.budget.note_wasted_page(asker.tenant, bytes);
        }
    }

    /// Charges a large message that is about to be written. Returns false if it has to wait for the connection's turn.
    #[cold]
    pub(crate) fn claim_live(&mut self, asker: Asker, message: &Message) -> bool {
        if !self.budget.is_tight || self.claim(asker, Feed::Live, message).is_some() {
            return true;
        }
        self.holder(asker).wish_mut(Feed::Live).needs = message.weight();
        if !self.may_read(asker, Feed::Live, false) {
            return false;
        }
        let wish = self.holder(asker).wish_mut(Feed::Live);
        // One turn is for one message.
        (wish.turn, wish.needs, wish.is_granted) = (Turn::Unasked, 0, true);
        self.claim(asker, Feed::Live, message).is_some()
    }

    /// Whether a member has dropped a large loan, and has no memory for it yet.
    pub(crate) fn lacks_room_for_loan(&self, id: ConnectionId) -> bool {
        self.has_holders()
            && (self.holders.get(&id)).is_some_and(|it| it.wish(Feed::Groups).needs > 0)
    }

    /// Reserves the memory for that loan, after [`Self::may_read`] has allowed it.
    pub(crate) fn reserve_for_loan(&mut self, asker: Asker) {
        let wish = self.holder(asker).wish_mut(Feed::Groups);
        let needs = std::mem::take(&mut wish.needs);
        wish.is_granted = true;
        let loan = self.budget.reserve_large(asker.tenant, needs);
        self.holder(asker).reserved_for_groups = Some((loan, asker.now_ms));
    }

    /// Whether pushed messages stay on disk because the client is slow. Otherwise they would take the memory that others wait for.
    #[inline]
    pub(crate) fn declines_pushes(&self, asker: Asker) -> bool {
        let is_slow = |holder: &Holder| holder.small_lane() == Lane::SlowSmall;
        self.has_holders()
            && !self.budget.admits(asker.tenant, Lane::SlowSmall)
            && self.holders.get(&asker.id).is_some_and(is_slow)
    }

    /// Records that stored messages were put into the connection's buffer.
    pub(crate) fn note_sent(&mut self, asker: Asker) {
        self.holder(asker).note_sent(asker.now_ms);
    }

    /// Forgets the large message that a feed has waited for, and frees the memory that was reserved for it.
    #[inline]
    pub(crate) fn cancel(&mut self, id: ConnectionId, feed: Feed) {
        if self.has_holders()
            && let Some(holder) = self.holders.get_mut(&id)
        {
            holder.cancel(feed);
        }
    }

    /// Records that a large message was put into the connection's buffer.
    #[cold]
    pub(crate) fn note_large_sent(&mut self, asker: Asker, bytes: usize) {
        if let Some(holder) = self.holders.get_mut(&asker.id) {
            holder.note_large_sent(bytes, asker.now_ms);
        }
    }

    #[inline]
    fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    #[inline]
    pub(crate) fn knows(&self, id: ConnectionId) -> bool {
        self.has_holders() && self.holders.contains_key(&id)
    }

    /// Charges what a connection has left after a write, and frees the rest.
    pub(crate) fn count(&mut self, asker: Asker, unwritten: Unwritten) {
        self.holder(asker);
        self.recount(asker.id, unwritten, asker.now_ms);
    }

    /// Like [`Self::count`], but only for a connection that is known.
    pub(crate) fn recount(&mut self, id: ConnectionId, unwritten: Unwritten, now_ms: u64) {
        let Some(holder) = self.holders.get_mut(&id) else {
            return;
        };
        let (tenant, budget) = (holder.tenant, &mut self.budget);
        holder.count(unwritten, now_ms, |bytes| {
            budget.reserve_large(tenant, bytes)
        });
        if holder.is_ordinary() {
            self.holders.remove(&id);
        }
    }

    /// Frees all that a connection has held.
    #[inline]
    pub(crate) fn forget(&mut self, id: ConnectionId) {
        if self.has_holders() {
            self.holders.remove(&id);
        }
    }

    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        !self.line.is_empty()
    }

    /// The connection whose turn has come. Let it read, and then call [`Self::end_turn`].
    pub(crate) fn next(&mut self) -> Option<(ConnectionId, Feed)> {
        let (budget, used) = (&self.budget, self.budget.used());
        if self.stuck_at == Some(used) {
            return None;
        }
        while let Some((id, feed)) = (self.line).pop(|it, lane| budget.admits_read(it, lane)) {
            if let Some(holder) = self.holders.get_mut(&id) {
                holder.wish_mut(feed).turn = Turn::Come;
                return Some((id, feed));
            }
        }
        self.stuck_at = Some(used);
        None
    }

    pub(crate) fn end_turn(&mut self, id: ConnectionId, feed: Feed) {
        if let Some(holder) = self.holders.get_mut(&id) {
            holder.end_turn(feed);
        }
    }

    /// Follows the node's spare memory. Returns the connections that may have memory to give back, in
    /// the order of their slots.
    pub(crate) fn tick(
        &mut self,
        spare: Option<i64>,
        shards: usize,
        now_ms: u64,
    ) -> Vec<ConnectionId> {
        self.budget.tick(spare.map(|bytes| bytes / shards as i64));
        self.budget.is_tight = spare.is_some_and(|bytes| bytes < AMPLE_BYTES);
        for read in &mut self.reads {
            if (read.since_ms.take_if(|ms| *ms + READ_MS <= now_ms)).is_some() {
                read.page.resize(read.page.bytes() / 2);
            }
        }
        self.stuck_at = None;
        let has_waiting = self.has_waiting();
        if now_ms >= self.next_review_ms {
            self.next_review_ms = now_ms + REVIEW_MS;
            self.holders.retain(|_, it| !it.is_forgettable(now_ms));
            self.holders.shrink_to(2 * self.holders.len());
            self.line.retain(|id| self.holders.contains_key(&id));
            self.payloads.tidy();
        } else if !has_waiting {
            return Vec::new();
        }
        let due = self.holders.iter_mut().filter_map(|(id, holder)| {
            holder.end_old_reservation(now_ms);
            (holder.has_unused_claims() || has_waiting && holder.may_give_way(now_ms))
                .then_some(*id)
        });
        let mut due: Vec<_> = due.collect();
        due.sort_unstable_by_key(|id| id.slot);
        due
    }

    /// Whether others wait while the connection keeps messages that it cannot send.
    pub(crate) fn must_unload(&self, asker: Asker) -> bool {
        let holder = self.holders.get(&asker.id);
        self.has_waiting()
            && holder.is_some_and(|it| it.keeps_loaded(asker.now_ms))
            && self.is_short(asker)
    }

    /// Stops charging output that has not moved for a while, if others wait. Otherwise clients that have stopped would
    /// keep the pools forever. The node's memory guard ends such connections if their memory is needed.
    pub(crate) fn set_aside_if_stalled(&mut self, id: ConnectionId, now_ms: u64) {
        if self.has_waiting()
            && let Some(holder) = self.holders.get_mut(&id)
        {
            holder.set_aside_if_stalled(now_ms);
        }
    }
}
