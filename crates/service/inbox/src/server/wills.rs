//! Sends a will: reads it, claims it if other nodes share the sessions, hands it to the [`WillSender`](crate::WillSender),
//! and deletes it. The leader of the session's range does this, and so does a node whose connection waits for the will.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_dist::RoutingKey;
use bifrust_kv::{ExecuteError, Then};
use bifrust_model::NodeRef;
use bifrust_planted::{planted, ranges::Fault};
use parking_lot::MutexGuard;

use super::awaited::{Awaited, CLAIM_MS, Claimer, Step, WillId};
use super::{Hub, Outcome, Task, Tasks};
use crate::Will;
use crate::schema::Prefix;
use crate::store::{Answer, ClaimWill, Command, Query, Reply, WillSent};

/// Longest pause before a watched will is tried again after a failure, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The right of this node to send a will. In a cluster it lasts for a few seconds, so that a node that was paused does not
/// send the will after another node has sent it and the client has returned (guarantee C10).
#[derive(Clone)]
pub struct WillClaim(Option<Arc<Claim>>);

struct Claim {
    tasks: Tasks,
    will: WillId,
    node: NodeRef,
    /// When the claim runs out, in milliseconds since boot.
    until_ms: AtomicU64,
}

impl WillClaim {
    /// Tells `then` whether the will may be sent right now. Renews the claim first if it has run out.
    pub fn confirm(&self, then: Then<bool>) {
        match &self.0 {
            Some(claim) if !claim.is_valid() => {
                let renewed = claim.clone();
                claim.renew(Box::new(move |_| then(renewed.is_valid())));
            }
            Some(_) | None => then(true),
        }
    }
}

impl Claim {
    fn is_valid(&self) -> bool {
        self.tasks.hub.clock.boot_ms() < self.until_ms.load(Ordering::Relaxed)
    }

    /// `done` gets false if the will is gone or another node has claimed it.
    fn renew(self: &Arc<Self>, done: Then<Result<bool, ExecuteError>>) {
        // Counted from the request, because the reply may be read after a long pause.
        let until_ms = self.tasks.hub.clock.boot_ms() + CLAIM_MS;
        let claim = self.clone();
        let replied = move |reply: Result<Reply, _>| {
            let is_granted = reply.map(|reply| reply == Reply::Done);
            if matches!(is_granted, Ok(true)) {
                claim.until_ms.store(until_ms, Ordering::Relaxed);
            }
            done(is_granted);
        };
        let command = self.tasks.hub.claim_command(&self.will, self.node, None);
        (self.tasks).execute(&self.will.0, command, Box::new(replied));
    }
}

impl Hub {
    fn claim_command(&self, will: &WillId, node: NodeRef, from: Option<NodeRef>) -> Command {
        Command::ClaimWill(ClaimWill {
            session: will.0.clone(),
            epoch: will.1,
            node,
            ended: from,
            is_lasting: self.others.get().is_some(),
        })
    }

    pub(crate) fn awaited(&self) -> MutexGuard<'_, Awaited> {
        self.awaited.lock()
    }

    /// Schedules the task that sends a will, or finds it gone.
    pub(crate) fn look_at_will(&self, (session, epoch): WillId, at_ms: u64) {
        self.timer.add(at_ms, Task::SendWill { session, epoch });
    }

    /// The same for a will that this node watches, ahead of other tasks.
    pub(crate) fn look_at_watched_will(&self, (session, epoch): WillId, at_ms: u64) {
        (self.timer).add_urgent(at_ms, Task::SendWill { session, epoch });
    }

    /// Lets the connections that wait for this will publish.
    fn release_waiters(&self, will: &WillId) {
        let waiters = self.awaited().finish(will);
        waiters.into_iter().for_each(|done| done(()));
    }

    fn claimer(&self, other: Option<NodeRef>) -> Claimer {
        match other {
            None => Claimer::NoOther,
            Some(other) if self.is_lost(&other) => Claimer::Lost,
            Some(other) if self.may_be_lost(&other) => Claimer::Away,
            Some(_) => Claimer::Live,
        }
    }
}

impl Tasks {
    /// Reports the outcome of a task for a will, and schedules another look while the will is watched. That also covers
    /// a connection that began to wait while the task ran: the schedule has ignored its request.
    pub(super) fn reporting_will(&self, task: Task, will: WillId) -> Then<Outcome> {
        let hub = self.hub.clone();
        Box::new(move |outcome| {
            hub.timer.finish(task, outcome);
            let pause_ms = hub.awaited().pause_ms(&will, hub.clock.boot_ms());
            if let Some(pause_ms) = pause_ms {
                let has_failed = outcome == Outcome::Failed;
                let pause_ms = if has_failed { RETRY_MS } else { pause_ms };
                hub.look_at_watched_will(will, hub.clock.now_ms() + pause_ms);
            }
        })
    }

    pub(super) fn find_will(&self, id: WillId, done: Then<Outcome>) {
        let tasks = self.clone();
        let key = Prefix::new(&id.0);
        let (session, epoch) = id.clone();
        let found = move |answer| match answer {
            Ok(Answer::Will(Some((will, claimer)))) => tasks.claim_will(id, will, claimer, done),
            // It is cancelled or already sent.
            Ok(Answer::Will(None)) => {
                tasks.hub.presence.will_gone(&id.0, id.1);
                tasks.hub.release_waiters(&id);
                done(Outcome::Done);
            }
            _ => done(Outcome::Failed),
        };
        let query = Query::Will { session, epoch };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }

    /// Ensures that only one of the nodes that share the sessions sends the will.
    fn claim_will(&self, id: WillId, will: Will, claimer: Option<NodeRef>, done: Then<Outcome>) {
        let hub = &self.hub;
        let is_replicated = hub.others.get().is_some() && !planted(Fault::WillsUnclaimed);
        let Some(node) = hub.node.get().copied().filter(|_| is_replicated) else {
            return self.send_will(id, will, WillClaim(None), done);
        };
        let other = claimer.filter(|claimer| *claimer != node);
        let claimer = hub.claimer(other);
        let step = hub.awaited().step(&id, claimer, hub.clock.boot_ms());
        match step {
            Step::Leave => done(Outcome::Done),
            Step::Take => self.settle(&id.0, hub.claim_command(&id, node, other), done),
            Step::Send => {
                let claim = Arc::new(Claim {
                    tasks: self.clone(),
                    will: id.clone(),
                    node,
                    until_ms: AtomicU64::new(0),
                });
                let (tasks, held) = (self.clone(), WillClaim(Some(claim.clone())));
                claim.renew(Box::new(move |is_granted| match is_granted {
                    Ok(true) => tasks.send_will(id, will, held, done),
                    Ok(false) => done(Outcome::Done), // Another node sends it, or has done so.
                    Err(_) => done(Outcome::Failed),
                }));
            }
        }
    }

    fn send_will(&self, id: WillId, will: Will, claim: WillClaim, done: Then<Outcome>) {
        let (Some(tenant), Some(sender)) = (self.hub.tenants.tenant(id.0.tenant), self.wills.get())
        else {
            return done(Outcome::Failed);
        };
        let (tasks, key) = (self.clone(), RoutingKey::of_will(id.1));
        let sent = move |is_done: bool| {
            let hub = tasks.hub.clone();
            if !is_done {
                // The sender has already reported the reason.
                hub.reporting.metrics.wills_failed.add(1);
                return done(Outcome::Failed);
            }
            hub.reporting.metrics.wills_sent.add(1);
            hub.release_waiters(&id);
            // Deletion is a task of its own, so that a failure does not send the will again.
            let (session, epoch) = id.clone();
            let forgotten = move |outcome| {
                if outcome == Outcome::Failed {
                    hub.timer.add_now(Task::ForgetWill { session, epoch });
                }
                done(Outcome::Done);
            };
            tasks.forget_will(id, Box::new(forgotten));
        };
        sender.send(tenant, will, key, claim, Box::new(sent));
    }

    pub(super) fn forget_will(&self, id: WillId, done: Then<Outcome>) {
        let (session, epoch) = id.clone();
        let command = Command::WillSent(WillSent { session, epoch });
        let (hub, lane) = (self.hub.clone(), id.0.clone());
        let deleted = move |outcome| {
            if outcome == Outcome::Done {
                hub.presence.will_gone(&id.0, id.1);
            }
            done(outcome);
        };
        self.settle(&lane, command, Box::new(deleted));
    }
}
