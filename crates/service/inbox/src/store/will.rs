//! Wills: stored when a client connects, due after its connection has ended, and deleted after they
//! are sent.

use bifrust_kv::Rows;
use bifrust_model::{Hlc, NodeRef, SessionKey};

use super::command::{ClaimWill, ReleaseWill, WillSent};
use super::head::readable;
use super::heads::Heads;
use super::{Effect, Reply, count_rows};
use crate::Will;
use crate::schema::{DEADLINE, META, Meta, Prefix, WillDeadline, WillRow};

/// Maximum number of unsent wills per client. A client that has more cannot connect with a will
/// until some are sent.
const WAITING_MAX: usize = 64;

/// Whether another will of this client may be stored.
pub(super) fn has_room(rows: &Rows<'_>, prefix: &Prefix) -> bool {
    count_rows(rows, DEADLINE, &prefix.all_due_wills()) < WAITING_MAX
}

/// Stores the will of a new connection.
pub(super) fn put(rows: &mut Rows<'_>, prefix: &Prefix, epoch: u64, will: Will, owner: NodeRef) {
    let deadline = WillDeadline {
        owner: Some(owner),
        due: None,
        delay_seconds: will.delay_seconds,
        is_claim_lasting: false,
    };
    rows.put(DEADLINE, prefix.due_will(epoch), deadline.encode());
    rows.put(META, prefix.will(epoch), WillRow(will).encode());
}

/// The deadline of a will, if it still exists.
pub(super) fn find(rows: &Rows<'_>, prefix: &Prefix, epoch: u64) -> Option<WillDeadline> {
    let value = rows.get(DEADLINE, &prefix.due_will(epoch))?;
    Some(readable(WillDeadline::decode(value)))
}

/// Deletes a will.
pub(super) fn delete(rows: &mut Rows<'_>, prefix: &Prefix, epoch: u64) {
    rows.delete(DEADLINE, prefix.due_will(epoch));
    rows.delete(META, prefix.will(epoch));
}

/// The data needed to make a will due.
pub(super) struct Release<'a> {
    pub(super) session: &'a SessionKey,
    pub(super) prefix: &'a Prefix,
    pub(super) epoch: u64,
    /// Session expiry in seconds. A will is sent at the end of the session even if its delay has
    /// not passed (section 3.1.3.2.2); 0 makes it due at once.
    pub(super) expiry_seconds: u32,
    pub(super) now: Hlc,
}

impl Release<'_> {
    /// Makes the will due after its delay, or at the end of the session if that is earlier.
    pub(super) fn make_due(
        &self,
        rows: &mut Rows<'_>,
        will: WillDeadline,
        effects: &mut Vec<Effect>,
    ) {
        let delay_ms = match will.delay_seconds {
            0 => 0,
            // Times in milliseconds are rounded down. One more millisecond ensures that the will is
            // not sent early (MQTT-3.1.2-8).
            seconds => u64::from(seconds) * 1000 + 1,
        };
        let end_ms = u64::from(self.expiry_seconds) * 1000;
        let delay = Hlc::from_millis(delay_ms.min(end_ms));
        let at = Hlc(self.now.0.saturating_add(delay.0));
        // A will that is already due keeps its time if that is earlier.
        let at = will.due.map_or(at, |due| due.min(at));
        let due = WillDeadline {
            // Without its claim, a will that is being sent would be sent by a second node too.
            owner: will.owner.filter(|_| will.is_claim_lasting),
            due: Some(at),
            ..will
        };
        if due != will {
            rows.put(DEADLINE, self.prefix.due_will(self.epoch), due.encode());
        }
        effects.push(Effect::WillDue {
            session: self.session.clone(),
            epoch: self.epoch,
            at_ms: at.millis(),
        });
    }
}

/// Makes the will of a session due whose node has been away for longer than the delay. The client returns, so the session
/// does not wait until its node counts as lost.
pub(super) fn release(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &ReleaseWill,
    effects: &mut Vec<Effect>,
) -> Reply {
    let session = &command.session;
    // Only for a connect that `attach` would accept.
    let is_allowed = |meta: &&Meta| meta.user == command.user && command.stamp > meta.attached_at;
    let meta = heads.get(rows, session).map(|head| &head.meta);
    let Some(meta) = meta.filter(is_allowed) else {
        return Reply::Done;
    };
    let prefix = Prefix::new(session);
    let of_owner = |(node, _): &&(NodeRef, u64)| Some(*node) == meta.owner.map(|owner| owner.node);
    let away = command.away.iter().find(of_owner);
    let will = find(rows, &prefix, meta.epoch).filter(|will| will.due.is_none());
    if let (Some((_, away_ms)), Some(will)) = (away, will)
        && *away_ms > u64::from(will.delay_seconds) * 1000
    {
        let release = Release {
            session,
            prefix: &prefix,
            epoch: meta.epoch,
            expiry_seconds: 0,
            now: command.stamp,
        };
        release.make_due(rows, will, effects);
    }
    Reply::Done
}

/// Deletes a will that was sent, or whose tenant is deleted.
pub(super) fn sent(rows: &mut Rows<'_>, command: WillSent, effects: &mut Vec<Effect>) -> Reply {
    let WillSent { session, epoch } = command;
    delete(rows, &Prefix::new(&session), epoch);
    effects.push(Effect::WillDeleted { session, epoch });
    Reply::Done
}

/// Lets a node send a will that is due. Refused if the will is gone, or another node is sending it.
pub(super) fn claim(rows: &mut Rows<'_>, command: &ClaimWill) -> Reply {
    let prefix = Prefix::new(&command.session);
    let found = find(rows, &prefix, command.epoch).filter(|will| will.due.is_some());
    let Some(will) = found else {
        return Reply::Fenced;
    };
    let may_claim = |owner| owner == command.node || Some(owner) == command.ended;
    if !will.owner.is_none_or(may_claim) {
        return Reply::Fenced;
    }
    let claimed = WillDeadline {
        owner: Some(command.node),
        is_claim_lasting: command.is_lasting,
        ..will
    };
    if claimed != will {
        rows.put(DEADLINE, prefix.due_will(command.epoch), claimed.encode());
    }
    Reply::Done
}
