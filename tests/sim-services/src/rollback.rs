//! Seeds in which one range goes back in time, as after `bifrust cluster recover`.
//!
//! ```text
//! a replica falls behind --> the others are lost --> recovery --> all nodes restart --> reconciliation --> clients return
//! ```
//!
//! What was sent before the restart may be lost or repeated. All guarantees hold for what is sent afterwards.

use std::ops::Range;
use std::time::Duration;

use bifrust_inbox::{Reconciliation, StoredSession, SubscriptionPage};
use bifrust_model::{ClientId, SessionKey, Subscription};
use bifrust_registry::Rollback;
use bifrust_sim_kv::{Broken, Kind, Plan, Running, World};

use crate::brokers::{Brokers, By, CLIENTS, PERSISTENT};
use crate::life::has_all_faults;
use crate::program::Program;
use crate::record::End;
use crate::tenants::of_clients;

/// A replica falls behind in this time, as soon as a range has a leader and three voters.
const BEHIND: Range<Duration> = Duration::from_secs(7)..Duration::from_millis(9_500);

/// Other faults spare this time, because an operator recovers a cluster whose remaining nodes answer.
const SPARED: Range<Duration> = Duration::from_secs(4)..Duration::from_secs(17);

/// Time between two attempts of the operator, and between two looks of a node for a rollback.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Whether one range goes back in time: in 16 of 128 seeds. They follow each other, so they have each kind of rare case.
pub fn goes_back(seed: u64) -> bool {
    seed / 16 % 8 == 2 && has_all_faults(seed)
}

/// The time from which a seed may have the faults that no plan lists: drains, and nodes that are cut off at a connect.
pub(crate) fn other_faults_from(seed: u64) -> Duration {
    if goes_back(seed) {
        SPARED.end
    } else {
        Duration::ZERO
    }
}

/// Ends the faults of a plan before the rollback, or lets them begin after it.
pub(crate) fn add_to(plan: &mut Plan, seed: u64) {
    if !goes_back(seed) {
        return;
    }
    for planned in &mut plan.faults {
        if planned.from < SPARED.start {
            planned.until = planned.until.min(SPARED.start);
        } else {
            planned.from = planned.from.max(SPARED.end);
        }
    }
    plan.faults.retain(|planned| planned.from <= planned.until);
}

/// How far the rollback of a seed has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Clients are served.
    #[default]
    Serving,
    /// The range has lost its majority. Clients are still served.
    Lost,
    /// The nodes have restarted, and wait for the reconciliation.
    Reconciling,
    /// The record learns the subscriptions of the session with this number, as an operator would list them.
    Listing(u8),
}

impl Brokers {
    /// Schedules the rollback, if the seed has one.
    pub(crate) fn schedule_rollback(&mut self, world: &mut World) {
        if goes_back(self.seed) {
            self.after(world, BEHIND.start, By::Client, Self::leave_behind);
        }
    }

    fn leave_behind(&mut self, world: &mut World) -> Result<(), Broken> {
        // Most references lead to or from the sessions and the routes.
        let service = match world.random().u8(0..8) {
            0..3 => Kind::Inbox,
            3..6 => Kind::Dist,
            6 => Kind::Registry,
            _ => Kind::Retain,
        };
        if world.leave_behind(service) {
            // The others need up to two seconds for a new leader, and then go on for some more.
            let behind_for = Duration::from_millis(world.random().u64(2_500..5_000));
            self.after(world, behind_for, By::Client, move |brokers, world| {
                world.lose_majority();
                brokers.rollback = Stage::Lost;
                brokers.record_rollback(world, service)
            });
        } else if world.now() < BEHIND.end {
            self.after(world, LOOK_EVERY, By::Client, Self::leave_behind);
        }
        Ok(())
    }

    /// Records the rollback in the registry before the recovery, unless the registry itself is to be recovered.
    fn record_rollback(&mut self, world: &mut World, service: Kind) -> Result<(), Broken> {
        if service == Kind::Registry {
            return self.recover(world);
        }
        let again = move |brokers: &mut Self, world: &mut World| {
            brokers.after(world, LOOK_EVERY, By::Client, move |brokers, world| {
                brokers.record_rollback(world, service)
            });
            Ok(())
        };
        let Some(program) = self.programs.iter().flatten().next() else {
            return again(self, world);
        };
        let outbox = program.outbox.clone();
        program.registry.record_rollback(Box::new(move |result| {
            outbox.push(move |brokers, world| match result {
                Ok(()) => brokers.recover(world),
                Err(_) => again(brokers, world),
            });
        }));
        Ok(())
    }

    /// Repeats the operator's command until the nodes restart.
    fn recover(&mut self, world: &mut World) -> Result<(), Broken> {
        if self.rollback != Stage::Lost {
            return Ok(());
        }
        self.after(world, LOOK_EVERY, By::Client, Self::recover);
        world.recover(Some(bifrust_registry::Registry::first_command()))
    }

    /// Restarts all nodes as soon as the range is recovered.
    pub(crate) fn restart_if_recovered(&mut self, world: &mut World) -> Result<(), Broken> {
        if self.rollback != Stage::Lost || !world.has_recovered() {
            return Ok(());
        }
        for node in 0..self.programs.len() {
            world.restart(node);
        }
        self.record.excuse_the_past();
        self.numbers.forget_names();
        for client in 0..CLIENTS {
            self.end_link(world, client, End::Lost, Duration::ZERO)?;
        }
        self.rollback = Stage::Reconciling;
        self.count(|summary| summary.rollbacks += 1);
        Ok(())
    }

    /// What a process does from time to time: the leader of the registry reconciles, and the others wait for that.
    pub(crate) fn look_for_rollback(&mut self, running: Running) {
        let stage = self.rollback;
        let has_rollback = goes_back(self.seed);
        let Some(program) = self.program(running).filter(|_| has_rollback) else {
            return;
        };
        if program.is_reconciling || !program.registry.is_leader() || !program.clock.is_settled() {
            return;
        }
        program.is_reconciling = true;
        let outbox = program.outbox.clone();
        if let Stage::Listing(client) = stage {
            return list_session(program, client);
        }
        program.registry.rollback(Box::new(move |found| {
            outbox.push(move |brokers, _| {
                let Some(program) = brokers.program(running) else {
                    return Ok(());
                };
                match found {
                    Ok(Some(rollback)) => {
                        reconcile(
                            program,
                            rollback,
                            program.inbox().reconciliation(rollback.number),
                        );
                    }
                    Ok(None) if stage == Stage::Reconciling => {
                        program.is_reconciling = false;
                        brokers.rollback = Stage::Listing(0);
                    }
                    Ok(None) | Err(_) => program.is_reconciling = false,
                }
                Ok(())
            });
        }));
    }

    /// The record learns what a session has after the rollback. Clients return after the last session.
    fn take_listed(
        &mut self,
        world: &mut World,
        client: u8,
        subscriptions: Option<Vec<Subscription>>,
    ) {
        if self.rollback != Stage::Listing(client) {
            return;
        }
        self.record
            .take_listed(client, subscriptions.as_deref().unwrap_or_default());
        self.clients[usize::from(client)].has_session &= subscriptions.is_some();
        if client + 1 < PERSISTENT {
            self.rollback = Stage::Listing(client + 1);
        } else {
            world.report("the nodes serve clients again".to_owned());
            self.rollback = Stage::Serving;
        }
    }
}

/// Takes the next step. After a failure, the next look begins anew.
fn reconcile(program: &Program, rollback: Rollback, progress: Reconciliation) {
    let (running, outbox) = (program.running, program.outbox.clone());
    let go_on = move |progress: Option<Reconciliation>| {
        outbox.push(move |brokers, _| {
            match (brokers.program(running), progress) {
                (Some(program), Some(progress)) => reconcile(program, rollback, progress),
                (Some(program), None) => program.is_reconciling = false,
                (None, _) => {}
            }
            Ok(())
        });
    };
    if progress.is_complete() {
        let owners = progress.owners.into_iter().collect();
        (program.registry).finish_rollback(rollback, owners, Box::new(move |_| go_on(None)));
    } else {
        let done = Box::new(move |progress: Result<_, _>| go_on(progress.ok()));
        program.inbox().reconcile(&program.dist, progress, done);
    }
}

/// Reads the subscriptions of a client's session.
fn list_session(program: &mut Program, client: u8) {
    let Some(tenant) = program.registry.known(&of_clients()) else {
        return program.is_reconciling = false;
    };
    let key = SessionKey {
        tenant: tenant.number,
        client: ClientId::new(&client.to_string()).expect("a client's id"),
    };
    let (running, outbox, inbox) = (
        program.running,
        program.outbox.clone(),
        program.inbox().clone(),
    );
    let listed = move |listed: Result<Option<Vec<Subscription>>, _>| {
        outbox.push(move |brokers, world| {
            if let Some(program) = brokers.program(running) {
                program.is_reconciling = false;
            }
            if let Ok(subscriptions) = listed {
                brokers.take_listed(world, client, subscriptions);
            }
            Ok(())
        });
    };
    let found = move |found: Result<Option<StoredSession>, _>| match found {
        Ok(Some(session)) => {
            let read = move |page: Result<SubscriptionPage, _>| {
                listed(
                    page.map(|(all, _)| Some(all.into_iter().map(|it| it.subscription).collect())),
                )
            };
            inbox.stored_subscriptions(&session, None, 100, Box::new(read));
        }
        other => listed(other.map(|_| None)),
    };
    program.inbox().stored_session(&key, Box::new(found));
}
