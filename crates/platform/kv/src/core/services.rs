//! The services of this node and their ranges. A replica is added by an invitation from its range,
//! or when a range splits.

use std::collections::BTreeSet;
use std::sync::Arc;

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Read, WriteBatch};

use super::{Core, Event};
use crate::descriptor::{Descriptor, RangeId};
use crate::group::{Body, Excluded, Join, Message, Refusal, mix};
use crate::queue::outbox::Outbox;
use crate::replica::{Driven, Replica, SplitOff};
use crate::rows::meta;
use crate::{Coprocessor, Handle, OpenError};

/// Invitations kept for one turn. They are repeated, so further ones are dropped.
const INVITATIONS_MAX: usize = 256;

/// Ticks for which an early request for a vote is kept. The candidate repeats it with each tick.
const EARLY_TICKS: u8 = 2;

/// A service, whatever the type of its coprocessor.
trait Service: Send {
    fn open(
        &self,
        core: &Core,
        read: &dyn Read,
        range: RangeId,
    ) -> Result<Box<dyn Driven>, OpenError>;
}

/// A service and its ranges.
pub(super) struct Hosted {
    service: Box<dyn Service>,
    /// Ranges that have rows on this node, running or not.
    pub(super) ranges: BTreeSet<RangeId>,
    /// Whether the stored list of these ranges has to be written again.
    has_changed: bool,
    /// Ranges that were created here and are not in the stored list yet.
    created: Vec<RangeId>,
}

/// A replica whose first rows are written.
pub(super) struct Joining {
    pub(super) range: RangeId,
    pub(super) service: &'static str,
    /// Whether this node should become the leader at once: it led the range before a split, or has
    /// the only voter.
    pub(super) is_led: bool,
}

/// A request for the vote of a replica that is not on this node, or not yet: after a split, the
/// node of the former leader starts an election before other nodes have applied the split.
pub(super) struct EarlyRequest {
    from: NodeId,
    message: Message,
    ticks_left: u8,
}

struct Hosting<C: Coprocessor> {
    make: Arc<dyn Fn() -> C + Send + Sync>,
    effects: Arc<dyn Fn(RangeId, Vec<C::Effect>) + Send + Sync>,
    opened: Box<dyn Fn(RangeId, Handle<C>) + Send>,
}

impl<C: Coprocessor> Service for Hosting<C> {
    fn open(
        &self,
        core: &Core,
        read: &dyn Read,
        range: RangeId,
    ) -> Result<Box<dyn Driven>, OpenError> {
        let effects = self.effects.clone();
        let outbox = Arc::new(Outbox::new(move |batch| effects(range, batch)));
        let (make, config) = (self.make.clone(), core.config.clone());
        let seed = mix(core.seed ^ mix(range.0));
        let replica = Replica::open(read, range, core.node, config, seed, make, outbox)?;
        (self.opened)(range, replica.handle());
        Ok(Box::new(replica))
    }
}

impl Core {
    /// Opens the replicas that this node has of a service, and from now on those that are added.
    ///
    /// `make` creates a coprocessor that has seen no row. `effects` receives the leader's effects
    /// and must not block. `opened` receives the handle at which a replica takes commands and
    /// reads.
    pub fn serve<C: Coprocessor>(
        &mut self,
        read: &dyn Read,
        make: impl Fn() -> C + Send + Sync + 'static,
        effects: impl Fn(RangeId, Vec<C::Effect>) + Send + Sync + 'static,
        opened: impl Fn(RangeId, Handle<C>) + Send + 'static,
    ) -> Result<(), OpenError> {
        let service = Box::new(Hosting {
            make: Arc::new(make),
            effects: Arc::new(effects),
            opened: Box::new(opened),
        });
        let ranges = meta::ranges(read, C::NAME)?;
        for range in &ranges {
            let mut replica = service.open(self, read, *range)?;
            // No other replica could lead, so an election timeout would only delay a new cluster.
            if matches!(&replica.descriptor().replicas[..], [only] if only.node == self.node) {
                replica.campaign();
            }
            self.checks.load(read, *range)?;
            self.replicas.insert(*range, replica);
            self.due.insert(*range);
        }
        let created = meta::created_ranges(read, C::NAME)?;
        let hosted = Hosted {
            service,
            ranges,
            has_changed: !created.is_empty(),
            created,
        };
        self.services.insert(C::NAME, hosted);
        Ok(())
    }

    /// Handles a message for a replica that is not on this node. Invitations and requests for votes
    /// are kept for the next turn.
    pub(super) fn handle_unknown_replica(
        &mut self,
        from: NodeId,
        message: Message,
    ) -> Result<(), Refusal> {
        let range = RangeId(message.range);
        match message.body {
            Some(Body::Join(_)) if self.invitations.len() < INVITATIONS_MAX => {
                self.invitations.insert(range, message);
                return Ok(());
            }
            Some(Body::RequestVote(_)) if self.vote_requests.len() < INVITATIONS_MAX => {
                self.vote_requests.insert(range, (from, message));
            }
            _ => {}
        }
        Err(Refusal::Misdirected)
    }

    /// Answers candidates that ask for the vote of a former replica with the range's newer
    /// descriptor. A candidate may be a former replica as well, and know no other.
    pub(super) fn answer_vote_requests(
        &mut self,
        read: &dyn Read,
        messages: &mut Vec<(NodeId, Message)>,
    ) {
        for (range, (node, asked)) in std::mem::take(&mut self.vote_requests) {
            if let Ok(Some(rest)) = meta::range_after_exclusion(read, range) {
                let excluded = Message {
                    to: asked.from,
                    from: asked.to,
                    body: Some(Body::Excluded(Excluded {
                        descriptor: rest.encode(),
                    })),
                    ..asked
                };
                messages.push((node, excluded));
            } else if self.early_requests.len() < INVITATIONS_MAX {
                let request = EarlyRequest {
                    from: node,
                    message: asked,
                    ticks_left: EARLY_TICKS,
                };
                self.early_requests.insert(range, request);
            }
        }
    }

    /// Drops early requests for votes after a few ticks.
    pub(super) fn tick_early_requests(&mut self) {
        self.early_requests.retain(|_, request| {
            request.ticks_left -= 1;
            request.ticks_left > 0
        });
    }

    /// Opens the replicas whose first rows the last turn wrote, and writes the first rows of newly
    /// invited ones.
    pub(super) fn join(&mut self, read: &dyn Read, batch: &mut WriteBatch) {
        for joining in std::mem::take(&mut self.joining) {
            if let Err(error) = self.open(read, &joining) {
                self.events.push(Event::OpenFailed(error.to_string()));
            }
        }
        let mut joined = Vec::new();
        for (range, message) in std::mem::take(&mut self.invitations) {
            match self.accept(read, range, message, &joined) {
                Ok(Some(descriptor)) => {
                    meta::join(batch, &descriptor);
                    joined.push(descriptor);
                }
                Ok(None) => {}
                Err(error) => self.events.push(Event::OpenFailed(error.to_string())),
            }
        }
    }

    fn open(&mut self, read: &dyn Read, joining: &Joining) -> Result<(), OpenError> {
        if let Some(hosted) = self.services.get(joining.service) {
            let mut replica = hosted.service.open(self, read, joining.range)?;
            if joining.is_led {
                replica.campaign();
            }
            self.replicas.insert(joining.range, replica);
            self.due.insert(joining.range);
            if let Some(EarlyRequest { from, message, .. }) =
                self.early_requests.remove(&joining.range)
            {
                self.handle_message(from, message);
            }
        }
        Ok(())
    }

    /// The range of an invitation, if this node is to open a replica of it now.
    fn accept(
        &mut self,
        read: &dyn Read,
        range: RangeId,
        message: Message,
        joined: &[Descriptor],
    ) -> Result<Option<Descriptor>, OpenError> {
        let Message { to, from, term, .. } = message;
        let Some(Body::Join(Join {
            service,
            descriptor,
        })) = message.body
        else {
            return Ok(None);
        };
        let Ok(descriptor) = Descriptor::decode(descriptor) else {
            return Ok(None); // From a newer version; the invitation is repeated.
        };
        let own = descriptor.replica(to);
        let inviter = descriptor.replica(from).map(|one| one.node);
        let is_wanted = own.is_some_and(|own| own.node == self.node)
            && descriptor.id == range
            // A stopped replica still exists, with the votes that it gave.
            && !meta::is_here(read, range)?
            && meta::excluded_replica(read, range)?.0 < to;
        let Some((name, hosted)) = self.services.get_key_value(service.as_str()) else {
            return Ok(None);
        };
        if !is_wanted {
            return Ok(None);
        }
        // This node may not have applied the split that created the range, so that another range
        // still has its keys. Applying it opens the replica, or a later invitation does.
        for other in &hosted.ranges {
            let there = match joined.iter().find(|one| one.id == *other) {
                Some(joined) => joined.clone(),
                None => meta::descriptor(read, *other)?,
            };
            if there.bounds.overlaps(&descriptor.bounds) && !planted(Fault::OverlapsAccepted) {
                // The other range was recovered. Ranges that its lost replicas split off are void.
                if let Some(inviter) = inviter.filter(|_| there.era() > descriptor.era()) {
                    let void = Body::Excluded(Excluded {
                        descriptor: descriptor.without_any(there.configuration).encode(),
                    });
                    let excluded = Message {
                        range: range.0,
                        to: from,
                        from: to,
                        term,
                        body: Some(void),
                    };
                    self.recovery.node_messages.push((inviter, excluded));
                }
                return Ok(None);
            }
        }
        let name = *name;
        self.add_range(name, range, false);
        Ok(Some(descriptor))
    }

    /// Registers ranges that have split off from `range`. Their first rows are in the batch.
    pub(super) fn register_split(&mut self, range: RangeId, created: Vec<SplitOff>) {
        for new in created {
            if let Some(name) = self.service_of(range) {
                self.add_range(name, new.range, new.is_led);
            }
        }
    }

    /// The service of a range on this node.
    pub(super) fn service_of(&self, range: RangeId) -> Option<&'static str> {
        let mut services = self.services.iter();
        let found = services.find(|(_, hosted)| hosted.ranges.contains(&range));
        found.map(|(name, _)| *name)
    }

    fn add_range(&mut self, service: &'static str, range: RangeId, is_led: bool) {
        if let Some(hosted) = self.services.get_mut(service) {
            hosted.ranges.insert(range);
            hosted.has_changed = true;
            self.joining.push(Joining {
                range,
                service,
                is_led,
            });
        }
    }

    /// The replica of this range and its rows were deleted.
    pub(super) fn forget(&mut self, range: RangeId) {
        for hosted in self.services.values_mut() {
            hosted.has_changed |= hosted.ranges.remove(&range);
        }
    }

    /// Writes the lists of ranges that have changed in this turn.
    pub(super) fn note_ranges(&mut self, batch: &mut WriteBatch) {
        for (name, hosted) in &mut self.services {
            if std::mem::take(&mut hosted.has_changed) {
                meta::put_ranges(batch, name, &hosted.ranges);
                meta::forget_created(batch, &std::mem::take(&mut hosted.created));
            }
        }
    }

    /// Draws an id for a new range. It has 64 random bits, so that no two ranges get the same.
    pub(super) fn draw_range(&mut self) -> RangeId {
        loop {
            self.drawn += 1;
            let drawn = RangeId(mix(self.seed ^ mix(self.drawn)));
            let is_taken = |hosted: &Hosted| hosted.ranges.contains(&drawn);
            if !self.services.values().any(is_taken) {
                return drawn;
            }
        }
    }
}
