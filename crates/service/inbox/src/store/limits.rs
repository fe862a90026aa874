//! The limits of one session.
//!
//! A session that refuses publishers stores every message that a publisher waits for, also beyond its limits, so an
//! acknowledgement is true even if the command's reply is lost. The reply tells the publisher's node to refuse the next ones.

use bifrust_kv::Rows;
use bifrust_model::{Message, Qos};

use super::command::{Bounds, CheckRoom, Keyed, Reply, SetLimits};
use super::head::Head;
use super::heads::Heads;
use super::{Effect, Holding, Room, purge};
use crate::schema::message_len;

/// Bytes that a queue may hold and still get a will or a QoS 0 message while its tenant is at its quota.
pub(crate) const QUEUE_BYTES_AT_QUOTA: u64 = 64 << 10;

/// The least number of messages in the reserve of a group's member. Publishers can have this many under way to a short
/// queue before they learn that it is full.
pub(super) const RESERVE_MIN: u32 = 1_000;

impl Room {
    /// Whether a queue that refuses publishers has to keep this room for a message that has a publisher. The quota refuses no
    /// message that clears a retained one, so its command has a room for small queues only.
    pub(super) fn binds(&self, message: &Message) -> bool {
        message.retain && message.payload.is_empty() && self.connected == QUEUE_BYTES_AT_QUOTA + 1
    }
}

pub(super) fn set(heads: &mut Heads, rows: &mut Rows<'_>, command: &SetLimits) -> Reply {
    let head = heads.get(rows, &command.session);
    let Some(head) = head.filter(|head| head.meta.incarnation == command.incarnation) else {
        return Reply::Fenced;
    };
    head.meta.limits = command.limits;
    head.write_meta(rows);
    Reply::Done
}

pub(super) fn check_room(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: CheckRoom,
    effects: &mut Vec<Effect>,
) -> Reply {
    purge::step(
        heads,
        rows,
        &command.session,
        command.bounds.now_ms,
        effects,
    );
    let head = heads.get(rows, &command.session);
    let head = head.filter(|head| head.meta.incarnation == command.incarnation);
    if head.is_some_and(|head| refuses(head, &command.bounds)) {
        return Reply::Full(vec![(command.session.client, command.incarnation)]);
    }
    Reply::Done
}

/// The bounds of a member's queue including its reserve.
pub(super) fn with_reserve(own: Bounds) -> Bounds {
    Bounds {
        messages: own.messages.saturating_add(own.messages.max(RESERVE_MIN)),
        bytes: own.bytes.saturating_mul(2),
        ..own
    }
}

/// The tenant's bounds, with the session's own in their place.
#[inline]
pub(super) fn of_session(head: &Head, tenants: &Bounds) -> Bounds {
    let limits = head.meta.limits;
    Bounds {
        messages: limits.messages.unwrap_or(tenants.messages),
        bytes: limits.bytes.unwrap_or(tenants.bytes),
        ..tenants.clone()
    }
}

/// Whether the session is full, and wants publishers to be refused.
#[inline]
pub(super) fn refuses(head: &Head, tenants: &Bounds) -> bool {
    head.meta.limits.refuses_publishers && is_full(head, tenants)
}

/// Whether the queue has reached one of its limits, or lacks room.
#[inline]
pub(super) fn is_full(head: &Head, tenants: &Bounds) -> bool {
    let own = of_session(head, tenants);
    head.messages() >= own.messages || head.bytes() >= own.bytes || lacks_room(head, &own)
}

/// Whether the disk or the tenant's quota allow the queue no further message. A draining queue counts twice.
#[inline]
pub(super) fn lacks_room(head: &Head, own: &Bounds) -> bool {
    let (meta, Some(room)) = (&head.meta, &own.room) else {
        return false;
    };
    let doubling = u32::from(meta.loss_mark.is_draining);
    room.is_full(Holding {
        messages: u64::from(head.messages()) << doubling,
        bytes: head.bytes() << doubling,
        is_connected: meta.owner.is_some(),
        spares_quota: !meta.limits.refuses_publishers && own.bytes == u64::MAX,
        incarnation: meta.incarnation,
    })
}

/// The bounds for a message of QoS 0. Its lower limits are no reason to drop a held message, which was acknowledged.
fn for_qos0(own: Bounds) -> Bounds {
    let limits = (own.messages, own.bytes);
    let lower = own.for_qos0();
    Bounds {
        drops_held: lower.drops_held && (lower.messages, lower.bytes) == limits,
        ..lower
    }
}

/// The bounds for a published message that the session gets with this QoS.
#[inline]
pub(super) fn for_message(
    head: &Head,
    tenants: &Bounds,
    (message, qos): (&Message, Qos),
    key: Option<Keyed>,
) -> Bounds {
    let own = if head.meta.limits == Default::default() {
        tenants.clone()
    } else {
        with_own_limits(head, tenants, (message, qos), key)
    };
    if qos == Qos::AtMostOnce {
        for_qos0(own)
    } else {
        own
    }
}

fn with_own_limits(
    head: &Head,
    tenants: &Bounds,
    (message, qos): (&Message, Qos),
    key: Option<Keyed>,
) -> Bounds {
    let own = of_session(head, tenants);
    let has_no_publisher = qos == Qos::AtMostOnce || key.is_some_and(|it| it.key.will().is_some());
    let is_clearing = message.retain && message.payload.is_empty();
    // No quota refuses these. A command without a room has lower bounds instead, which the session's limits must not lift.
    let is_at_quota = tenants.room.is_none()
        && tenants.bytes <= QUEUE_BYTES_AT_QUOTA + message_len(message) as u64;
    let is_bound = has_no_publisher || (tenants.room.as_ref()).is_some_and(|it| it.binds(message));
    if is_at_quota && (has_no_publisher || is_clearing) {
        let bytes = own.bytes.min(tenants.bytes);
        Bounds { bytes, ..own }
    } else if head.meta.limits.refuses_publishers && !is_bound {
        Bounds {
            messages: u32::MAX,
            bytes: u64::MAX,
            room: None,
            ..own
        }
    } else {
        own
    }
}
