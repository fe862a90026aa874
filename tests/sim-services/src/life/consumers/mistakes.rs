//! Members that hang, crash on one message and refuse others, and an operator who rewinds, purges and trims their groups.
//! `mistakes/ledger.rs` has the checks.

mod ledger;
mod member;
mod operator;

use std::time::{Duration, Instant};

use bifrust_inbox::Declaration;
use bifrust_sim_kv::{Broken, Kind, World};
use bifrust_storage::{Direction, Keyspace};
use bifrust_usage::Level;

use super::record::{ConsumerSummary, Record};
use super::{STEP, is_calm};
use crate::life::tenants::TENANTS;
use crate::program::Program;
use ledger::Ledger;
use member::{Member, Role};
use operator::Operator;

/// The time limit of both groups.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two comparisons of totals and rows.
const AUDIT_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Mistakes {
    members: [Member; 5],
    operator: Operator,
    ledger: Ledger,
    audits_at: Duration,
}

impl Mistakes {
    pub(super) fn new(seed: u64, declarations: [Declaration; 2]) -> Self {
        Self {
            members: [
                Role::Steady,
                Role::Clean,
                Role::Persistent,
                Role::Hanging,
                Role::ExactlyOnce,
            ]
            .map(|role| Member::new(role, seed)),
            operator: Operator::new(seed, declarations),
            ledger: Ledger::new(is_calm(seed)),
            audits_at: STEP,
        }
    }

    /// Returns whether the groups are declared.
    pub(super) fn step(
        &mut self,
        serving: &[&Program],
        record: &mut Record,
        world: &mut World,
    ) -> Result<bool, Broken> {
        record.node_time_ms = serving
            .iter()
            .map(|it| it.clock.now_ms())
            .min()
            .unwrap_or(record.node_time_ms);
        if world.now() >= self.audits_at || self.operator.deletes_now(world) {
            self.audits_at = world.now() + AUDIT_EVERY;
            self.audit(world)?;
        }
        self.operator.step(serving, &mut self.ledger, world);
        for member in &mut self.members {
            member.step(serving, (&mut self.ledger, record), world)?;
        }
        Ok(self.operator.has_declared())
    }

    fn audit(&mut self, world: &World) -> Result<(), Broken> {
        world.check_replicas(Kind::Inbox, |rows| {
            let set_aside = bifrust_inbox::sim::audit_groups(rows)
                .map_err(|what| ("totals equal the rows", what))?;
            set_aside
                .into_iter()
                .for_each(|it| self.ledger.set_aside(it));
            Ok(())
        })
    }

    pub(super) fn check_end(
        &self,
        programs: &[Option<Program>],
        record: &Record,
        world: &World,
    ) -> Result<ConsumerSummary, Broken> {
        let summary = self.ledger.check_end(record)?;
        if !self.operator.has_deleted() {
            return Err(("healing", "the groups are not deleted".into()));
        }
        world.check_replicas(Kind::Inbox, |rows| {
            let all = std::ops::Bound::Unbounded;
            match rows
                .range(Keyspace("inbox_group_entry"), all, all, Direction::Forward)
                .next()
            {
                Some(row) => Err(("no row remains", format!("a deleted group has {row:?}"))),
                None => Ok(()),
            }
        })?;
        // A thread of the product counts the rows of a new leader in real time.
        let deadline = Instant::now() + Duration::from_secs(20);
        for program in programs.iter().flatten() {
            let tenant = program
                .registry
                .known(&TENANTS[0].name())
                .expect("all nodes are ready");
            let used = || {
                [Level::QueuedMessages, Level::QueuedBytes]
                    .map(|it| program.usage.on_this_node(tenant.number)[it])
            };
            while used() != [0; 2] {
                if Instant::now() > deadline {
                    return Err((
                        "no used quota remains",
                        format!("node {} counts {:?}", program.running.node, used()),
                    ));
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(summary)
    }
}
