//! Deletes a session's records of QoS 2 publishers that have no unreleased publishes.

use bifrust_kv::Rows;
use bifrust_model::{ClientId, SessionKey, TenantNumber};
use bifrust_storage::Direction;

use super::Reply;
use super::command::{Forget, Tidy};
use super::head::readable;
use super::heads::Heads;
use crate::schema::{DEADLINE, Inbound, META, Meta, Prefix, Seen, SeenWills};

/// Wills of a publisher that are remembered if its rows are in another range. A client has at most 64 wills that wait.
const WILLS_MAX: usize = 64;

pub(super) fn apply(heads: &mut Heads, rows: &mut Rows<'_>, command: &Tidy) -> Reply {
    let found = heads
        .get(rows, &command.session)
        .filter(|head| head.meta.incarnation == command.incarnation);
    let Some(head) = found else {
        return Reply::Fenced;
    };
    for publisher in &command.publishers {
        let row = head.prefix.seen(command.incarnation, publisher);
        if let Some(value) = rows.get(META, &row) {
            let seen = readable(Seen::decode(value));
            if !is_needed(rows, &command.session, publisher, &seen) {
                rows.delete(META, row);
            }
        }
        let row = head.prefix.seen_wills(command.incarnation, publisher);
        if let Some(value) = rows.get(META, &row) {
            let mut seen = readable(SeenWills::decode(value));
            keep_waiting(rows, command.session.tenant, publisher, &mut seen);
            if seen.connections.is_empty() {
                rows.delete(META, row);
            }
        }
    }
    Reply::Done
}

/// Deletes the records that have not changed since they were read.
pub(super) fn forget(rows: &mut Rows<'_>, command: &Forget) -> Reply {
    let prefix = Prefix::new(&command.session);
    for record in &command.records {
        let key = record.key(&prefix, command.incarnation);
        if rows.get(META, &key).as_ref() == Some(&record.value) {
            rows.delete(META, key);
        }
    }
    Reply::Done
}

/// Keeps only the wills that may be repeated, which are those that still have rows. If the rows are in another range,
/// the latest ones stay.
pub(super) fn keep_waiting(
    rows: &Rows<'_>,
    tenant: TenantNumber,
    publisher: &ClientId,
    seen: &mut SeenWills,
) {
    let prefix = Prefix::new(&SessionKey {
        tenant,
        client: publisher.clone(),
    });
    if !rows.has(prefix.as_bytes()) {
        let excess = seen.connections.len().saturating_sub(WILLS_MAX);
        seen.connections.drain(..excess);
        return;
    }
    seen.connections
        .retain(|connection| rows.get(DEADLINE, &prefix.due_will(*connection)).is_some());
}

/// Whether the publisher may repeat a publish in this record. Reads the publisher's rows directly,
/// because its session need not be in use. If they are in another range, the record stays for
/// [`forget`].
fn is_needed(rows: &Rows<'_>, session: &SessionKey, publisher: &ClientId, seen: &Seen) -> bool {
    let prefix = Prefix::new(&SessionKey {
        tenant: session.tenant,
        client: publisher.clone(),
    });
    if !rows.has(prefix.as_bytes()) {
        return true;
    }
    let meta = rows.get(META, &prefix.meta());
    let incarnation = meta.map(|value| readable(Meta::decode(value)).incarnation);
    if incarnation != Some(seen.session()) {
        return false; // That session has ended.
    }
    let range = prefix.all_inbound(seen.session());
    rows.range(META, range.start(), range.end(), Direction::Forward)
        .any(|(_, value)| seen.contains(readable(Inbound::decode(value)).generation))
}
