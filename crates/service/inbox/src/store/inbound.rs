//! QoS 2 publishes from the session's client. They are recorded before they are routed, and
//! released before PUBCOMP.

use bifrust_kv::Rows;
use bifrust_model::Hlc;
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;

use super::Reply;
use super::command::{BeginInbound, ReleaseInbound, StorePicks};
use super::head::Head;
use super::heads::Heads;
use crate::schema::{Inbound, META};

/// Assigns a generation to a packet identifier, or returns the one that it already has.
pub(super) fn begin(heads: &mut Heads, rows: &mut Rows<'_>, command: &BeginInbound) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    let known = head.inbound.get_mut(&command.packet_id);
    if let Some(content) = command.content
        && let Some(known) = known.filter(|known| known.is_in_doubt)
    {
        // The client may have forgotten the identifier after Session Present 0, or released it in the time that a
        // rollback has lost, and use it for another message now.
        let has_same_content = (known.content_hash).is_none_or(|hash| hash == content.hash);
        if content.is_repeated && has_same_content {
            known.is_in_doubt = false;
            let key = head
                .prefix
                .inbound(head.meta.incarnation, command.packet_id);
            rows.put(META, key, known.encode());
        } else {
            head.inbound.remove(&command.packet_id);
        }
    }
    assign(head, rows, command)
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

fn assign(head: &mut Head, rows: &mut Rows<'_>, command: &BeginInbound) -> Reply {
    let content_hash = command.content.map(|content| content.hash);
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

impl Head {
    /// Puts the client's unreleased publishes in doubt. If the client repeats one, it is routed again, because a rollback
    /// may have taken it from its receivers. Receivers that still have it recognise its generation.
    pub(super) fn doubt_inbound(&mut self, rows: &mut Rows<'_>) {
        for (packet_id, inbound) in &mut self.inbound {
            inbound.is_in_doubt = true;
            inbound.is_routed = false;
            let key = self.prefix.inbound(self.meta.incarnation, *packet_id);
            rows.put(META, key, inbound.encode());
        }
    }
}
