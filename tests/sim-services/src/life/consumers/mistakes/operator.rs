//! Declares both groups, changes their join rules, rewinds and purges them, and deletes them at the end.

use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::{Declaration, GroupOptions};
use bifrust_model::{Hlc, Qos, TopicFilter};
use bifrust_mqtt::JoinRule;
use bifrust_sim_kv::World;
use parking_lot::Mutex;

use super::ACK_TIMEOUT;
use super::ledger::{Ledger, Rewind};
use super::member::{Member, Role};
use crate::life::consumers::GROUPS;
use crate::life::declaring::declare;
use crate::life::tenants::TENANTS;
use crate::program::Program;

/// The operator repeats a request that has no answer after this time.
const PATIENCE: Duration = Duration::from_secs(3);

/// The groups are deleted this long before the end of a seed.
const DELETES_BEFORE: Duration = Duration::from_secs(8);

/// The time by which the clocks of two nodes can differ, in milliseconds.
const SKEW_MS: u64 = 300;

#[derive(Clone, Copy, Debug)]
enum Request {
    Declare(Declaration),
    /// `index` is its place in the ledger.
    Rewind {
        index: usize,
        to_ms: u64,
        stamp: Hlc,
    },
    /// Reads how far back the history reaches after a rewind.
    Inspect {
        index: usize,
        to_ms: u64,
        stamp: Hlc,
    },
    /// Sends a confirmed rewind again.
    Repeat {
        to_ms: u64,
        stamp: Hlc,
    },
    PurgeBefore(u64),
    Forget,
    Delete,
}

struct Group {
    declaration: Declaration,
    is_declared: bool,
    is_deleted: bool,
    /// The current request, and when to send it next.
    request: Option<(Request, Duration)>,
    /// Set when the current request has succeeded. [`Request::Inspect`] has a time as its result.
    result: Arc<Mutex<Option<u64>>>,
}

pub(super) struct Operator {
    groups: [Group; 2],
    /// The processes that have the current join rule.
    informed: Vec<bifrust_sim_kv::Running>,
}

impl Operator {
    pub(super) fn new(seed: u64, declarations: [Declaration; 2]) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let group = |declaration| {
            let options = GroupOptions {
                sets_aside_refused: rng.bool(),
                ack_timeout_seconds: ACK_TIMEOUT.as_secs() as u32,
                keep_seconds: [0, 8, 3_600, 3_600][rng.usize(0..4)],
                keep_bytes: [0, 0, 8_000][rng.usize(0..3)],
                ..GroupOptions::NONE
            };
            let options = GroupOptions {
                keep_bytes: options.keep_bytes * u64::from(options.keep_seconds > 0),
                ..options
            };
            let declaration = Declaration {
                max_returns: Some(rng.u32(0..3)),
                options,
                ..declaration
            };
            Group {
                declaration,
                is_declared: false,
                is_deleted: false,
                request: None,
                result: Arc::default(),
            }
        };
        Self {
            groups: declarations.map(group),
            informed: Vec::new(),
        }
    }

    pub(super) fn has_declared(&self) -> bool {
        self.groups.iter().all(|it| it.is_declared)
    }

    pub(super) fn has_deleted(&self) -> bool {
        self.groups.iter().all(|it| it.is_deleted)
    }

    pub(super) fn deletes_now(&self, world: &World) -> bool {
        world.now() + DELETES_BEFORE >= world.plan().end
            && self
                .groups
                .iter()
                .any(|it| !it.is_deleted && it.request.is_none())
    }

    pub(super) fn step(&mut self, serving: &[&Program], ledger: &mut Ledger, world: &mut World) {
        self.set_join_rules(serving, ledger, world);
        let Some(program) = world.random().choice(serving) else {
            return;
        };
        for (number, group) in (0..).zip(&mut self.groups) {
            let result = group.result.lock().take();
            if let Some(((request, _), result)) = group.request.zip(result) {
                world.report(format!("group {number} has done {request:?}"));
                group.result = Arc::default();
                group.request = group.follow(number, (request, result), ledger, world.now());
            }
            // A group refuses a rewind whose node has a slower clock than the node of the previous one.
            if let Some((Request::Rewind { index, .. }, _)) = group.request
                && ledger.rewinds[index].began_at + 5 * PATIENCE < world.now()
            {
                (group.request, group.result) = (None, Arc::default());
            }
            if group.request.is_none() {
                group.request = group
                    .choose(number, program, ledger, world)
                    .map(|it| (it, world.now()));
            }
            if let Some((request, at)) = group.request.filter(|(_, at)| *at <= world.now()) {
                world.report(format!("group {number} gets {request:?}"));
                group.request = Some((request, at + PATIENCE));
                group.send(number, request, program);
            }
        }
    }

    /// Does for each process what its thread for the registry does.
    fn set_join_rules(&mut self, serving: &[&Program], ledger: &mut Ledger, world: &mut World) {
        let changes = match world.now() < world.plan().quiet {
            true => world.random().u16(0..400) == 0,
            false => ledger.excluded_since.is_some(),
        };
        if changes {
            ledger.excluded_since = ledger.excluded_since.xor(Some(world.now()));
            world.report(format!(
                "the clean member is excluded since {:?}",
                ledger.excluded_since
            ));
            self.informed.clear();
        }
        let admitted = [
            Role::Steady,
            Role::Persistent,
            Role::Hanging,
            Role::ExactlyOnce,
        ];
        for program in serving {
            if self.informed.contains(&program.running) {
                continue;
            }
            self.informed.push(program.running);
            let rule = ledger.excluded_since.map(|_| JoinRule {
                admits_all: false,
                users: admitted.map(|it| Member::user(it).to_string()).into(),
                roles: Vec::new(),
                min_qos: Qos::AtLeastOnce,
            });
            GROUPS.iter().for_each(|filter| {
                program
                    .join_rules
                    .set(&TENANTS[0].name(), filter, rule.clone())
            });
        }
    }
}

impl Group {
    fn choose(
        &self,
        group: u8,
        program: &Program,
        ledger: &mut Ledger,
        world: &mut World,
    ) -> Option<Request> {
        let now = world.now();
        if now + DELETES_BEFORE >= world.plan().end {
            return (!self.is_deleted).then_some(Request::Delete);
        }
        if ledger.has_options_since[usize::from(group)].is_none() {
            let is_due = now > Duration::from_secs(3);
            return is_due.then_some(Request::Declare(self.declaration));
        }
        let ago = |world: &mut World, most_ms| {
            program
                .clock
                .now_ms()
                .saturating_sub(world.random().u64(0..most_ms))
        };
        match world.random().u16(0..1_000) {
            _ if now >= world.plan().quiet => None,
            0..6 if self.declaration.options.keep_seconds > 0 => {
                ledger.rewinds.push(Rewind {
                    group,
                    began_at: now,
                    ended_at: None,
                    from_ms: None,
                });
                Some(Request::Rewind {
                    index: ledger.rewinds.len() - 1,
                    to_ms: ago(world, 6_000),
                    stamp: program.clock.stamp(),
                })
            }
            // Purged messages are exempt from most checks, so purges are early and rare.
            6 if now < world.plan().quiet / 2 => {
                let before_ms = ago(world, 1_000);
                ledger.purges.push((group, before_ms));
                Some(Request::PurgeBefore(before_ms))
            }
            7 => Some(Request::Forget),
            _ => None,
        }
    }

    /// Records a success, and returns the request that follows from it.
    fn follow(
        &mut self,
        group: u8,
        (request, result): (Request, u64),
        ledger: &mut Ledger,
        now: Duration,
    ) -> Option<(Request, Duration)> {
        match request {
            Request::Declare(_) => {
                self.is_declared = true;
                ledger.has_options_since[usize::from(group)] = Some(now);
            }
            Request::Rewind {
                index,
                to_ms,
                stamp,
            } => {
                ledger.rewinds[index].ended_at = Some(now);
                return Some((
                    Request::Inspect {
                        index,
                        to_ms,
                        stamp,
                    },
                    now,
                ));
            }
            Request::Inspect {
                index,
                to_ms,
                stamp,
            } => {
                ledger.rewinds[index].from_ms = Some(to_ms.max(result + SKEW_MS));
                return Some((
                    Request::Repeat { to_ms, stamp },
                    now + Duration::from_secs(2),
                ));
            }
            Request::Delete => self.is_deleted = true,
            Request::Repeat { .. } | Request::PurgeBefore(_) | Request::Forget => {}
        }
        None
    }

    fn send(&self, group: u8, request: Request, program: &Program) {
        let Some(tenant) = program
            .registry
            .known(&TENANTS[0].name())
            .map(|it| it.number)
        else {
            return;
        };
        let (inbox, filter) = (
            program.inbox(),
            TopicFilter::new(GROUPS[usize::from(group)].into()).expect("a filter"),
        );
        let shared = self.result.clone();
        let store = move |result: Option<u64>| {
            let mut known = shared.lock();
            *known = known.or(result);
        };
        match request {
            Request::Declare(declaration) => declare(
                inbox,
                tenant,
                filter,
                declaration,
                Box::new(move |it| store(it.ok().map(|()| 0))),
            ),
            Request::Rewind { to_ms, stamp, .. } | Request::Repeat { to_ms, stamp } => inbox
                .rewind_group(
                    tenant,
                    filter,
                    (to_ms, stamp),
                    Box::new(move |it| store(it.ok())),
                ),
            Request::Inspect { .. } => inbox.group(
                tenant,
                filter,
                Box::new(move |it| store(it.ok().and_then(|it| Some(it.history?.since_ms)))),
            ),
            Request::PurgeBefore(before_ms) => inbox.purge_group_before(
                tenant,
                filter,
                before_ms,
                Box::new(move |it| store(it.ok())),
            ),
            Request::Forget => {
                inbox.forget_history(tenant, filter, Box::new(move |it| store(it.ok())))
            }
            Request::Delete => inbox.delete_group(
                tenant,
                filter,
                Box::new(move |it| store(it.ok().map(|_| 0))),
            ),
        }
    }
}
