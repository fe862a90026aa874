//! Watches whether a member of a group keeps up, and passes the messages of a transient one that does not to other members.

use bifrust_dist::MemberId;

use bifrust_model::{Qos, TopicFilter};

use crate::client::{Client, Connected};
use crate::context::timer::Timer;
use crate::mailbox::Handoff;
use crate::session::balance::LOOK_MS;
use crate::session::share::{Notice, Shared};

impl Client<'_, Connected> {
    /// Sets the timer for the next look at a member, and offers its surplus to others. To be called after each flush.
    #[inline]
    pub(super) fn balance(&mut self) {
        if self.state.shares.is_none() {
            return;
        }
        // First, so that a message that moves is not given to this member again.
        self.state.note_load();
        let (backlog, now_ms) = (self.state.backlog(), self.cx.now_ms);
        let Some(shares) = &mut self.state.shares else {
            return;
        };
        if shares.balance.needs_timer(backlog) {
            // The wheel rounds up to its next step.
            let due_ms = now_ms + LOOK_MS / 2;
            self.cx.wheel.arm(due_ms, self.id, Timer::Balance);
        }
        let surplus = shares.balance.surplus(now_ms);
        if surplus > 0 && self.state.persistent.is_none() {
            self.move_queued(surplus);
        }
    }

    /// Handles [`Timer::Balance`].
    pub(crate) fn look_at_member(&mut self) {
        let backlog = self.state.backlog();
        if let Some(shares) = &mut self.state.shares {
            shares.look(backlog);
        }
        self.balance();
    }

    /// Passes on queued messages of a transient member whose groups have a ready member. A message that finds no room
    /// at a transient member comes back.
    fn move_queued(&mut self, most: usize) {
        let (own, seed) = (self.cx.member(self.id), self.cx.next_seed());
        let dist = &self.cx.edge.services.dist;
        let has_ready_member = |shared: &Shared| {
            let (tenant, message) = (
                shared.publication.tenant.number,
                &shared.publication.message,
            );
            let Some(matched) = dist.matched(tenant, message.topic.as_str(), message.qos) else {
                // The next attempt finds the match in memory.
                dist.match_topic(tenant, &message.topic, Box::new(drop));
                return false;
            };
            let group = matched.groups.iter().find(|it| it.filter == shared.filter);
            group.is_some_and(|it| {
                it.pick_ready(seed, |it| it.id != MemberId::Live(own))
                    .is_some()
            })
        };
        let mut groups: Vec<(TopicFilter, bool)> = Vec::new();
        let may_move = |shared: &Shared| {
            // A member ignores a message with a key that it has had, so such a message could not come back.
            let publication = &shared.publication;
            if publication.message.qos == Qos::ExactlyOnce || publication.key.is_some() {
                return false;
            }
            let known = groups.iter().find(|(filter, _)| *filter == shared.filter);
            known.map(|(_, has_ready)| *has_ready).unwrap_or_else(|| {
                let has_ready = has_ready_member(shared);
                groups.push((shared.filter.clone(), has_ready));
                has_ready
            })
        };
        let taken = self.state.queue.take_shared(most, may_move);
        if let Some(shares) = &mut self.state.shares {
            shares.balance.moved(taken.len(), self.cx.now_ms);
        }
        for mut shared in taken {
            shared.avoid.clear();
            shared.notice = Notice::Owed;
            (self.cx.edge.mailboxes).post(self.cx.shard.into(), Handoff::refused(own, shared));
        }
    }
}
