//! QoS 2 publishes of persistent publishers to shared subscriptions: the chosen group members are
//! stored before the message is sent to them, so that a retry goes to the same members, even after
//! a crash. A retry may leave out the transient members among them, unless it is in a cluster whose nodes recognise it. So
//! the connection that has stored them sends the message to them, even if it gives the publish up.

use std::sync::Arc;

use bifrust_dist::{KeyedPicks, Matched, Picks, Publication, StoredPick, Taken};
use bifrust_inbox::PicksError;
use bifrust_model::{EventKind, Hlc};

use super::pipeline::is_refusal;
use crate::client::{Client, WithSession};
use crate::mailbox::{Completion, PublishStep};
use crate::metrics::Drop;
use crate::session::inbound::Stage;
use crate::session::orphan::Orphan;
use crate::session::share::Shared;

impl<P: WithSession> Client<'_, P> {
    /// Chooses group members for a publish with a routing key, and stores new choices.
    pub(super) fn keep_picks(&mut self, number: u64, matched: &Arc<Matched>) {
        let edge = self.cx.edge.clone();
        let services = &edge.services;
        let is_live = |node| {
            node == services.node || services.others.as_ref().is_none_or(|it| it.is_live(node))
        };
        let seed = self.cx.next_seed();
        self.leave_out_groups_once(number, matched);
        let max = self.state.tenant.settings.load().max_group_fanout as usize;
        let reference = self.state.persistent.as_ref().map(|of| of.session.clone());
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };

        let picks = waiting.picks.get_or_insert_default();
        let is_first_match = picks.targets().is_none();
        let before = picks.targets().map_or(0, |(_, picks)| picks.len());
        let is_new = picks.extend(matched, &waiting.publication.message, seed, max, is_live);
        if is_first_match {
            // An earlier connection to this very process has sent the message, or reported its drop.
            let in_doubt = picks
                .unreached()
                .filter(|(_, node)| services.others.is_some() || *node != services.node);
            for (filter, _) in in_doubt {
                let shared = Shared::new(&Arc::new(waiting.publication.clone()), filter);
                let why =
                    "the session of the chosen member has ended, and may not have got the message";
                self.cx.drop_shared(&shared, Drop::Unfinished, why);
            }
        }
        waiting.matched = picks.targets().map(|(matched, _)| matched.clone());
        let (Some(key), Some(reference), true) = (waiting.publication.key, reference, is_new)
        else {
            waiting.stage = Stage::Ready;
            return;
        };
        waiting.stage = Stage::Pick;
        let stored = picks.stored().to_vec();
        let orphan = (picks.targets()).and_then(|to| Orphan::of(&waiting.publication, to, before));
        let done = self.cx.reply(self.id, move |result| {
            Completion::Step(number, PublishStep::Picked(orphan, result))
        });
        services.inbox.store_picks(&reference, key, &stored, done);
    }

    /// The choices that an earlier connection has stored for a publish that arrived first at `begun`.
    pub(super) fn resume_picks(&self, stored: Vec<StoredPick>, begun: Hlc) -> Box<KeyedPicks> {
        let picks = KeyedPicks::resume(stored, self.cx.recognises_repeats());
        Box::new(picks.remembered_by(|node| self.cx.would_recognise(node, begun)))
    }

    /// Counts the groups beyond `MaxGroupFanout`, unless members were chosen before: a publish is matched again when
    /// routes change, and when its client repeats it.
    fn leave_out_groups_once(&mut self, number: u64, matched: &Matched) {
        let max = self.state.tenant.settings.load().max_group_fanout as usize;
        if let Some(waiting) = self.state.inbound.get(number)
            && waiting.picks.is_none()
        {
            let dist = &self.cx.edge.services.dist;
            let left_out = dist.leave_out(&waiting.publication, matched, max);
            let topic = waiting.publication.message.topic.clone();
            self.report_left_out(&topic, left_out, max);
        }
    }

    /// The chosen members have been stored, or that failed.
    pub(super) fn picked(
        &mut self,
        number: u64,
        mut orphan: Option<Box<Orphan>>,
        result: Result<(), PicksError>,
    ) {
        let is_in_doubt = result.is_err_and(|failed| failed.may_be_stored) && orphan.is_some();
        if let Some(orphan) = &mut orphan {
            self.cx.keep_stored_picks(orphan, result);
        }
        let waiting = self.state.inbound.get(number);
        match (waiting, result) {
            (Some(waiting), Ok(())) => waiting.stage = Stage::Ready,
            (Some(waiting), Err(failed)) => {
                let mut is_refused = is_refusal(&failed.error) && !is_in_doubt;
                if let (Some(picks), Some(orphan)) = (&mut waiting.picks, orphan) {
                    picks.keep_targets(orphan.picks.len());
                    // A refusal could not remove the stored choices either.
                    is_refused &= !Taken::by(&orphan.matched, &orphan.picks).live;
                }
                self.publish_failed(number, is_refused);
            }
            (None, _) => {
                if let Some(orphan) = orphan {
                    self.cx.orphans.add(*orphan);
                }
            }
        }
    }

    /// Has a publish that is given up sent to the connected members among its stored choices.
    ///
    /// `refused` is its token if it is about to be refused. A refusal removes the stored choices, so the message is kept
    /// until they are removed, provided that the client can be told. Other clients repeat the publish.
    #[cold]
    pub(super) fn hand_over_stored(
        &mut self,
        publication: &Publication,
        targets: (&Arc<Matched>, &Picks),
        refused: Option<u64>,
    ) {
        let Some(orphan) = Orphan::of(publication, targets, targets.1.len()) else {
            return;
        };
        match refused.filter(|_| self.hears_refusals()) {
            Some(token) => self.cx.orphans.begin_refusal(self.id, token, orphan),
            None => self.cx.orphans.add(*orphan),
        }
    }

    /// Whether the client of a persistent session can be told of a refusal.
    pub(super) fn hears_refusals(&self) -> bool {
        P::IS_CONNECTED && self.connection.is_v5() && self.state.persistent.is_some()
    }

    /// Chooses the receiving member of each matching group.
    pub(super) fn pick_members(&mut self, publication: &Publication, matched: &Matched) -> Picks {
        if matched.groups.is_empty() {
            return Picks::new();
        }
        let max = publication.tenant.settings.load().max_group_fanout as usize;
        let left_out = (self.cx.edge.services.dist).leave_out(publication, matched, max);
        self.report_left_out(&publication.message.topic, left_out, max);
        let seed = self.cx.next_seed();
        matched.pick_members(&publication.message, seed, max)
    }

    /// Counts and reports the matching groups beyond `max`, which do not get a message.
    fn report_left_out(&mut self, topic: &bifrust_model::Topic, left_out: usize, max: usize) {
        if left_out == 0 {
            return;
        }
        self.cx.metrics.dropped_several(Drop::Fanout, left_out);
        let dropped = Some(Drop::Fanout.of(left_out as u64));
        self.report()
            .emit(EventKind::GroupFanoutThrottled, dropped, |event| {
                event.topic(topic).detail(format!(
                "{left_out} shared subscriptions did not get the message: MaxGroupFanout is {max}"
            ))
            });
    }
}
