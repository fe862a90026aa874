//! Publishes from the client: their QoS 2 identifiers, the number that counts against the Receive
//! Maximum, and their order.

use std::ops::Range;
use std::sync::Arc;

use ahash::RandomState;
use bifrust_dist::{Dist, KeyedPicks, Matched, Publication};
use hashbrown::HashMap;

use super::beat::Beat;
use super::fifo::Fifo;

/// What a publish in the pipeline waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The answer of the permission check.
    Access,
    /// The will of an earlier connection to be sent.
    Will,
    /// Its QoS 2 identifier to become durable.
    Begin,
    /// The preview of another retained publish, whose copy must be stored first.
    Order,
    /// Its retained copy to become durable.
    Store,
    /// The lookup of its receivers.
    Match,
    /// The chosen members of its groups to become durable.
    Pick,
    /// Only for the publishes before it.
    Ready,
}

/// A publish in the pipeline.
pub(crate) struct Waiting {
    pub(crate) stage: Stage,
    pub(crate) publication: Publication,
    /// The token of its acknowledgement; `None` for QoS 0.
    pub(crate) token: Option<u64>,
    pub(crate) packet_id: u16,
    /// Whether the client set DUP.
    pub(crate) is_repeated: bool,
    pub(crate) matched: Option<Arc<Matched>>,
    /// When the latest lookup of its receivers began.
    pub(crate) matching_ms: u64,
    /// The number of that lookup in the shard. A lookup with a higher number never has an older result.
    pub(crate) lookup: u64,
    /// For the first publish: the highest such number of the publishes before it.
    pub(crate) lookup_before: u64,
    /// For a publish with a routing key: the chosen members of its groups.
    pub(crate) picks: Option<Box<KeyedPicks>>,
    /// Whether its retained copy is stored, or on its way to the store for QoS 0.
    pub(crate) is_stored: bool,
    /// Whether its match is used even if it is stale.
    pub(crate) is_rematched: bool,
    /// Whether the publish was refused. It is skipped when its turn comes.
    pub(crate) is_dropped: bool,
    /// Whether the client has to repeat it, behind an earlier publish that has failed.
    pub(crate) is_withheld: bool,
    /// The sum of the bytes of earlier publishes; the pipeline sets it. A total would take memory in each idle session.
    pub(crate) bytes_before: usize,
}

impl Waiting {
    /// Its memory in bytes, which does not change while it waits.
    fn bytes(&self) -> usize {
        self.publication.message.weight() + size_of::<Self>()
    }

    /// Whether its match is stale or has no lease, and an earlier publish may have used a newer one. A new subscriber would
    /// then see a gap.
    pub(crate) fn is_overtaken(&self, dist: &Dist, lookup_before: u64) -> bool {
        let is_outdated = |it: &Arc<Matched>| !dist.is_current(it, self.publication.message.qos);
        self.lookup < lookup_before && self.matched.as_ref().is_some_and(is_outdated)
    }

    /// Whether the publish has had no effect yet. Once its retained copy is stored it cannot be
    /// refused any more, because new subscribers see the copy (guarantee C3).
    pub(crate) fn is_undone(&self) -> bool {
        !self.is_stored
    }

    /// Whether group members must be chosen and stored before the message is routed.
    pub(crate) fn needs_picks(&self, matched: &Matched) -> bool {
        let has_picked = (self.picks.as_ref())
            .is_some_and(|picks| picks.targets().is_some() || !picks.stored().is_empty());
        self.publication.key.is_some() && (has_picked || !matched.groups.is_empty())
    }
}

/// The state of a packet identifier of an incoming QoS 2 publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// Not in use: the publish is a new message.
    New,
    /// In use since before a crash, and only the client knows the state of the exchange. It
    /// continues with PUBLISH, which is handled like a new one, or with PUBREL.
    Begun,
    /// The message is being processed; PUBREC will follow.
    Pending,
    /// The message was routed: a repeated PUBLISH only gets another PUBREC.
    Routed,
}

/// All unfinished publishes of a client.
#[derive(Default)]
pub(crate) struct Inbound {
    waiting: Fifo<Waiting>,
    first: u64,
    /// QoS 2 identifiers that wait for PUBREL.
    ids: Option<Box<HashMap<u16, Seen, RandomState>>>,
    /// Number of publishes that count against the Receive Maximum.
    unanswered: u32,
    /// Number of routed publishes whose receivers have not answered. One of QoS 0 counts only if later ones could overtake it.
    pub(crate) storing: u32,
    /// `None` until a message of the client has been stored, or has needed a chain.
    pub(crate) order: Option<Box<super::qos_order::QosOrder>>,
    /// Whether some publishes may have to wait for the will of an earlier connection. The shard knows which.
    pub(crate) has_holds: bool,
    /// Whether a retained publish waits for a preview of its receivers.
    pub(crate) has_preview: bool,
    /// The tenant's beat, and whether the latest publish may wait for it.
    pub(crate) beat: Beat,
}

impl Inbound {
    /// Whether a publish to any topic may be routed at once.
    pub(crate) fn is_open(&self) -> bool {
        self.is_clear() && !self.has_holds
    }

    /// The numbers of the publishes in the pipeline.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first..self.next_number()
    }

    /// Whether the pipeline is empty.
    pub(crate) fn is_clear(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Memory of the publishes in the pipeline, in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let sum = |waiting: Option<&Waiting>, of: fn(&Waiting) -> usize| waiting.map_or(0, of);
        sum(self.waiting.back(), |last| last.bytes_before + last.bytes())
            - sum(self.waiting.front(), |first| first.bytes_before)
    }

    /// Memory of the QoS 2 identifiers, in bytes.
    pub(crate) fn id_bytes(&self) -> usize {
        self.ids.as_ref().map_or(0, |ids| ids.allocation_size())
    }

    /// Adds a publish to the pipeline and returns its number.
    pub(crate) fn push(&mut self, mut waiting: Waiting) -> u64 {
        waiting.bytes_before = self
            .waiting
            .back()
            .map_or(0, |last| last.bytes_before + last.bytes());
        self.waiting.push_back(waiting);
        self.first + self.waiting.len() as u64 - 1
    }

    /// The number that the next publish in the pipeline will get.
    pub(crate) fn next_number(&self) -> u64 {
        self.first + self.waiting.len() as u64
    }

    pub(crate) fn get(&mut self, number: u64) -> Option<&mut Waiting> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.waiting.get_mut(at)
    }

    /// Whether the newest publish waits for a permission; nothing is read behind it.
    pub(crate) fn is_asking(&self) -> bool {
        let newest = self.waiting.back();
        newest.is_some_and(|waiting| waiting.stage == Stage::Access)
    }

    /// Keeps the QoS 1 and 2 publishes behind the one with this token from being routed.
    pub(crate) fn withhold_behind(&mut self, token: u64) {
        for waiting in self.waiting.iter_mut() {
            waiting.is_withheld |= waiting.token > Some(token);
        }
    }

    /// The first publish and its number.
    pub(crate) fn head(&mut self) -> Option<(u64, &mut Waiting)> {
        Some((self.first, self.waiting.front_mut()?))
    }

    pub(crate) fn pop(&mut self) -> Option<Waiting> {
        let waiting = self.waiting.pop_front()?;
        if let Some(next) = self.waiting.front_mut() {
            next.lookup_before = waiting.lookup.max(waiting.lookup_before);
        }
        self.first += 1;
        self.waiting.trim();
        Some(waiting)
    }

    pub(crate) fn seen(&self, id: u16) -> Seen {
        let seen = self.ids.as_ref().and_then(|ids| ids.get(&id));
        seen.copied().unwrap_or(Seen::New)
    }

    /// Whether a QoS 2 publish waits for PUBREC or PUBREL.
    pub(crate) fn has_open_qos2(&self) -> bool {
        let mut all = self.ids.iter().flat_map(|ids| ids.values());
        all.any(|seen| *seen != Seen::Begun)
    }

    /// Marks a QoS 2 identifier as in use.
    pub(crate) fn begin(&mut self, id: u16) {
        self.set(id, Seen::Pending);
    }

    /// Restores a QoS 2 identifier that an earlier connection used.
    pub(crate) fn resume(&mut self, id: u16, is_routed: bool) {
        self.set(id, if is_routed { Seen::Routed } else { Seen::Begun });
    }

    fn set(&mut self, id: u16, seen: Seen) {
        self.ids.get_or_insert_default().insert(id, seen);
    }

    pub(crate) fn routed(&mut self, id: u16) {
        if let Some(seen) = self.ids.as_mut().and_then(|ids| ids.get_mut(&id)) {
            *seen = Seen::Routed;
        }
    }

    /// Frees an identifier after PUBREL or a refusal; false if it was not in use.
    pub(crate) fn release(&mut self, id: u16) -> bool {
        let Some(ids) = &mut self.ids else {
            return false;
        };
        let was_there = ids.remove(&id).is_some();
        if ids.is_empty() && ids.capacity() > 64 {
            self.ids = None;
        }
        was_there
    }

    /// Identifiers of messages that have been routed, sorted.
    pub(crate) fn routed_ids(&self) -> Vec<u16> {
        let ids = self.ids.iter().flat_map(|ids| ids.iter());
        let routed = ids.filter(|(_, seen)| **seen == Seen::Routed);
        let mut ids: Vec<_> = routed.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    pub(crate) fn unanswered(&self) -> u32 {
        self.unanswered
    }

    pub(crate) fn count(&mut self) {
        self.unanswered += 1;
    }

    pub(crate) fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }
}
