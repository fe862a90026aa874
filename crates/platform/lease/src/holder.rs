//! The holder's side: which ranges a node may use, and what has changed in them.

use std::collections::{BTreeMap, VecDeque};

use bifrust_planted::{lease::Fault, planted};

use crate::{BootTime, Changes, Grant, Notice, Renewal, Span, Terms};

#[cfg(test)]
mod tests;

/// Renewals per range that may still be answered. Leases of earlier ones would have expired.
const RENEWALS_MAX: usize = 16;

/// Names what a node holds of a range. It changes when that becomes invalid.
///
/// An index records the hold of each range that it is read from, before it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hold<R> {
    /// The range.
    pub range: R,
    number: u64,
}

/// What the caller does next, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderEffect<R> {
    /// Ask the leader of the range for a lease.
    Renew(R, Renewal),
    /// Apply these changes to everything that was read from the range, and to reads under way.
    Apply(R, Vec<Changes>),
    /// Drop everything that was read from the range, and read it again when it is needed.
    Drop(R),
    /// Tell the leader that all changes of the range up to this log position are applied.
    Acknowledge(R, u64),
}

/// The leases of one node on all ranges that it uses.
#[derive(Debug)]
pub struct Holder<R, S> {
    terms: Terms,
    ranges: BTreeMap<R, Held<S>>,
    renewals: u64,
    holds: u64,
}

#[derive(Debug)]
struct Held<S> {
    /// `None` until the leader has sent something.
    known: Option<Known<S>>,
    /// The lease is valid before this time, once `known` has the changes up to `needed`.
    until: BootTime,
    needed: u64,
    /// Unanswered renewals and when they were sent, the earliest first.
    sent: VecDeque<(Renewal, BootTime)>,
    renew_at: BootTime,
}

#[derive(Debug)]
struct Known<S> {
    /// Number of the hold.
    number: u64,
    span: S,
    /// Everything that is held of the range includes the changes up to this log position.
    position: u64,
}

impl<S> Held<S> {
    fn new(renew_at: BootTime) -> Self {
        Self {
            known: None,
            until: BootTime::ZERO,
            needed: 0,
            sent: VecDeque::new(),
            renew_at,
        }
    }
}

impl<R: Copy + Ord, S: Span> Holder<R, S> {
    /// A node that uses no range yet.
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            ranges: BTreeMap::new(),
            renewals: 0,
            holds: 0,
        }
    }

    /// The node is about to read from this range: keeps a lease on it from now on.
    pub fn handle_wanted(&mut self, now: BootTime, range: R) {
        self.ranges.entry(range).or_insert_with(|| Held::new(now));
    }

    /// The node holds nothing of this range any more: lets the lease expire.
    pub fn handle_unwanted(&mut self, range: &R) {
        self.ranges.remove(range);
    }

    /// Identifies what this node holds of a range. Get it before you read the range's rows. `None`
    /// until the range's leader has answered.
    ///
    /// The rows may be used if the hold is still the same after the read, and all changes that
    /// arrived meanwhile have been applied to them. The read has to show everything that was
    /// committed when it began, and each row has to come from the range that the hold names.
    pub fn hold(&self, range: R) -> Option<Hold<R>> {
        let known = self.ranges.get(&range)?.known.as_ref()?;
        Some(Hold {
            range,
            number: known.number,
        })
    }

    /// The keys of the range that the hold is for.
    pub fn span(&self, range: R) -> Option<&S> {
        Some(&self.ranges.get(&range)?.known.as_ref()?.span)
    }

    /// Whether an index that was read under these holds may be used for a publish. `now` is read
    /// after the publish was read from the socket, and the index after that, too.
    pub fn covers(&self, now: BootTime, holds: &[Hold<R>]) -> bool {
        !holds.is_empty() && holds.iter().all(|hold| now < self.until(hold))
    }

    /// The time before which everything that was read under this hold may be used; zero if it may
    /// not be used at all.
    pub fn until(&self, hold: &Hold<R>) -> BootTime {
        let held = self.ranges.get(&hold.range);
        let is_valid = |held: &&Held<S>| {
            let known = held.known.as_ref();
            known.is_some_and(|known| known.number == hold.number && known.position >= held.needed)
        };
        held.filter(is_valid)
            .map_or(BootTime::ZERO, |held| held.until)
    }

    /// Time has passed. `now` is read before the renewals are sent. Call this every 50 to 100 ms.
    pub fn handle_tick(&mut self, now: BootTime, effects: &mut Vec<HolderEffect<R>>) {
        for (range, held) in &mut self.ranges {
            if now < held.renew_at {
                continue;
            }
            self.renewals += 1;
            let renewal = Renewal(self.renewals);
            if held.sent.len() == RENEWALS_MAX {
                held.sent.pop_front();
            }
            held.sent.push_back((renewal, now));
            held.renew_at = now + self.terms.retry_after();
            effects.push(HolderEffect::Renew(*range, renewal));
        }
    }

    /// A lease has arrived. An acknowledgement goes to the leader that sent it.
    pub fn handle_grant(
        &mut self,
        now: BootTime,
        range: R,
        grant: Grant<S>,
        effects: &mut Vec<HolderEffect<R>>,
    ) {
        let sent = self.ranges.get(&range).and_then(|held| {
            let mut sent = held.sent.iter();
            sent.find(|(renewal, _)| *renewal == grant.renewal).copied()
        });
        let Some((renewal, sent_at)) = sent else {
            return;
        };
        self.meet(now, range, grant.span, grant.position, effects);
        let Some(held) = self.ranges.get_mut(&range) else {
            return;
        };
        let counted_from = if planted(Fault::CountedFromGrant) {
            now
        } else {
            sent_at
        };
        // The lease of the latest renewal counts. Another leader may have granted the one before, for
        // a log position that this leader does not ask for.
        held.until = counted_from + self.terms.used_for();
        held.needed = grant.position;
        held.sent.retain(|(later, _)| *later > renewal);
        if held.sent.is_empty() {
            held.renew_at = sent_at + self.terms.renew_every;
        }
        if let Some(known) = &held.known
            && known.position < held.needed
        {
            // This leader may not know that changes are missing, and would not send them.
            effects.push(HolderEffect::Acknowledge(range, known.position));
        }
    }

    /// Changes have arrived. Acknowledge them to the leader that sent them.
    pub fn handle_notice(
        &mut self,
        now: BootTime,
        range: R,
        notice: Notice<S>,
        effects: &mut Vec<HolderEffect<R>>,
    ) {
        self.meet(now, range, notice.span, notice.through, effects);
        let held = self.ranges.get_mut(&range);
        let Some(known) = held.and_then(|held| held.known.as_mut()) else {
            // The node holds nothing of the range, and what it reads later will be complete.
            return effects.push(HolderEffect::Acknowledge(range, notice.through));
        };
        let is_new = known.position < notice.through;
        match notice.after {
            Some(after) if is_new && after <= known.position => {
                let mut changes = notice.changes;
                changes.retain(|one| one.position > known.position);
                known.position = notice.through;
                effects.push(HolderEffect::Apply(range, changes));
            }
            None if is_new => {
                known.position = notice.through;
                if !planted(Fault::KeptTooFarBehind) {
                    self.holds += 1;
                    known.number = self.holds;
                    effects.push(HolderEffect::Drop(range));
                }
            }
            // Nothing new, or changes in between are missing: the leader learns the position.
            _ => {}
        }
        effects.push(HolderEffect::Acknowledge(range, known.position));
    }

    /// The leader of the range says that it has these keys. Whatever was read while the range, or
    /// another one, had other keys is invalid: other leaders may decide about these keys by now.
    fn meet(
        &mut self,
        now: BootTime,
        range: R,
        span: S,
        position: u64,
        effects: &mut Vec<HolderEffect<R>>,
    ) {
        if !planted(Fault::KeptAfterSplit) {
            for (other, held) in &mut self.ranges {
                let overlaps = |known: &Known<S>| known.span.overlaps(&span);
                if *other != range && held.known.as_ref().is_some_and(overlaps) {
                    // Leases that were asked for before this do not count either.
                    *held = Held::new(now);
                    effects.push(HolderEffect::Drop(*other));
                }
            }
        }
        let Some(held) = self.ranges.get_mut(&range) else {
            return;
        };
        match &mut held.known {
            Some(known) if known.span == span => {}
            Some(known) if planted(Fault::KeptAfterSplit) => known.span = span,
            known => {
                if known.is_some() {
                    effects.push(HolderEffect::Drop(range));
                }
                let held_position = known.as_ref().map_or(0, |known| known.position);
                self.holds += 1;
                *known = Some(Known {
                    number: self.holds,
                    span,
                    position: position.max(held_position),
                });
            }
        }
    }
}
