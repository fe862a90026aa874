//! What one connection holds of the memory for stored messages, what it waits for, and how fast its client reads.

use std::sync::Arc;

use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::payloads::Payload;
use super::{Asker, Feed, Lane};
use crate::session::charge::{LARGE_BYTES, Loan};

/// A client is fast if it takes its messages within this time, and a further millisecond for each [`FAST_BYTES_PER_MS`].
const FAST_MS: u64 = 100;
const FAST_BYTES_PER_MS: u64 = 4 << 10;

/// Milliseconds without progress after which small and large output is set aside. A slow client's socket can take no bytes
/// for seconds, and a mistake about a large message costs much memory.
const SMALL_STALL_MS: u64 = 1_000;
const LARGE_STALL_MS: u64 = 10_000;

/// Milliseconds for which small output counts as stored messages. Live ones can keep a buffer from ever being empty.
const SENT_MS: u64 = 5_000;

/// Milliseconds that a connection may keep unsent messages while others wait.
const LOADED_MS: u64 = 1_000;

/// Milliseconds for which memory is reserved for the loan of a group.
const RESERVED_MS: u64 = 2_000;

/// Milliseconds for which the speed of an idle client is remembered.
const REMEMBERED_MS: u64 = 60_000;

/// Output beyond this size is a large live message, which does not belong in the pool for small ones.
const OUTPUT_MAX: usize = 128 << 10;

/// The bytes that a connection has left after a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unwritten {
    /// All that waits for the socket.
    pub(crate) output: usize,
    /// The memory of the buffer into which small packets are copied.
    pub(crate) buffer: usize,
    /// Entries of its queue that the session has loaded, and is charged for.
    pub(crate) loaded: usize,
    /// Small retained messages that its queue has not accepted yet.
    pub(crate) retained: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Turn {
    #[default]
    Unasked,
    Awaited,
    Come,
}

/// What a connection wants from one feed.
#[derive(Default)]
pub(super) struct Wish {
    pub(super) turn: Turn,
    /// When the connection joined the line for what it still lacks.
    pub(super) asked_ms: Option<u64>,
    /// The size of the large message that the next read will bring; 0 if none is known.
    pub(super) needs: usize,
    /// Whether memory was reserved for the next large message, or for the page that has just arrived.
    pub(super) is_granted: bool,
}

/// A large message that the connection has loaded or is writing.
struct Claim {
    /// The connection's copies of the payload share this, so its count tells when they are all gone.
    bytes: Arc<Bytes>,
    weight: usize,
    /// `None` while the output is set aside.
    charge: Option<Arc<Payload>>,
}

struct Claimed(Arc<Bytes>);

impl AsRef<[u8]> for Claimed {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Claim {
    fn is_used(&self) -> bool {
        Arc::strong_count(&self.bytes) > 1
    }
}

pub(super) struct Holder {
    pub(super) tenant: TenantNumber,
    wishes: [Wish; 4],
    /// For small output and retained messages.
    loan: Loan,
    claims: Vec<Claim>,
    /// The memory for the loan of a group, and since when it is reserved.
    pub(super) reserved_for_groups: Option<(Loan, u64)>,
    unwritten: Unwritten,
    /// When `unwritten` last changed.
    moved_ms: u64,
    /// Since when the connection has had something left after each write.
    behind_ms: Option<u64>,
    /// When the output last got stored messages; `None` once they are written.
    sent_ms: Option<u64>,
    /// When the output got a large message, and the bytes of all such messages since then.
    large_output: Option<(u64, usize)>,
    /// Whether a large message was sent since the last page arrived.
    follows_large: bool,
    small_lane: Lane,
    large_lane: Lane,
    pub(super) has_met_large: bool,
}

impl Holder {
    pub(super) fn new(asker: Asker, loan: Loan) -> Self {
        Self {
            tenant: asker.tenant,
            wishes: Default::default(),
            loan,
            claims: Vec::new(),
            reserved_for_groups: None,
            unwritten: Unwritten::default(),
            moved_ms: asker.now_ms,
            behind_ms: None,
            sent_ms: None,
            large_output: None,
            follows_large: false,
            small_lane: Lane::Small,
            large_lane: Lane::FirstLarge,
            has_met_large: false,
        }
    }

    pub(super) fn wish(&self, feed: Feed) -> &Wish {
        &self.wishes[feed as usize]
    }

    pub(super) fn wish_mut(&mut self, feed: Feed) -> &mut Wish {
        &mut self.wishes[feed as usize]
    }

    /// The connection may have joined the line again during its turn.
    pub(super) fn end_turn(&mut self, feed: Feed) {
        let wish = self.wish_mut(feed);
        if wish.turn == Turn::Come {
            wish.turn = Turn::Unasked;
            // A live message may have been dropped meanwhile. If not, the next write asks for its memory again.
            if feed == Feed::Live {
                wish.needs = 0;
            }
        }
    }

    pub(super) fn needs_large(&self) -> bool {
        self.wishes.iter().any(|wish| wish.needs > 0)
    }

    pub(super) fn lane(&self, feed: Feed) -> Lane {
        match self.wish(feed).needs {
            0 if self.follows_large && self.large_lane != Lane::FastLarge => Lane::Unknown,
            0 => self.small_lane,
            _ => self.large_lane,
        }
    }

    pub(super) fn small_lane(&self) -> Lane {
        self.small_lane
    }

    pub(super) fn large_lane(&self) -> Lane {
        self.large_lane
    }

    pub(super) fn meet_large(&mut self, now_ms: u64) {
        self.has_met_large = true;
        if self.behind_ms.is_none() {
            self.moved_ms = now_ms;
        }
    }

    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Keeps the charge for as long as the returned payload is in use.
    pub(super) fn claim(&mut self, charge: Arc<Payload>) -> Bytes {
        let bytes = Arc::new(charge.bytes.clone());
        self.claims.push(Claim {
            bytes: bytes.clone(),
            weight: charge.loan.bytes(),
            charge: Some(charge),
        });
        Bytes::from_owner(Claimed(bytes))
    }

    pub(super) fn note_sent(&mut self, now_ms: u64) {
        self.sent_ms = Some(now_ms);
    }

    pub(super) fn note_large_sent(&mut self, bytes: usize, now_ms: u64) {
        self.large_output.get_or_insert((now_ms, 0)).1 += bytes;
        self.follows_large = true;
        self.moved_ms = now_ms;
    }

    /// Follows a write. `lend` charges a large message again when output that was set aside moves.
    pub(super) fn count(
        &mut self,
        unwritten: Unwritten,
        now_ms: u64,
        mut lend: impl FnMut(usize) -> Loan,
    ) {
        let has_moved = std::mem::replace(&mut self.unwritten, unwritten) != unwritten;
        // The topic and the properties of the last message were copied, and may still be in the buffer.
        let last = self.claims.pop_if(|_| unwritten.output >= LARGE_BYTES);
        self.claims.retain(Claim::is_used);
        self.claims.extend(last);
        self.judge_speed(now_ms);
        (self.sent_ms).take_if(|ms| unwritten.output == 0 || *ms + SENT_MS <= now_ms);
        if !has_moved {
            return;
        }
        self.moved_ms = now_ms;
        for claim in self.claims.iter_mut().filter(|it| it.charge.is_none()) {
            let (bytes, loan) = (Bytes::clone(&claim.bytes), lend(claim.weight));
            claim.charge = Some(Arc::new(Payload { bytes, loan }));
        }
        let output = match self.large_output {
            _ if self.sent_ms.is_none() => 0,
            Some(_) if self.has_claims() => unwritten.buffer,
            _ => unwritten.buffer.max(unwritten.output.min(OUTPUT_MAX)),
        };
        self.loan.resize(output + unwritten.retained);
    }

    fn judge_speed(&mut self, now_ms: u64) {
        let is_fast = |since_ms: u64, bytes: usize| {
            now_ms <= since_ms + FAST_MS + bytes as u64 / FAST_BYTES_PER_MS
        };
        let mut bytes = 0;
        if let Some((since_ms, large)) = self.large_output.take_if(|_| self.unwritten.output == 0) {
            bytes = large;
            self.large_lane = match is_fast(since_ms, large) {
                true => Lane::FastLarge,
                false => Lane::SlowLarge,
            };
        }
        if self.unwritten != Unwritten::default() {
            self.behind_ms.get_or_insert(now_ms);
        } else if let Some(since_ms) = self.behind_ms.take() {
            self.small_lane = match is_fast(since_ms, bytes) {
                true => Lane::Small,
                false => Lane::SlowSmall,
            };
        }
    }

    /// A slow client gets another chance with each page.
    pub(super) fn begin_page(&mut self) {
        self.follows_large = false;
        self.small_lane = Lane::Small;
    }

    pub(super) fn cancel(&mut self, feed: Feed) {
        self.reserved_for_groups.take_if(|_| feed == Feed::Groups);
        let wish = self.wish_mut(feed);
        (wish.needs, wish.is_granted, wish.asked_ms) = (0, false, None);
    }

    pub(super) fn end_old_reservation(&mut self, now_ms: u64) {
        let reserved = self.reserved_for_groups.as_ref();
        if reserved.is_some_and(|(_, since_ms)| since_ms + RESERVED_MS <= now_ms) {
            self.cancel(Feed::Groups);
        }
    }

    /// Whether another thread has dropped the last copy of a payload since the last write.
    pub(super) fn has_unused_claims(&self) -> bool {
        self.unwritten.output < LARGE_BYTES && !self.claims.iter().all(Claim::is_used)
    }

    pub(super) fn keeps_loaded(&self, now_ms: u64) -> bool {
        self.unwritten.loaded > 0 && self.behind_ms.is_some_and(|it| it + LOADED_MS <= now_ms)
    }

    pub(super) fn may_give_way(&self, now_ms: u64) -> bool {
        let stalled_ms = now_ms.saturating_sub(self.moved_ms);
        self.keeps_loaded(now_ms)
            || stalled_ms >= SMALL_STALL_MS && self.loan.bytes() > 0
            || stalled_ms >= LARGE_STALL_MS && self.claims.iter().any(|it| it.charge.is_some())
    }

    pub(super) fn set_aside_if_stalled(&mut self, now_ms: u64) {
        let stalled_ms = now_ms.saturating_sub(self.moved_ms);
        if stalled_ms >= SMALL_STALL_MS {
            self.loan.resize(0);
        }
        if stalled_ms >= LARGE_STALL_MS {
            self.claims.iter_mut().for_each(|it| it.charge = None);
        }
    }

    fn is_idle(&self) -> bool {
        self.behind_ms.is_none()
            && self.claims.is_empty()
            && self.reserved_for_groups.is_none()
            && (self.wishes.iter()).all(|it| it.turn == Turn::Unasked && it.needs == 0)
    }

    /// Whether nothing sets the connection apart from one that has never held memory.
    pub(super) fn is_ordinary(&self) -> bool {
        self.is_idle() && !self.has_met_large && self.small_lane == Lane::Small
    }

    pub(super) fn is_forgettable(&self, now_ms: u64) -> bool {
        self.is_idle() && self.moved_ms + REMEMBERED_MS <= now_ms
    }
}
