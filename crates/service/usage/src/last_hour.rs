//! Each tenant's connections and messages of the last hour on this node, in steps of half a minute.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use ahash::RandomState;
use bifrust_model::TenantNumber;
use bifrust_registry::Metered;
use serde::{Deserialize, Serialize};

/// The length of a step.
pub const STEP: Duration = Duration::from_secs(30);

/// Number of steps that are kept. A tenant that is busy in all of them takes 2 KiB.
pub const STEPS: u32 = 120;

/// What a tenant did in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Connections at the end of the step.
    pub connections: u32,
    /// Messages per second from clients and from the API.
    pub messages_in: f32,
    /// Messages per second to clients.
    pub messages_out: f32,
}

/// A step with messages, or with a new number of connections. Other steps take no memory.
struct Point {
    step: u32,
    connections: u32,
    messages_in: u32,
    messages_out: u32,
}

pub(crate) struct LastHour {
    /// The beginning of step 0.
    origin: Instant,
    step: u32,
    /// Rounds of the ledger in the present step.
    rounds: u32,
    tenants: HashMap<TenantNumber, VecDeque<Point>, RandomState>,
}

impl LastHour {
    pub(crate) fn new(origin: Instant) -> Self {
        Self {
            origin,
            step: 0,
            rounds: 0,
            tenants: HashMap::default(),
        }
    }

    pub(crate) fn begin_round(&mut self, now: Instant) {
        let step = (now.saturating_duration_since(self.origin).as_secs() / STEP.as_secs()) as u32;
        if step > self.step {
            (self.step, self.rounds) = (step, 0);
            let is_old = |point: &Point| step - point.step >= STEPS;
            self.tenants.retain(|_, points| {
                // The newest of the old points says how many connections the hour began with.
                while points.get(1).is_some_and(is_old) {
                    points.pop_front();
                }
                points
                    .back()
                    .is_some_and(|last| last.connections > 0 || !is_old(last))
            });
        }
        self.rounds += 1;
    }

    /// Records a tenant's part of the present round.
    pub(crate) fn add(&mut self, tenant: TenantNumber, connections: u64, metered: &Metered) {
        let small = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let connections = small(connections);
        let last = self.tenants.get(&tenant).and_then(VecDeque::back);
        let has_messages = metered.messages_in > 0 || metered.messages_out > 0;
        if !has_messages && connections == last.map_or(0, |last| last.connections) {
            return;
        }
        let points = self.tenants.entry(tenant).or_default();
        let earlier = points.pop_back_if(|last| last.step == self.step);
        let (earlier_in, earlier_out) =
            earlier.map_or((0, 0), |it| (it.messages_in, it.messages_out));
        points.push_back(Point {
            step: self.step,
            connections,
            messages_in: earlier_in.saturating_add(small(metered.messages_in)),
            messages_out: earlier_out.saturating_add(small(metered.messages_out)),
        });
    }

    pub(crate) fn forget(&mut self, tenant: TenantNumber) {
        self.tenants.remove(&tenant);
    }

    /// All steps from old to new. The last one is not over yet.
    pub(crate) fn of(&self, tenant: TenantNumber) -> Vec<Activity> {
        let mut all = vec![Activity::default(); STEPS as usize];
        for point in self.tenants.get(&tenant).into_iter().flatten() {
            let age = self.step - point.step;
            let at = (STEPS - 1).saturating_sub(age) as usize;
            all[at..]
                .iter_mut()
                .for_each(|step| step.connections = point.connections);
            if age < STEPS {
                let seconds = if age == 0 {
                    self.rounds as f32
                } else {
                    STEP.as_secs_f32()
                };
                all[at].messages_in = point.messages_in as f32 / seconds;
                all[at].messages_out = point.messages_out as f32 / seconds;
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantNumber = TenantNumber(1);

    /// Runs a round for each of these seconds.
    fn run(hour: &mut LastHour, seconds: std::ops::Range<u64>, connections: u64, messages_in: u64) {
        for second in seconds {
            hour.begin_round(hour.origin + Duration::from_secs(second));
            let messages_out = 2 * messages_in;
            hour.add(
                TENANT,
                connections,
                &Metered {
                    messages_in,
                    messages_out,
                    ..Metered::default()
                },
            );
        }
    }

    fn activity(connections: u32, messages_in: f32) -> Activity {
        Activity {
            connections,
            messages_in,
            messages_out: 2.0 * messages_in,
        }
    }

    #[test]
    fn steps_have_rates_and_the_unfinished_one_is_not_too_low() {
        let mut hour = LastHour::new(Instant::now());
        run(&mut hour, 0..30, 3, 10);
        run(&mut hour, 30..60, 3, 0);
        run(&mut hour, 60..65, 4, 7);
        let expected = [
            activity(0, 0.0),
            activity(3, 10.0),
            activity(3, 0.0),
            activity(4, 7.0),
        ];
        assert_eq!(hour.of(TENANT)[116..], expected);
        assert_eq!(hour.of(TenantNumber(2)), [Activity::default(); 120]);
    }

    #[test]
    fn idle_connections_take_one_point_and_a_tenant_that_has_left_takes_none() {
        let mut hour = LastHour::new(Instant::now());
        run(&mut hour, 0..8000, 3, 1);
        assert_eq!(hour.tenants[&TENANT].len(), 121);
        run(&mut hour, 8000..12_000, 3, 0);
        assert_eq!(hour.tenants[&TENANT].len(), 1);
        assert_eq!(hour.of(TENANT), [activity(3, 0.0); 120]);
        run(&mut hour, 12_000..16_000, 0, 0);
        assert!(hour.tenants.is_empty());
    }
}
