//! Marks a session that has lost a message without anybody's choice, so that its client learns of the loss.
//!
//! | Step | Effect |
//! |---|---|
//! | an insert finds no [room](super::Room) | the session is marked, its connection has to end, and its queue drains |
//! | the client connects | the session is [untold](crate::schema::Meta::is_untold), so CONNACK has Session Present 0 |
//! | the client has got that CONNACK | the mark is cleared, unless there was a further loss |
//! | the queue is below half of its room | it takes messages again; after a further loss, the connection has to end once more |
//!
//! Ending the connection at each loss would leave the client no time to empty its queue.

use std::num::NonZeroU64;

use bifrust_kv::Rows;
use bifrust_model::SessionKey;
use bifrust_planted::{planted, ranges::Fault};

use super::command::MarkLoss;
use super::head::Head;
use super::heads::Heads;
use super::{Effect, Reply};
use crate::schema::LossMark;

impl LossMark {
    /// The mark after a loss at this time.
    fn with_loss(self, now_ms: u64) -> Self {
        Self {
            since_ms: self.since_ms.or_else(|| NonZeroU64::new(now_ms.max(1))),
            is_new: true,
            ..self
        }
    }

    /// The mark that ends the connection, unless the connection's CONNACK has reported all losses.
    fn closing(self) -> Self {
        Self {
            closes: self.closes || self.is_new,
            ..self
        }
    }
}

/// Marks a session for a loss outside its own queue.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &MarkLoss,
    effects: &mut Vec<Effect>,
) -> Reply {
    let head = heads.get(rows, &command.session);
    let Some(head) = head.filter(|head| head.meta.incarnation == command.incarnation) else {
        return Reply::Fenced;
    };
    let before = head.meta.loss_mark;
    let mark = command.lost_ms.map_or(before, |ms| before.with_loss(ms));
    head.set_loss_mark(rows, if command.closes { mark.closing() } else { mark });
    if before.since_ms.is_none() && mark.since_ms.is_some() {
        effects.push(Effect::Marked {
            session: command.session.clone(),
            is_first: true,
            is_full: false,
        });
    }
    head.remind_of_loss(|| command.session.clone(), effects);
    Reply::Done
}

impl Head {
    /// Marks the session, because its queue has lost a message for lack of room. The loss of a held message leaves the
    /// queue and the connection to the subscriptions that are not dormant.
    #[cold]
    pub(super) fn mark_full(
        &mut self,
        rows: &mut Rows<'_>,
        (now_ms, is_held): (u64, bool),
        session: SessionKey,
        effects: &mut Vec<Effect>,
    ) {
        if planted(Fault::DropsUnmarked) {
            return;
        }
        let before = self.meta.loss_mark;
        let mut mark = before.with_loss(now_ms);
        if !is_held && !mark.is_draining {
            (mark.is_draining, mark.closes) = (true, true);
        }
        self.set_loss_mark(rows, mark);
        effects.extend((mark != before).then(|| Effect::Marked {
            session,
            is_first: before.since_ms.is_none(),
            is_full: true,
        }));
    }

    /// Lets the queue take messages again. A client that has connected meanwhile learns of the later losses now.
    #[cold]
    pub(super) fn end_draining(&mut self, rows: &mut Rows<'_>) {
        let mark = LossMark {
            is_draining: false,
            ..self.meta.loss_mark.closing()
        };
        self.set_loss_mark(rows, mark);
    }

    /// A dormant subscription has woken, and the client has to learn if held messages were lost.
    pub(super) fn close_if_lost(&mut self, rows: &mut Rows<'_>) {
        self.set_loss_mark(rows, self.meta.loss_mark.closing());
    }

    /// Asks the leader to end the connection, if that is due. A push can be lost, so each insert and each acknowledgement
    /// asks again, and so does a connection that [catches up](super::Query::CatchUp).
    #[inline]
    pub(super) fn remind_of_loss(
        &self,
        session: impl FnOnce() -> SessionKey,
        effects: &mut Vec<Effect>,
    ) {
        if self.meta.loss_mark.closes
            && let Some(to) = self.meta.owner
        {
            effects.push(Effect::CloseMarked {
                session: session(),
                to,
                epoch: self.meta.epoch,
            });
        }
    }

    /// Lets the CONNACK of a client's connect report the mark. The caller writes the session's main row.
    pub(super) fn report_loss(&mut self, rows: &mut Rows<'_>) {
        let mark = &mut self.meta.loss_mark;
        (mark.is_new, mark.closes) = (false, false);
        self.meta.is_untold |= mark.since_ms.is_some();
        if self.meta.is_untold {
            // After Session Present 0, a client may use the identifiers of its unreleased publishes for new ones. Many
            // libraries repeat these publishes instead.
            self.doubt_inbound(rows);
        }
    }

    /// The client has got the CONNACK of its latest connect. The caller writes the session's main row.
    pub(super) fn clear_reported_loss(&mut self) {
        let mark = &mut self.meta.loss_mark;
        mark.since_ms = mark.since_ms.filter(|_| mark.is_new);
    }

    fn set_loss_mark(&mut self, rows: &mut Rows<'_>, mark: LossMark) {
        let before = std::mem::replace(&mut self.meta.loss_mark, mark);
        if mark != before && !planted(Fault::MarksUnstored) {
            self.write_meta(rows);
        }
    }
}
