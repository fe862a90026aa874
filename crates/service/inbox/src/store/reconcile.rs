//! Prepares a session after a rollback. Its client and other ranges may remember writes that the session has lost, and the
//! ranges of routes may have lost writes that the session remembers.

use bifrust_kv::Rows;

use super::Reply;
use super::command::Reconcile;
use super::heads::Heads;

pub(super) fn apply(heads: &mut Heads, rows: &mut Rows<'_>, command: &Reconcile) -> Reply {
    let Some(head) = heads.get(rows, &command.session) else {
        return Reply::Done;
    };
    if head.rollback() < command.rollback {
        head.doubt_inbound(rows);
        head.note_rollback(rows, command.rollback);
    }
    // With the new stamp, the session's subscriptions win over whatever the ranges of routes remember.
    head.deadline.changed_at = head.deadline.changed_at.max(command.stamp.0);
    head.deadline.is_unrouted = true;
    head.write_deadline(rows);
    Reply::Done
}
