//! Keeps this node's leases on the routes, and the routes in memory up to date.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bifrust_kv::{Ack, ExecuteError, RangeId};
use bifrust_lease::{BootTime, Holder, HolderEffect, RosterCommand};
use bifrust_model::record::RecordError;
use bifrust_model::{Incarnation, NodeRef, Qos};
use bytes::Bytes;

use super::{Dist, Inner, OWN_LANE, Sweep};
use crate::leases::{Answered, Keys, Question, Step, Told, decode_change};
use crate::schema::command::Command;
use crate::schema::route_key;
use crate::store::roster_key;
use crate::{Matched, RouteError, Then, share_done};

impl Dist {
    /// Whether [`Self::matched`] may be used for a message of this QoS. A node that shares its routes needs leases
    /// for that. Call this after the message was received: the process may have been stopped before.
    #[inline]
    pub fn may_match(&self, qos: Qos) -> bool {
        self.0.holding.covers(qos)
    }

    /// Whether this match from memory may be used for a message of this QoS. After its lease has run out, a node may have
    /// missed an UNSUBSCRIBE. The node of a transient session matches each message again, but a persistent session takes
    /// whatever is routed to it, so its routes need the lease also at QoS 0.
    #[inline]
    pub fn may_use(&self, matched: &Matched, qos: Qos) -> bool {
        self.may_match(if matched.has_sessions() {
            Qos::AtLeastOnce
        } else {
            qos
        })
    }

    /// Renews the leases of this node and repeats notices to others. Call this every 50 to 100 ms on nodes that share
    /// their routes.
    pub fn renew_leases(&self) {
        let inner = &self.0;
        for (key, command) in inner.leading.tick() {
            let done = |result: Result<_, ExecuteError>| {
                if let Err(error) = result {
                    // The leader proposes it again.
                    tracing::debug!(%error, "could not change the list of nodes that keep subscription routes in memory");
                }
            };
            let command = Command::Roster(command);
            (inner.range).change(OWN_LANE, &key, command, Ack::Applied, Box::new(done));
        }
        for (node, keys) in inner.leading.take_given_up() {
            let sweep = Sweep {
                dist: self.clone(),
                node: node.id,
                before: Incarnation(node.incarnation.0.saturating_add(1)),
                keys,
            };
            sweep.start();
        }
        if inner.holding.has_ended() {
            return;
        }
        if let Some(key) = inner.holding.unknown_key() {
            inner.ask(&key, Question::WhichRange);
        }
        inner.hold(None, |holder, now, effects| {
            holder.handle_tick(now, effects);
        });
    }

    /// Sends the notices of a range for which [`OtherNodes::wake_after`](crate::OtherNodes::wake_after) was called.
    pub fn send_notices(&self, range: RangeId) {
        self.0.leading.handle_wake(range);
    }

    /// Gives back the leases of a node that stops and has closed its clients, so that no SUBACK waits for their end.
    /// `done` runs when all ranges have answered.
    pub fn return_leases(&self, done: Then<()>) {
        let inner = &self.0;
        let ranges = inner.holding.end();
        if ranges.is_empty() {
            return done(());
        }
        let dones = share_done(Box::new(move |_| done(())), ranges.len());
        for (keys, done) in ranges.iter().zip(dones) {
            let command = Command::Roster(RosterCommand::Remove(inner.this));
            let done = Box::new(move |_| done(Ok(()))); // After a failure, the lease ends by itself.
            (inner.range).change(OWN_LANE, &roster_key(keys), command, Ack::Applied, done);
        }
    }

    /// Whether other nodes could not reach this one for so long that they have removed the routes to its live sessions.
    /// It then has to start again.
    pub fn is_given_up(&self) -> bool {
        self.0.is_given_up.load(Ordering::Relaxed)
    }

    /// Handles what another node, or this one, sent with [`OtherNodes::send`](crate::OtherNodes::send).
    pub fn handle_message(&self, from: NodeRef, message: Bytes) {
        match Told::decode(message) {
            Ok(Told::Notice(range, notice)) => {
                self.0.holding.handle_told(range, &notice.span.0);
                self.0.hold(Some(from), |holder, now, effects| {
                    holder.handle_notice(now, range, notice, effects);
                });
            }
            Ok(Told::Acknowledged(range, position)) => {
                (self.0.leading).handle_acknowledged(range, from, position);
            }
            Err(error) => {
                tracing::error!(node = %from.id, %error, "could not decode another node's message about subscription routes");
            }
        }
    }
}

impl Inner {
    /// Passes an event to the holder of this node's leases, and carries out its effects. Acknowledgements go to
    /// `leader`.
    fn hold(
        self: &Arc<Self>,
        leader: Option<NodeRef>,
        event: impl FnOnce(&mut Holder<RangeId, Keys>, BootTime, &mut Vec<HolderEffect<RangeId>>),
    ) {
        let memory = |step: Step| match step {
            Step::Apply(changes) => {
                let changed = changes.into_iter().flat_map(|changes| changes.changed);
                changed.for_each(|change| self.apply(change));
            }
            Step::Forget => self.forget_all(),
        };
        for message in self.holding.handle(event, memory) {
            match message {
                HolderEffect::Renew(range, renewal) => {
                    if let Some(key) = self.holding.key_of(range) {
                        self.ask(&key, Question::Lease(renewal));
                    }
                }
                HolderEffect::Acknowledge(range, position) => {
                    if let (Some(others), Some(leader)) = (self.others.get(), leader) {
                        others.send(leader, Told::Acknowledged(range, position).encode());
                    }
                }
                HolderEffect::Apply(..) | HolderEffect::Drop(_) => {} // `memory` has done it.
            }
        }
    }

    /// Calls `done` when every node with a lease has the changes of the routes with these keys, which have to be in
    /// descending order. Asks the leader of each range once.
    pub(super) fn await_notices(
        self: Arc<Self>,
        mut keys: Vec<Bytes>,
        done: Then<Result<(), RouteError>>,
    ) {
        let Some(first) = keys.pop() else {
            return done(Ok(()));
        };
        let inner = self.clone();
        let answered = move |answer: Result<(_, Option<Bytes>), _>| match answer {
            Ok((_, end)) => {
                keys.retain(|key| end.as_ref().is_some_and(|end| key >= end));
                inner.await_notices(keys, done);
            }
            Err(_) => done(Err(RouteError::Unknown)),
        };
        (self.range).ask_leader(&first, Question::AreAllInformed, Box::new(answered));
    }

    /// Asks the leader of the range with this key. Without an answer, the next tick asks again.
    fn ask(self: &Arc<Self>, key: &[u8], question: Question) {
        let inner = self.clone();
        let answered = move |answer: Result<(Bytes, _), _>| {
            if let Some((answer, _)) = answer.ok().filter(|(answer, _)| !answer.is_empty()) {
                inner.handle_answer(answer);
            }
        };
        self.range.ask_leader(key, question, Box::new(answered));
    }

    fn handle_answer(self: &Arc<Self>, answer: Bytes) {
        match Answered::decode(answer) {
            Ok(Answered::Range { range, keys }) => self.holding.handle_range(range, keys),
            Ok(Answered::GivenUp { .. }) if self.holding.has_ended() => {} // It has returned its leases.
            Ok(Answered::GivenUp { .. }) => {
                self.holding.end();
                self.is_given_up.store(true, Ordering::Relaxed);
            }
            Ok(Answered::Lease {
                range,
                leader,
                grant,
            }) => {
                self.holding.handle_range(range, grant.span.0.clone());
                self.hold(Some(leader), |holder, now, effects| {
                    holder.handle_grant(now, range, grant, effects);
                });
            }
            Err(error) => {
                tracing::error!(%error, "could not decode a lease on subscription routes");
            }
        }
    }

    /// Applies a change of a route to everything that this node has in memory.
    fn apply(&self, change: Bytes) {
        let decoded = decode_change(change).and_then(|change| {
            let key = route_key::decode(&change.key);
            Ok((key.ok_or(RecordError::Invalid("route key"))?, change))
        });
        let (key, change) = match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::error!(%error, "could not decode a changed route that another node announced");
                return self.forget_all();
            }
        };
        let added = change.row.is_some().then(|| change.key.clone());
        // The index first: the cache may have a match that the index returned before.
        self.indexes.apply(key.tenant, change);
        self.cache.invalidate(key.tenant, &key.filter);
        if let Some(row) = added {
            self.absent.added(key.tenant, &row);
        }
        if key.receiver == route_key::ReceiverKey::Queue {
            self.note_queue(Some((key.tenant, &key.filter)));
        }
    }

    fn forget_all(&self) {
        // The indexes first, for the same reason.
        self.indexes.clear();
        self.cache.clear();
        self.absent.clear();
        self.note_queue(None);
    }
}
