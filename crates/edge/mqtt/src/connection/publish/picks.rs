//! QoS 2 publishes of persistent publishers to shared subscriptions: the chosen group members are
//! stored before the message is sent to them, so that a retry goes to the same members, even after
//! a crash.

use std::sync::Arc;

use bifrust_dist::{KeyedPicks, Matched, Picks, Publication, Taken};
use bifrust_inbox::InboxError;

use super::pipeline::is_refusal;
use crate::mailbox::{Completion, Seat};
use crate::others::Elsewhere;
use crate::session::inbound::{Stage, Waiting};
use crate::shard::Shard;

/// A message that goes to connected members although the publisher's session has ended, because a
/// retry would leave these members out.
pub(crate) struct Orphan {
    publication: Arc<Publication>,
    matched: Arc<Matched>,
    picks: Picks,
}

impl Orphan {
    fn of(publication: &Publication, picks: &KeyedPicks) -> Option<Box<Self>> {
        let (matched, picks) = picks.targets()?;
        Taken::by(matched, picks).live.then(|| {
            Box::new(Self {
                publication: Arc::new(publication.clone()),
                matched: matched.clone(),
                picks: picks.clone(),
            })
        })
    }
}

impl Shard {
    /// Chooses group members for a publish with a routing key, and stores new choices.
    pub(super) fn keep_picks(&mut self, seat: Seat, number: u64, matched: &Arc<Matched>) {
        let inbox = self.edge.services.inbox.clone();
        let seed = self.next_seed();
        self.leave_out_groups_once(seat, number, matched);
        let Some(session) = self.publisher(seat) else {
            return;
        };
        let max = session.tenant.settings.load().max_group_fanout as usize;
        let reference = session.durable.as_ref().map(|of| of.session.clone());
        let Some(waiting) = session.inbound.get(number) else {
            return;
        };
        let publisher = waiting.publication.message.publisher.clone();
        let picks = waiting.picks.get_or_insert_default();
        let is_new = picks.extend(matched, &publisher, seed, max);
        waiting.matched = picks.targets().map(|(matched, _)| matched.clone());
        let (Some(key), Some(reference), true) = (waiting.publication.key, reference, is_new)
        else {
            waiting.stage = Stage::Ready;
            return self.advance(seat);
        };
        waiting.stage = Stage::Pick;
        let stored = picks.stored().to_vec();
        let orphan = Orphan::of(&waiting.publication, picks);
        let done = self.reply(seat, move |result| {
            Completion::Picked(number, orphan, result)
        });
        inbox.store_picks(&reference, key, &stored, done);
    }

    /// Counts the groups beyond `MaxGroupFanout`, unless members were chosen before: a publish is matched again when
    /// routes change, and when its client repeats it.
    fn leave_out_groups_once(&mut self, seat: Seat, number: u64, matched: &Matched) {
        let Some(session) = self.publisher(seat) else {
            return;
        };
        let max = session.tenant.settings.load().max_group_fanout as usize;
        if let Some(waiting) = session.inbound.get(number)
            && waiting.picks.is_none()
        {
            let topic = waiting.publication.message.topic.clone();
            self.leave_out_groups(seat, &topic, matched, max);
        }
    }

    /// The chosen members have been stored, or that failed.
    pub(crate) fn picked(
        &mut self,
        seat: Seat,
        number: u64,
        orphan: Option<Box<Orphan>>,
        result: Result<(), InboxError>,
    ) {
        let waiting = self
            .publisher(seat)
            .and_then(|session| session.inbound.get(number));
        match (waiting, result) {
            (Some(waiting), Ok(())) => {
                waiting.stage = Stage::Ready;
                self.advance(seat);
            }
            (Some(_), Err(error)) => self.publish_failed(seat, number, is_refusal(&error)),
            (None, Ok(())) => {
                if let Some(orphan) = orphan {
                    self.route_orphan(seat, &orphan);
                }
            }
            (None, Err(_)) => {}
        }
    }

    /// The time of a leaving session is over, and a publish with stored choices was not routed yet.
    pub(crate) fn hand_over_orphan(&mut self, seat: Seat, waiting: &Waiting) {
        // While the choices are still being stored, `picked` does this.
        let picks = waiting
            .picks
            .as_ref()
            .filter(|_| waiting.stage != Stage::Pick);
        if let Some(orphan) = picks.and_then(|picks| Orphan::of(&waiting.publication, picks)) {
            self.route_orphan(seat, &orphan);
        }
    }

    /// Sends a publish to its picked members. Its publisher has left and needs no answer.
    fn route_orphan(&mut self, seat: Seat, orphan: &Orphan) {
        let Orphan {
            publication,
            matched,
            picks,
        } = orphan;
        self.route_shared(seat, publication, matched, picks);
        if self.edge.services.others.is_some() {
            let members = Elsewhere::default();
            let members =
                members.with_members(self.edge.services.node, publication, matched, picks);
            self.route_to_others(seat, publication, members, None);
        }
    }
}
