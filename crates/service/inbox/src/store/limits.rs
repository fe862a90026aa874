//! The limits of one session.
//!
//! A session that refuses publishers stores every message that a publisher waits for, also beyond its limits, so an
//! acknowledgement is true even if the command's reply is lost. The reply tells the publisher's node to refuse the next ones.

use bifrust_kv::Rows;
use bifrust_model::{Message, Qos};

use super::command::{Bounds, CheckRoom, Keyed, Reply, SetLimits};
use super::head::Head;
use super::heads::Heads;
use super::{Effect, purge};
use crate::schema::message_len;

/// Bytes that a queue may hold and still get a will or a QoS 0 message while its tenant is at its quota.
pub(crate) const QUEUE_BYTES_AT_QUOTA: u64 = 64 << 10;

/// The least number of messages in the reserve of a group's member. Publishers can have this many under way to a short
/// queue before they learn that it is full.
pub(super) const RESERVE_MIN: u32 = 1_000;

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
    if head.is_some_and(|head| refuses(head, command.bounds)) {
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
pub(super) fn of_session(head: &Head, tenants: Bounds) -> Bounds {
    let limits = head.meta.limits;
    Bounds {
        messages: limits.messages.unwrap_or(tenants.messages),
        bytes: limits.bytes.unwrap_or(tenants.bytes),
        ..tenants
    }
}

/// Whether the session is full, and wants publishers to be refused.
#[inline]
pub(super) fn refuses(head: &Head, tenants: Bounds) -> bool {
    head.meta.limits.refuses_publishers && is_full(head, tenants)
}

/// Whether the queue has reached one of its limits.
#[inline]
pub(super) fn is_full(head: &Head, tenants: Bounds) -> bool {
    let own = of_session(head, tenants);
    head.messages() >= own.messages || head.bytes() >= own.bytes
}

/// The bounds for a published message that the session gets with this QoS.
#[inline]
pub(super) fn for_message(
    head: &Head,
    tenants: Bounds,
    (message, qos): (&Message, Qos),
    key: Option<Keyed>,
) -> Bounds {
    if head.meta.limits == Default::default() {
        return tenants;
    }
    let own = of_session(head, tenants);
    let has_no_publisher = qos == Qos::AtMostOnce || key.is_some_and(|it| it.key.will().is_some());
    let is_clearing = message.retain && message.payload.is_empty();
    // No quota refuses these. The command has lower bounds instead, which the session's limits must not lift.
    let is_at_quota = tenants.bytes <= QUEUE_BYTES_AT_QUOTA + message_len(message) as u64;
    if is_at_quota && (has_no_publisher || is_clearing) {
        let bytes = own.bytes.min(tenants.bytes);
        Bounds { bytes, ..own }
    } else if head.meta.limits.refuses_publishers && !has_no_publisher {
        let (messages, bytes) = (u32::MAX, u64::MAX);
        Bounds {
            messages,
            bytes,
            ..own
        }
    } else {
        own
    }
}
