//! Gives a session to a new connection, and settles the wills of the client's earlier connections (guarantee C10).

use bifrust_kv::{Rows, Wire as _};
use bifrust_model::NodeRef;
use bifrust_storage::Direction;

use super::command::Attach;
use super::head::{Head, readable};
use super::heads::Heads;
use super::will::{self, Release};
use super::{Answer, Effect, Reply, attach, query};
use crate::schema::{DEADLINE, META, Prefix, SUB, WillDeadline, WillRow, number_at_end};
use crate::{EarlierWill, Will};

/// Bytes that the keys of the subscriptions in a reply may have together. Each replica reads these rows while other
/// commands wait, and the replies to a whole frame of commands have to fit into one message between nodes.
const LISTED_KEY_BYTES_MAX: usize = 2 << 10;

/// A will as it was stored before the command.
struct Found {
    epoch: u64,
    deadline: WillDeadline,
    will: Will,
}

/// Does what [`attach::apply`] does. Then the wills of earlier connections are due or cancelled, also those whose node
/// has not reported the end of the connection. The reply names them.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: Attach,
    effects: &mut Vec<Effect>,
) -> Reply {
    let prefix = Prefix::new(&command.session);
    let mut found = stored(rows, &prefix);
    if found.is_empty() {
        return attach::apply(heads, rows, command, effects);
    }
    // `attach` detects a late connect by the session's row. A transient session has only its will to show that.
    let persistent = (heads.get(rows, &command.session)).map(|head| head.meta.epoch);
    let mut transient = found.iter().filter(|it| Some(it.epoch) != persistent);
    if transient.any(|it| it.is_of_newer_connection(&command)) {
        return Reply::Fenced;
    }
    let (session, now) = (command.session.clone(), command.stamp);
    let attached = match attach::apply(heads, rows, command, effects) {
        Reply::Attached(attached) => attached,
        refusal => return refusal,
    };
    found.retain(|it| it.epoch != attached.epoch); // The command may have been applied before.
    for earlier in &found {
        match will::find(rows, &prefix, earlier.epoch) {
            Some(deadline) if deadline.due.is_none() => {
                let release = Release {
                    session: &session,
                    prefix: &prefix,
                    epoch: earlier.epoch,
                    expiry_seconds: 0,
                    now,
                };
                release.make_due(rows, deadline, effects);
            }
            None if earlier.is_past_cancelling() => earlier.put_back(rows, &prefix),
            None if earlier.deadline.due.is_some() => effects.push(Effect::WillDeleted {
                session: session.clone(),
                epoch: earlier.epoch,
            }),
            Some(_) | None => {}
        }
    }
    // Cancelled wills are named too. A node on its own claims no wills, so it may be sending one of them.
    let wills = found.into_iter().map(|it| EarlierWill {
        epoch: it.epoch,
        topic: it.will.message.topic,
    });
    let wills = wills.collect();
    Reply::TakenOver { attached, wills }
}

/// Does what [`apply`] does. If the session was present and has few subscriptions, the reply has them, which saves the
/// connection a query.
pub(super) fn resume(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: Attach,
    effects: &mut Vec<Effect>,
) -> Reply {
    let session = command.session.clone();
    let (attached, wills) = match apply(heads, rows, command, effects) {
        Reply::Attached(attached) => (attached, Vec::new()),
        Reply::TakenOver { attached, wills } => (attached, wills),
        refusal => return refusal,
    };
    if attached.session_present
        && let Some(head) = heads.get(rows, &session)
        && let Some(answer) = few_subscriptions(rows, head)
    {
        return Reply::Resumed {
            attached,
            wills,
            subscriptions: answer.encode(),
        };
    }
    Reply::TakenOver { attached, wills }
}

/// All subscriptions of a session. `None` if they are too many for a reply, or if a row is damaged: the connection's
/// query then fails, and the range goes on.
fn few_subscriptions(rows: &Rows<'_>, head: &Head) -> Option<Answer> {
    let range = head.prefix.all_subscriptions(head.meta.incarnation);
    let (mut found, mut key_bytes) = (Vec::new(), 0);
    for (key, value) in rows.range(SUB, range.start(), range.end(), Direction::Forward) {
        key_bytes += key.len();
        if key_bytes > LISTED_KEY_BYTES_MAX {
            return None;
        }
        found.push((key, value));
    }
    let (found, is_routed) = (found.into_iter().map(Ok), !head.deadline.is_unrouted);
    query::subscription_page(&head.prefix, found, usize::MAX, is_routed).ok()
}

/// Replies to a connect that was applied before. If its connection has ended since, no row may be left to show that. So
/// the connect must not store anything anew: its will would be sent a second time, and its session would come back.
pub(super) fn repeat(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: Attach,
    effects: &mut Vec<Effect>,
) -> Reply {
    if attach::stores_anew(heads, rows, &command) {
        return Reply::Fenced;
    }
    apply(heads, rows, command, effects)
}

/// All wills of a client.
fn stored(rows: &Rows<'_>, prefix: &Prefix) -> Vec<Found> {
    let range = prefix.all_due_wills();
    let deadlines = rows.range(DEADLINE, range.start(), range.end(), Direction::Forward);
    let found = deadlines.filter_map(|(key, deadline)| {
        let epoch = number_at_end(&key)?;
        Some(Found {
            epoch,
            deadline: readable(WillDeadline::decode(deadline)),
            will: readable(WillRow::decode(rows.get(META, &prefix.will(epoch))?)).0,
        })
    });
    found.collect()
}

impl Found {
    /// Whether its connection is still open and began after this connect. If a wrong clock only makes it look so, the
    /// client is refused until the will is due.
    fn is_of_newer_connection(&self, command: &Attach) -> bool {
        let node = command.owner.node;
        let is_newer = |owner: NodeRef| {
            if owner.id == node.id && owner != node {
                // Between incarnations the wall clock may have been set back.
                node.incarnation < owner.incarnation
            } else {
                command.stamp.0 < self.epoch
            }
        };
        self.deadline.due.is_none() && self.deadline.owner.is_some_and(is_newer)
    }

    /// `attach` cancels a will that is due after the stamp of the connect. But a node may have claimed the will while the
    /// command was under way, and a will without a delay is never cancelled, even if its connection ended that late.
    fn is_past_cancelling(&self) -> bool {
        let deadline = &self.deadline;
        deadline.due.is_some() && (deadline.owner.is_some() || deadline.delay_seconds == 0)
    }

    fn put_back(&self, rows: &mut Rows<'_>, prefix: &Prefix) {
        let (deadline, will) = (self.deadline.encode(), WillRow(self.will.clone()).encode());
        rows.put(DEADLINE, prefix.due_will(self.epoch), deadline);
        rows.put(META, prefix.will(self.epoch), will);
    }
}
