//! Acts on the effects of commands once they are durable: pushes to connections, timers, events.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use ahash::RandomState;
use bifrust_kv::{Bounds, Clock, Node, RangeId};
use bifrust_model::{NodeRef, SessionKey};
use bifrust_plugin_api::Events;
use bifrust_session_dict::ConnectionRef;
use bifrust_usage::Usage;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::eviction::Evictions;
use super::full::FullSessions;

use super::groups::{FullGroups, Lending, Watched};
use super::long_queues::LongQueues;
use super::loss_marks::MarkedSessions;
use super::moves::PassingOn;
use super::others::{Away, OtherNodes};
use super::overflows::Overflows;
use super::{Awaited, Leads, Online, Presence, RouteEnd, Routes, Task, Tenants, Timer};
use crate::metrics::Metrics;
use crate::store::Effect;
use crate::{Config, Delivery, LossObserver, Owner, Push, SessionRanges};

/// Where events and metrics are reported.
pub(crate) struct Reporting {
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    /// The accounts of tenants; `None` if nothing is counted.
    pub(crate) usage: Option<Usage>,
}

/// State shared by the handler of effects and the calls of clients.
pub(crate) struct Hub {
    pub(crate) online: Online,
    pub(crate) full: FullSessions,

    pub(crate) full_groups: FullGroups,
    pub(crate) left_out: super::groups::LeftOut,
    pub(crate) watched: Watched,
    pub(crate) overflows: Overflows,
    pub(crate) marked: MarkedSessions,
    pub(crate) room_watch: super::room_watch::RoomWatch,
    pub(crate) evictions: Mutex<Evictions>,
    /// Says whether the disk is nearly full.
    pub(crate) store: bifrust_storage::Store,
    /// What is left of the fullest disk that stores sessions.
    pub(crate) fullest_disk: Arc<bifrust_storage::HeadroomGauge>,
    pub(crate) standard_queue: crate::QueueStandard,
    /// See [`Config::group_work_max`].
    pub(crate) group_work_max: u32,
    pub(crate) led: Leads,
    pub(crate) long_queues: LongQueues,
    /// See [`Config::long_queue_min`].
    pub(crate) long_queue_min: u32,
    /// Weak, because the routes refer to this service as their deliverer.
    pub(crate) routes: Weak<dyn Routes>,
    pub(crate) passing_on: Mutex<PassingOn>,
    pub(crate) presence: Presence,
    pub(crate) awaited: Mutex<Awaited>,
    pub(crate) timer: Timer,
    pub(crate) clock: Clock,
    pub(crate) reporting: Reporting,
    pub(crate) tenants: Arc<dyn Tenants>,
    /// Receives pushes. Set once, before the first session gets a connection.
    pub(crate) owner: OnceLock<Arc<dyn Owner>>,
    /// Is told what sessions lose.
    pub(crate) losses: OnceLock<LossObserver>,
    /// This node and its incarnation. Set by the first connect, or before if other nodes share the sessions.
    pub(crate) node: OnceLock<NodeRef>,
    /// The nodes that share the sessions with this one.
    pub(crate) others: OnceLock<Arc<dyn OtherNodes>>,
    /// Whether this node has led the sessions since its start.
    pub(crate) leads: AtomicBool,
}

impl Hub {
    pub(crate) fn new(
        node: &Node,
        routes: &Arc<dyn Routes>,
        tenants: Arc<dyn Tenants>,
        clock: Clock,
        reporting: Reporting,
        config: &Config,
    ) -> Self {
        Self {
            losses: OnceLock::new(),
            online: Online::new(),
            full: Default::default(),

            full_groups: Default::default(),
            left_out: Default::default(),
            watched: Default::default(),
            overflows: Default::default(),
            marked: Default::default(),
            room_watch: Default::default(),
            evictions: Mutex::new(Evictions::new(config.shortage_before_eviction)),
            store: node.store().clone(),
            fullest_disk: node.fullest_disk(),
            standard_queue: config.standard_queue,
            group_work_max: config.group_work_max,
            led: Leads::new(node.is_replicated()),
            long_queues: Default::default(),
            long_queue_min: config.long_queue_min,
            routes: Arc::downgrade(routes),
            passing_on: Default::default(),
            presence: Presence::new(node.is_replicated()),
            awaited: Mutex::default(),
            timer: Timer::new(clock.clone(), config),
            clock,
            reporting,
            tenants,
            owner: OnceLock::new(),
            node: OnceLock::new(),
            others: OnceLock::new(),
            leads: AtomicBool::new(false),
        }
    }

    fn lead(&self, range: RangeId, keys: Bounds) {
        self.led.begin(range, keys.clone());
        self.leads.store(true, Ordering::Relaxed);
        let (from, until) = (keys.start.clone(), keys.end.clone());
        if let Some(others) = self.others.get() {
            others.lead(SessionRanges(vec![keys]));
        }
        self.timer.add_now(Task::Scan {
            from: from.clone(),
            until: until.clone(),
        });
        self.timer.add_now(Task::FindGroups {
            from: from.clone(),
            until: until.clone(),
        });
        self.timer.add_now(Task::Survey { from, until });
    }

    fn resign(&self, range: RangeId) {
        if let (Some(keys), Some(others)) = (self.led.end(range), self.others.get()) {
            others.resign(SessionRanges(vec![keys]));
        }
        self.review_watches();
    }

    /// Handles the effects of a batch of commands.
    pub(crate) fn handle(self: &Arc<Self>, range: RangeId, effects: Vec<Effect>) {
        let mut pushes = Pushes::default();
        let mut away = Away::default();
        let mut lending = Lending::default();
        // The latest consecutive deliveries to one connection: its session, its epoch, and the next number.
        let mut durable = None;
        for effect in effects {
            match effect {
                Effect::Deliver {
                    session,
                    to,
                    epoch,
                    delivery,
                } if self.is_elsewhere(&to) => away.add(session, to, epoch, delivery),
                // `count_effects` has handled these.
                Effect::Changed(..) | Effect::Uncounted(_) => {}
                Effect::Resigned => self.resign(range),
                Effect::Led(keys) => self.lead(range, keys),
                Effect::Deliver {
                    session,
                    to,
                    epoch,
                    delivery,
                } => {
                    if delivery.seq > 0 {
                        let run = (session, epoch, delivery.seq + 1);
                        let is_other = |it: &mut (_, _, _)| (&it.0, it.1) != (&run.0, run.1);
                        self.note_run(durable.take_if(is_other));
                        durable = Some(run);
                    }
                    pushes.add(to, epoch, delivery);
                }
                Effect::Attached { ownership, is_new } => {
                    (self.timer)
                        .cancel(|it| it.cancel_expiries(&ownership.session, ownership.epoch));
                    if self.is_elsewhere(&ownership.owner) {
                        continue; // The reply tells the node of the connection.
                    }
                    self.note_run(durable.take());
                    if is_new {
                        self.presence.begun(&ownership.session);
                    }
                    self.note_attached(&ownership);
                }
                Effect::Overflowed {
                    session,
                    qos,
                    lost,
                    topic,
                } => self.overflowed(&session, qos, lost, topic),
                Effect::Marked {
                    session,
                    is_first,
                    is_full,
                } => self.note_marked(session, is_first, is_full),
                Effect::CloseMarked { session, to, epoch } if self.is_elsewhere(&to) => {
                    away.add_close(session, to, epoch);
                }
                Effect::CloseMarked { session, epoch, .. } => self.close_marked(&session, epoch),
                Effect::Unqueued { tenant, copies } => self.unqueued(tenant, copies),
                Effect::MemberEnded {
                    member,
                    incarnation,
                    group,
                    message,
                } => self.member_ended(&RouteEnd::of(&member, incarnation), message, group),
                Effect::Ended {
                    session,
                    cause,
                    queued,
                    last_end,
                } => self.ended(&session, cause, queued, last_end.as_deref()),
                Effect::Discarded { session, messages } => self.discarded(&session, messages),
                Effect::SessionDue {
                    session,
                    epoch,
                    at_ms,
                } => self.timer.add(at_ms, Task::Expire { session, epoch }),
                Effect::WillDue {
                    session,
                    epoch,
                    at_ms,
                } => {
                    self.presence.will_left(&session, epoch);
                    self.look_at_will((session, epoch), at_ms);
                }
                // The task finds the will gone, and need not wait for that until the end of the delay.
                Effect::WillDeleted { session, epoch } => {
                    self.timer.hasten(Task::SendWill { session, epoch })
                }
                Effect::SweepDue {
                    session,
                    incarnation,
                } => {
                    self.presence.ended(&session);
                    (self.timer).cancel(|it| it.cancel_session(&session, incarnation));
                    self.timer.add_now(Task::Sweep {
                        session,
                        incarnation,
                    });
                }
                Effect::TidyDue {
                    session,
                    incarnation,
                } => self.plan_tidying(session, incarnation),
                Effect::Expired { session, messages } => self.expired(&session, messages),
                Effect::Group(effect) => self.handle_group_effect(effect, &mut lending),
                Effect::BecameLong(session) => self.watch_queue(session),
                Effect::IndexDue(session) => self.plan_indexing(&session),
                Effect::PurgeDue { session, at_ms } => self.plan_purge(session, at_ms),
            }
        }
        // Before the pushes: a connection that ignores a push then finds the entry with its next fetch.
        self.note_run(durable);
        self.push(pushes.list);
        self.send_away(away);
        self.push_loans(lending);
    }

    fn note_run(&self, run: Option<(SessionKey, u64, u64)>) {
        if let Some((session, epoch, next)) = run {
            self.online.note_durable(&session, epoch, next);
        }
    }

    /// Sends pushes to the connections that own the sessions.
    pub(crate) fn push(&self, pushes: Vec<Push>) {
        if pushes.is_empty() {
            return;
        }
        if let Some(owner) = self.owner.get() {
            owner.push_all(pushes);
        }
    }

    pub(crate) fn note_attached(&self, ownership: &crate::store::Ownership) {
        if self.online.attach(ownership) {
            self.reporting.metrics.online.add(1);
        }
    }
}

/// Deliveries grouped by connection, with the order kept within each group.
#[derive(Default)]
pub(crate) struct Pushes {
    pub(crate) list: Vec<Push>,
    /// Created for the first push, because most messages have none, and seeding a hasher costs 100 instructions.
    at: Option<HashMap<(ConnectionRef, u64), usize, RandomState>>,
}

impl Pushes {
    pub(crate) fn add(&mut self, to: ConnectionRef, epoch: u64, delivery: Delivery) {
        let push = match self.list.last() {
            Some(last) if (last.to, last.epoch) == (to, epoch) => self.list.last_mut(),
            _ => {
                let places = self.at.get_or_insert_default();
                let at = *places.entry((to, epoch)).or_insert(self.list.len());
                self.list.get_mut(at)
            }
        };
        if let Some(push) = push {
            push.deliveries.push(delivery);
            return;
        }
        self.list.push(Push {
            to,
            epoch,
            deliveries: vec![delivery],
        });
    }
}
