//! QoS 2 publishes from the session's client. They are recorded before they are routed, and
//! released before PUBCOMP.

use bifrust_kv::Rows;
use bifrust_model::Hlc;
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::Reply;
use super::command::{BeginInbound, BeginPublish, ReleaseInbound, StorePicks};
use super::head::Head;
use super::heads::Heads;
use crate::schema::{Inbound, META};

/// Assigns a generation to a packet identifier, or returns the one that it already has.
pub(super) fn begin(heads: &mut Heads, rows: &mut Rows<'_>, command: &BeginInbound) -> Reply {
    match heads.owned(rows, &command.session, command.epoch) {
        Some(head) => assign(head, rows, command, None),
        None => Reply::Fenced,
    }
}

/// Like [`begin`], but safe after a rollback of this session's range.
pub(super) fn begin_publish(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &BeginPublish,
) -> Reply {
    let publish = &command.inbound;
    let Some(head) = heads.owned(rows, &publish.session, publish.epoch) else {
        return Reply::Fenced;
    };
    let known = head.inbound.get_mut(&publish.packet_id);
    if let Some(known) = known.filter(|known| known.is_in_doubt) {
        // The client may have released the identifier in the lost time, and use it for another message now.
        let has_same_content = (known.content_hash).is_none_or(|hash| hash == command.content_hash);
        if command.is_repeated && has_same_content {
            known.is_in_doubt = false;
            let key = head
                .prefix
                .inbound(head.meta.incarnation, publish.packet_id);
            rows.put(META, key, known.encode());
        } else {
            head.inbound.remove(&publish.packet_id);
        }
    }
    assign(head, rows, publish, Some(command.content_hash))
}

/// The lowest generation of a new publish. Receivers in other ranges remember the generations that they have accepted, so
/// a counter alone would repeat some after a rollback. Stamps do not go back.
fn lowest_generation(head: &Head, command: &BeginInbound) -> u64 {
    // While publishes are unreleased, each gap between generations makes the records of the receivers longer.
    if head.inbound.is_empty() {
        command.stamp.0
    } else {
        command.epoch
    }
}

/// `content_hash` is `None` for the command of earlier releases, whose generations come from the counter alone.
fn assign(
    head: &mut Head,
    rows: &mut Rows<'_>,
    command: &BeginInbound,
    content_hash: Option<u64>,
) -> Reply {
    let incarnation = head.meta.incarnation;
    let is_kept =
        |inbound: &&Inbound| inbound.epoch == command.epoch || !planted(Fault::KeysForgotten);
    let known = head
        .inbound
        .get(&command.packet_id)
        .filter(is_kept)
        .cloned();
    let is_new = known.is_none();
    if is_new && content_hash.is_some() {
        head.next_generation = head.next_generation.max(lowest_generation(head, command));
    }
    let inbound = known.unwrap_or(Inbound {
        generation: head.next_generation,
        is_routed: false,
        epoch: command.epoch,
        stamp: command.stamp.0,
        picks: Bytes::new(),
        content_hash,
        is_in_doubt: false,
    });
    if is_new {
        head.next_generation += 1;
        head.inbound.insert(command.packet_id, inbound.clone());
        let key = head.prefix.inbound(incarnation, command.packet_id);
        rows.put(META, key, inbound.encode());
    }
    Reply::Inbound {
        generation: inbound.generation,
        incarnation,
        is_routed: inbound.is_routed,
        begun: Hlc(inbound.stamp),
        floor: head.floor(),
        picks: inbound.picks,
    }
}

/// Stores the group members picked for a publish, before the message is delivered to them. Members
/// can only be added.
pub(super) fn store_picks(heads: &mut Heads, rows: &mut Rows<'_>, command: &StorePicks) -> Reply {
    let owned = heads.owned(rows, &command.session, command.epoch);
    let Some(head) = owned else {
        return Reply::Fenced;
    };
    let begun = head.inbound.get_mut(&command.packet_id);
    let Some(inbound) = begun.filter(|begun| begun.generation == command.generation) else {
        return Reply::Refused;
    };
    if command.picks.len() > inbound.picks.len() && !planted(Fault::PicksForgotten) {
        // Copy the data, because a slice would keep the whole log entry in memory.
        inbound.picks = Bytes::copy_from_slice(&command.picks);
        let key = head
            .prefix
            .inbound(head.meta.incarnation, command.packet_id);
        rows.put(META, key, inbound.encode());
    }
    Reply::Done
}

/// Releases a packet identifier.
pub(super) fn release(heads: &mut Heads, rows: &mut Rows<'_>, command: &ReleaseInbound) -> Reply {
    let owned = heads.owned(rows, &command.session, command.epoch);
    let Some(head) = owned else {
        return Reply::Fenced;
    };
    let incarnation = head.meta.incarnation;
    let is_later_use =
        |inbound: &Inbound| inbound.epoch == command.epoch && inbound.stamp > command.stamp.0;
    let known = head.inbound.get(&command.packet_id);
    if known.is_some_and(|inbound| !is_later_use(inbound)) {
        head.inbound.remove(&command.packet_id);
        rows.delete(META, head.prefix.inbound(incarnation, command.packet_id));
        head.note_progress(rows);
    }
    Reply::Released {
        incarnation,
        floor: head.floor(),
    }
}
