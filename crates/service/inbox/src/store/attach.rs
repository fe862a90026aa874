//! Gives a session to a new connection: resumes it, replaces it, or refuses another user.

use bifrust_kv::Rows;
use bifrust_model::Hlc;
use bifrust_planted::{planted, ranges::Fault};

use super::command::{Attach, Attached, Told};
use super::end::end;
use super::head::Head;
use super::heads::Heads;
use super::usage_counters::Queued;
use super::will::{self, Release};
use super::{Effect, EndCause, Ownership, Reply};
use crate::schema::{DEADLINE, Meta, Prefix, SessionDeadline};
use crate::{EndReason, EndedConnection};

/// How late a command can arrive whose sender was cut off, in milliseconds. A greater difference between the stamps of
/// two nodes means that one of their clocks is wrong.
const LATE_MS: u64 = 30_000;

/// What a connect means for the existing session.
enum Verdict {
    /// The same command was already applied.
    Repeated,
    /// A newer connect was already applied.
    Stale,
    OtherUser,
    Ends(EndCause),
    Resumes,
}

impl Verdict {
    fn of(meta: &Meta, command: &Attach) -> Self {
        let (node, latest) = (command.owner.node, meta.node);
        if node == latest && command.stamp == meta.attached_at {
            return Self::Repeated;
        }
        let is_older = command.stamp < meta.attached_at;
        let is_stale = if node.id == latest.id {
            // Between incarnations the wall clock may have been set back.
            node.incarnation < latest.incarnation || (node == latest && is_older)
        } else {
            // A node gets the claim of a session from its former owner, and then has a later stamp.
            let late_ms = meta
                .attached_at
                .millis()
                .saturating_sub(command.stamp.millis());
            is_older && late_ms < LATE_MS && !planted(Fault::LateAttachesAccepted)
        };
        if is_stale {
            return Self::Stale;
        }
        if meta.has_expired(command.stamp.millis()) {
            return Self::Ends(EndCause::Expired);
        }
        if meta.user != command.user {
            return Self::OtherUser;
        }
        // The expiry is 0, so the session should have ended with its connection. That connection
        // was lost without a report.
        if meta.expiry_seconds == 0 {
            return Self::Ends(EndCause::ConnectionLost);
        }
        if command.clean_start {
            return Self::Ends(EndCause::CleanStart);
        }
        Self::Resumes
    }
}

pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: Attach,
    effects: &mut Vec<Effect>,
) -> Reply {
    let prefix = Prefix::new(&command.session);
    let verdict = heads
        .get(rows, &command.session)
        .map(|head| (Verdict::of(&head.meta, &command), head));
    match &verdict {
        Some((Verdict::Repeated, head)) if head.meta.owner == Some(command.owner) => {
            return Reply::Attached(attached(head, command.begins_untold));
        }
        Some((Verdict::Repeated | Verdict::Stale, _)) => return Reply::Fenced,
        Some((Verdict::OtherUser, _)) => return Reply::OtherUser,
        Some((Verdict::Ends(_) | Verdict::Resumes, _)) | None => {}
    }
    let repeats_will = will::find(rows, &prefix, command.stamp.0).is_some();
    if command.will.is_some() && !repeats_will && !will::has_room(rows, &prefix) {
        return Reply::Refused;
    }
    let (mut lowest_incarnation, mut last_end) = (0, None);
    match verdict {
        Some((Verdict::Resumes, head)) => {
            let (tenant, before) = (command.session.tenant, Queued::of(head));
            resume(head, rows, &command, effects);
            let after = Queued::of(head);
            let reply = finish(head, rows, command, effects);
            if planted(Fault::MarksClearedEarly) && head.meta.loss_mark.since_ms.take().is_some() {
                head.meta.is_untold = false;
                head.write_meta(rows);
            }
            if after != before {
                heads.change(tenant).queue(before, after);
            }
            return reply;
        }
        Some((Verdict::Ends(cause), head)) => {
            lowest_incarnation = head.meta.incarnation + 1;
            head.meta.last_end = end_before(&head.meta, &command);
            last_end = head
                .meta
                .last_end
                .filter(|_| head.meta.user == command.user);
            let (session, now) = (&command.session, command.stamp);
            end(heads, rows, session, now, Some(cause), effects);
        }
        _ => {}
    }
    if command.expiry_seconds == 0 {
        return transient(rows, &prefix, command);
    }
    // The salvage of damaged data can lose a session and keep the root of its index, whose key has no incarnation.
    let root = prefix.due_purge();
    if rows.get(DEADLINE, &root).is_some() {
        rows.delete(DEADLINE, root);
    }
    let incarnation = command.stamp.0.max(lowest_incarnation);
    let session = command.session.clone();
    let mut head = begin(prefix, &command, incarnation);
    head.meta.last_end = last_end;
    let reply = finish(&mut head, rows, command, effects);
    heads.change(session.tenant).begin();
    heads.insert(session, head);
    reply
}

/// Whether [`apply`] would store a persistent session or a will that this connect does not have at present.
pub(super) fn stores_anew(heads: &mut Heads, rows: &Rows<'_>, command: &Attach) -> bool {
    let head = heads.get(rows, &command.session);
    match head.map(|head| Verdict::of(&head.meta, command)) {
        Some(Verdict::Repeated | Verdict::Stale | Verdict::OtherUser) => false,
        Some(Verdict::Ends(_) | Verdict::Resumes) | None => {
            let stored = will::find(rows, &Prefix::new(&command.session), command.stamp.0);
            let is_armed = stored.is_some_and(|will| will.due.is_none());
            command.expiry_seconds > 0 || (command.will.is_some() && !is_armed)
        }
    }
}

/// From now on, the client's connections get Session Present.
pub(super) fn told(heads: &mut Heads, rows: &mut Rows<'_>, command: &Told) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    if std::mem::take(&mut head.meta.is_untold) {
        head.clear_reported_loss();
        head.write_meta(rows);
    }
    Reply::Done
}

/// A transient session has no rows, except for its will.
fn transient(rows: &mut Rows<'_>, prefix: &Prefix, command: Attach) -> Reply {
    let epoch = command.stamp.0;
    if let Some(will) = command.will {
        will::put(rows, prefix, epoch, will, command.owner.node);
    }
    Reply::Attached(Attached {
        session_present: false,
        is_untold: false,
        is_marked: false,
        has_tenant_limits: false,
        epoch,
        incarnation: epoch,
        is_durable: false,
        inbound: Vec::new(),
        released: Vec::new(),
        reserved: None,
        first_seq: 1,
        next_seq: 1,
        sent_before: 1,
        floor: 0,
    })
}

fn begin(prefix: Prefix, command: &Attach, incarnation: u64) -> Head {
    let meta = Meta {
        user: command.user.clone(),
        incarnation,
        epoch: command.stamp.0,
        owner: Some(command.owner),
        node: command.owner.node,
        attached_at: command.stamp,
        was_resumed: false,
        is_untold: command.begins_untold,
        expiry_seconds: command.expiry_seconds,
        expires_ms: None,
        window: command.window,
        sent_before: 1,
        has_will: command.will.is_some(),
        limits: Default::default(),
        certificates: command.certificates.0.clone(),
        address: command.address,
        last_end: None,
        loss_mark: Default::default(),
        reserved: None,
    };
    let deadline = SessionDeadline::of(&meta);
    Head::new(prefix, meta, deadline)
}

/// The last connection that has ended when this connect arrives. A connection that is taken over detaches first, so a
/// session still has its owner here only if the owner's node could not report the end.
fn end_before(meta: &Meta, command: &Attach) -> Option<EndedConnection> {
    // Old log entries have no address, and must not write the record.
    if meta.owner.is_some() && command.address.is_some() {
        return Some(meta.ended(command.stamp, EndReason::NodeFailed, None));
    }
    meta.last_end
}

/// Replaces the previous connection by the new one.
fn resume(head: &mut Head, rows: &mut Rows<'_>, command: &Attach, effects: &mut Vec<Effect>) {
    head.meta.sent_before = head.sent_before(rows);
    // An operator or a restore has no address, and gets no CONNACK.
    if command.address.is_some() {
        head.report_loss(rows);
    }
    if head.totals().is_some() {
        // A queue that is full of lost messages gets no acknowledgement that would remove them.
        head.remove_lost(rows, u64::MAX);
        head.note_progress(rows);
    }
    let meta = &mut head.meta;
    if meta.has_will {
        cancel_or_release(&head.prefix, meta, rows, command, effects);
    }
    meta.last_end = end_before(meta, command);
    meta.address = command.address;
    meta.epoch = command.stamp.0.max(meta.epoch + 1);
    meta.owner = Some(command.owner);
    meta.node = command.owner.node;
    meta.attached_at = command.stamp;
    meta.was_resumed = true;
    meta.expiry_seconds = command.expiry_seconds;
    meta.expires_ms = None;
    meta.window = command.window;
    meta.certificates.clone_from(&command.certificates.0);
    meta.has_will = command.will.is_some();
    let before = head.deadline;
    // The clock of the node that made the change was far ahead of the others.
    let is_far_ahead = Hlc(before.changed_at).millis() > command.stamp.millis() + LATE_MS;
    head.deadline = SessionDeadline {
        is_unrouted: before.is_unrouted,
        changed_at: if is_far_ahead { 0 } else { before.changed_at },
        ..SessionDeadline::of(meta)
    };
}

/// A client that returns before the Will Delay Interval has passed cancels its will (MQTT-3.1.3-9).
fn cancel_or_release(
    prefix: &Prefix,
    meta: &Meta,
    rows: &mut Rows<'_>,
    command: &Attach,
    effects: &mut Vec<Effect>,
) {
    let Some(will) = will::find(rows, prefix, meta.epoch) else {
        return;
    };
    match will.due {
        Some(due) if due <= command.stamp => {} // It is due and being sent.
        // The old connection was lost without a report, so its will is due now.
        None if will.delay_seconds == 0 => {
            let release = Release {
                session: &command.session,
                prefix,
                epoch: meta.epoch,
                expiry_seconds: 0,
                now: command.stamp,
            };
            release.make_due(rows, will, effects);
        }
        Some(_) | None => will::delete(rows, prefix, meta.epoch),
    }
}

/// Writes the rows and effects that all connects of persistent sessions have in common.
fn finish(
    head: &mut Head,
    rows: &mut Rows<'_>,
    command: Attach,
    effects: &mut Vec<Effect>,
) -> Reply {
    if let Some(will) = command.will {
        will::put(
            rows,
            &head.prefix,
            head.meta.epoch,
            will,
            command.owner.node,
        );
    }
    head.write_meta(rows);
    head.write_deadline(rows);
    let ownership = Ownership {
        session: command.session,
        incarnation: head.meta.incarnation,
        epoch: head.meta.epoch,
        owner: command.owner,
        next_seq: head.tail.next_seq(),
        sent_before: head.meta.sent_before,
        floor: head.floor(),
    };
    let is_new = !head.meta.was_resumed;
    effects.push(Effect::Attached { ownership, is_new });
    Reply::Attached(attached(head, command.begins_untold))
}

/// `is_current` if the sender knows cluster version 8, and so can read all flags.
fn attached(head: &Head, is_current: bool) -> Attached {
    let inbound = head.inbound.iter();
    Attached {
        session_present: head.meta.was_resumed,
        is_untold: head.meta.is_untold,
        is_marked: head.meta.is_untold && head.meta.marked_ms().is_some(),
        has_tenant_limits: is_current && head.meta.limits == Default::default(),
        epoch: head.meta.epoch,
        incarnation: head.meta.incarnation,
        is_durable: true,
        inbound: inbound
            .map(|(id, inbound)| (*id, inbound.generation, inbound.is_routed))
            .collect(),
        released: head.received.iter().copied().collect(),
        reserved: (head.meta.reserved).filter(|it| it.seq >= head.oldest_unfinished()),
        first_seq: head.first_seq(),
        next_seq: head.tail.next_seq(),
        sent_before: head.meta.sent_before,
        floor: head.floor(),
    }
}
