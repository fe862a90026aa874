//! Adds messages to queues. This writes one row per session and message.

use bifrust_kv::Rows;
use bifrust_model::ClientId;
use bifrust_planted::{planted, ranges::Fault};

use super::command::{Insert, InsertMoved, InsertRetained, Keyed, Target};
use super::entry_values::EntryValues;
use super::head::Head;
use super::heads::{Heads, Named};
use super::place::{Place, note_unqueued};
use super::purge::Budget;
use super::small_head::{Outcome, SmallHead};
use super::taken::Taken;
use super::usage_counters::Queued;
use super::{Effect, Overflow, Reply, limits};
use crate::schema::{BODY, EntryHeader, Prefix};

/// An insert for this many sessions reads their states together, and lets absent ones keep only a small head.
const BROADCAST_TARGETS_MIN: usize = 16;

/// Queues one message for many sessions. Skips sessions that have ended.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    mut command: Insert,
    effects: &mut Vec<Effect>,
) -> Reply {
    let mut targets = std::mem::take(&mut command.targets);
    let mut insertion = Insertion::new(&command, targets.len());
    if command.is_stored_once.0 && targets.len() > 1 {
        sort_by_key(&mut targets);
        insertion.values.share_payload();
    }
    effects.reserve(targets.len());
    let is_broadcast = targets.len() >= BROADCAST_TARGETS_MIN;
    let mut reads_ahead = is_broadcast;
    // The session of the previous target, if it has just accepted the key. Further copies for this
    // session are then accepted too.
    let mut taking: Option<ClientId> = None;
    let mut targets = targets.into_iter();
    while let Some(Target {
        client,
        incarnation,
        header,
    }) = targets.next()
    {
        let is_next_copy = taking.as_ref() == Some(&client);
        let is_taken = is_next_copy && !planted(Fault::SecondCopiesRefused);
        let copy = SessionCopy {
            named: insertion.named(&client),
            incarnation,
            header,
            key: command.key.filter(|_| !is_taken),
        };
        let named = copy.named;
        heads.count_use();
        let has_taken = if let Some(head) = heads.cached(named) {
            insertion.add_to_head(Some(head), rows, copy, effects)
        } else if let Some(small) = heads.small(named, incarnation)
            && let Some(has_taken) = insertion.add_to_small_head(small, rows, &copy, effects)
        {
            Some(has_taken)
        } else {
            if std::mem::take(&mut reads_ahead) {
                insertion.read_ahead(heads, rows, named, targets.as_slice());
            }
            insertion.add_to_head(heads.find(rows, named), rows, copy, effects)
        };
        if let Some((before, after)) = insertion.queued.take() {
            heads.change(command.tenant).queue(before, after);
        }
        if is_broadcast && std::mem::take(&mut insertion.has_used_absent_head) {
            heads.shrink(named);
        }
        if let Some(has_taken) = has_taken.filter(|_| !is_next_copy) {
            taking = has_taken.then_some(client);
        }
    }
    insertion.values.finish(rows);
    Reply::of_insert(insertion.refusing)
}

/// One copy of the message, for one session.
struct SessionCopy<'a> {
    named: Named<'a>,
    incarnation: u64,
    header: EntryHeader,
    /// `None` if the session need not check for a repetition.
    key: Option<Keyed>,
}

/// An [`Insert`] that is being applied.
struct Insertion<'a> {
    command: &'a Insert,
    values: EntryValues<'a>,
    budget: Budget,
    /// The sessions that are full and refuse publishers.
    refusing: Vec<(ClientId, u64)>,
    /// What the queue of the latest session had before and after its copy.
    queued: Option<(Queued, Queued)>,
    has_used_absent_head: bool,
}

impl<'a> Insertion<'a> {
    fn new(command: &'a Insert, targets: usize) -> Self {
        Self {
            command,
            values: EntryValues::new(&command.message, targets),
            budget: Budget::new(),
            refusing: Vec::new(),
            queued: None,
            has_used_absent_head: false,
        }
    }

    fn named<'b>(&self, client: &'b ClientId) -> Named<'b> {
        let tenant = self.command.tenant;
        Named { tenant, client }
    }

    /// Reads the state of the `first` session, and of the later ones that will need theirs too.
    fn read_ahead(&self, heads: &mut Heads, rows: &Rows<'_>, first: Named<'_>, later: &[Target]) {
        let mut missing = vec![first];
        for target in later {
            let copy = SessionCopy {
                named: self.named(&target.client),
                incarnation: target.incarnation,
                header: target.header.clone(),
                key: self.command.key,
            };
            let is_served = heads.contains(copy.named)
                || (heads.small(copy.named, copy.incarnation))
                    .is_some_and(|small| self.plan(*small, rows, &copy).is_some());
            missing.extend((!is_served).then_some(copy.named));
        }
        if missing.len() >= BROADCAST_TARGETS_MIN / 2 {
            heads.load_all(rows, missing);
        }
    }

    /// Queues or delivers a copy. Returns whether the session has newly accepted the key; `None` if it has ended.
    #[inline]
    fn add_to_head(
        &mut self,
        head: Option<&mut Head>,
        rows: &mut Rows<'_>,
        mut copy: SessionCopy<'_>,
        effects: &mut Vec<Effect>,
    ) -> Option<bool> {
        let (command, client) = (self.command, copy.named.client);
        let Some(head) = head.filter(|head| head.meta.incarnation == copy.incarnation) else {
            // Its own subscriptions ended with the session, but a group goes on.
            effects.extend(copy.header.group.map(|group| Effect::MemberEnded {
                member: copy.named.session(),
                incarnation: copy.incarnation,
                group,
                message: command.message.clone(),
            }));
            return None;
        };
        if head.meta.loss_mark.is_draining
            && !limits::lacks_room(head, &limits::of_session(head, &command.bounds))
        {
            head.end_draining(rows);
        }
        let message = (&*command.message, copy.header.qos);
        let mut bounds = limits::for_message(head, &command.bounds, message, command.key);
        if std::mem::take(&mut copy.header.has_reserve) {
            bounds = limits::with_reserve(bounds);
        }
        self.budget.allow_step();
        let mut place = Place {
            budget: &mut self.budget,
            tenant: command.tenant,
            client,
            bounds,
            drops_oldest: head.meta.limits.drops_oldest,
            head,
        };
        let before = Queued::of(place.head);
        let has_taken = place.insert(rows, copy.header, copy.key, &mut self.values, effects);
        // A queue that takes messages beyond its limits must not report itself full because of expired ones.
        let is_full = |it: &Head| limits::is_full(it, &command.bounds);
        place.purge(rows, is_full, &mut self.values, effects);
        if limits::refuses(place.head, &command.bounds) {
            self.refusing.push((client.clone(), copy.incarnation));
        }
        (place.head).remind_of_loss(|| copy.named.session(), effects);
        self.queued = Some((before, Queued::of(place.head)));
        self.has_used_absent_head = place.head.meta.owner.is_none();
        Some(has_taken)
    }

    /// What a copy does to a session with a small head; `None` if that takes the whole head.
    fn plan(
        &self,
        small: SmallHead,
        rows: &Rows<'_>,
        copy: &SessionCopy<'_>,
    ) -> Option<(Outcome, Option<Taken>)> {
        let (message, bounds) = (
            &*self.command.message,
            (&self.command.bounds, copy.incarnation),
        );
        let outcome = small.outcome((&copy.header, message), bounds, self.values.is_sharing())?;
        let Some(keyed) = copy.key.filter(|_| !matches!(outcome, Outcome::Unqueued)) else {
            return Some((outcome, None));
        };
        let prefix = Prefix::of(copy.named.tenant, copy.named.client);
        let taken = Taken::read(rows, (&prefix, copy.incarnation), &message.publisher, keyed);
        // Only the whole head counts new publishers.
        (!taken.is_new()).then_some((outcome, Some(taken)))
    }

    /// Like [`Self::add_to_head`]. Changes nothing and returns `None` if the copy takes the whole head.
    fn add_to_small_head(
        &mut self,
        small: &mut SmallHead,
        rows: &mut Rows<'_>,
        copy: &SessionCopy<'_>,
        effects: &mut Vec<Effect>,
    ) -> Option<bool> {
        let (outcome, taken) = self.plan(*small, rows, copy)?;
        let (message, Named { tenant, client }) = (&self.command.message, copy.named);
        match outcome {
            _ if taken.as_ref().is_some_and(Taken::has_message) => {}
            Outcome::Unqueued => note_unqueued(tenant, effects),
            Outcome::Full => effects.push(Effect::Overflowed {
                session: copy.named.session(),
                qos: copy.header.qos,
                lost: Overflow::Newest,
                topic: Some(message.topic.clone()),
            }),
            Outcome::Appended(after) => {
                if let Some(taken) = taken {
                    taken.write(rows, tenant, &message.publisher);
                }
                let prefix = Prefix::of(tenant, client);
                let due_ms =
                    small.prepare_append(rows, (&prefix, copy.incarnation), message.expires_ms());
                effects.extend(due_ms.map(|at_ms| Effect::PurgeDue {
                    session: copy.named.session(),
                    at_ms,
                }));
                let row = prefix.entry(copy.incarnation, small.next_seq());
                let value = self.values.get(&copy.header, &row, false);
                rows.put(BODY, row, value);
                self.queued = Some((small.queued(), after.queued()));
                *small = after;
                return Some(copy.key.is_some());
            }
        }
        Some(false)
    }
}

/// Sorts targets like the keys of their rows. The copies for one session keep their order.
pub(crate) fn sort_by_key(targets: &mut [Target]) {
    targets.sort_by(|one, other| one.client.as_str().cmp(other.client.as_str()));
}

/// Queues retained messages for one session, in order, until the queue is full.
pub(super) fn retained(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: InsertRetained,
    effects: &mut Vec<Effect>,
) -> Reply {
    let owned = heads.owned(rows, &command.session, command.epoch);
    let Some(head) = owned else {
        return Reply::Fenced;
    };
    let place = Place {
        budget: &mut Budget::new(),
        tenant: command.session.tenant,
        client: &command.session.client,
        bounds: limits::of_session(head, &command.bounds),
        drops_oldest: false,
        head,
    };
    let (reply, before, after) = place.fill(rows, command.messages, effects);
    heads.change(command.session.tenant).queue(before, after);
    reply
}

/// Queues messages of another member of their group, in order, until the queue is half full. The other half is left for
/// new messages.
pub(super) fn moved(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: InsertMoved,
    effects: &mut Vec<Effect>,
) -> Reply {
    let head = heads.get(rows, &command.session);
    let is_connected = |head: &&mut Head| {
        head.meta.incarnation == command.incarnation && head.meta.owner.is_some()
    };
    let Some(head) = head.filter(is_connected) else {
        return Reply::Fenced;
    };
    let mut bounds = limits::of_session(head, &command.bounds);
    let first = command.messages.first();
    let first = first.map_or(0, |(header, message)| header.value_len(message) as u64);
    bounds.messages = bounds.messages.div_ceil(2);
    bounds.drops_held = false;
    bounds.bytes = bounds.bytes.min(first.max(bounds.bytes / 2));
    let place = Place {
        budget: &mut Budget::new(),
        tenant: command.session.tenant,
        client: &command.session.client,
        bounds,
        drops_oldest: false,
        head,
    };
    let (reply, before, after) = place.fill(rows, command.messages, effects);
    heads.change(command.session.tenant).queue(before, after);
    reply
}
