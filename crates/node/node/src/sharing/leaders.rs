//! Makes this node unready while no range of a service has a leader. It may reach enough nodes and still serve no client,
//! for example after the nodes with most of the data were evicted.
//!
//! A node may have no replica of a service, so each node publishes the services of which it knows a leader.

use std::time::{Duration, Instant};

use bifrust_api::{Health, Readiness};
use bifrust_cluster::{Cluster, HostState, NodeId, PROTOCOL_0_2, Snapshot};
use bifrust_kv::RangeSummary;
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;

use super::SERVICES;
use crate::cluster::published;

/// Under this name, nodes publish for each of [`SERVICES`] whether they know a leader: 1 or 0.
const ROW: &str = "leaders";

/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// For each of [`SERVICES`], whether one of its ranges has a leader.
type Led = [bool; SERVICES.len()];

/// Keeps `health` up to date until the ranges stop.
pub(crate) async fn watch_leaders(
    this: NodeId,
    cluster: Cluster,
    ranges: bifrust_kv::Node,
    health: Health,
    leaderless_max: Duration,
) {
    let mut checks = tokio::time::interval(CHECK_EVERY);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut outages, mut last_published, mut reported) = (Outages::default(), None, None);
    loop {
        checks.tick().await;
        let (tell, told) = oneshot::channel();
        ranges.ranges(Box::new(move |all| drop(tell.send(all))));
        let Ok(replicas) = told.await else {
            return;
        };
        let own = led_here(&replicas);
        if last_published != Some(own)
            && published::publish(&cluster, ROW, own.map(u64::from)).await
        {
            last_published = Some(own);
        }
        if health.readiness() == Readiness::Starting {
            continue; // The start itself waits for leaders.
        }
        let led = led_anywhere(own, this, &cluster.landscape().load());
        let leaderless = outages.leaderless(Instant::now(), led, leaderless_max);
        health.set_leaderless(leaderless.is_some());
        match (std::mem::replace(&mut reported, leaderless), leaderless) {
            (None, Some(service)) => tracing::warn!(
                "this node is not ready: no range of the service {service} has had a leader for {} s; start the \
                 nodes that are down, or run `bifrust cluster recover` if they are lost for good",
                leaderless_max.as_secs()
            ),
            (Some(_), None) => tracing::info!("all services have a leader again"),
            _ => {}
        }
    }
}

fn led_here(replicas: &[RangeSummary]) -> Led {
    SERVICES.map(|service| {
        let mut replicas = replicas.iter();
        replicas.any(|range| range.service == service && range.leader.is_some())
    })
}

/// Adds what the other nodes know. Those that are suspected may be dead, so what they have published does not count.
fn led_anywhere(own: Led, this: NodeId, seen: &Snapshot) -> Led {
    let is_alive = |node| (seen.host(node)).is_some_and(|view| view.state == HostState::Alive);
    let mut hosts = seen.hosts.values().map(|view| view.host);
    if hosts
        .any(|host| host.shares_data() && host.protocol < PROTOCOL_0_2 && is_alive(host.node.id))
    {
        // Older programs do not publish the row, and may lead everything.
        return own.map(|_| true);
    }
    let mut others = published::of_others::<{ SERVICES.len() }>(seen, ROW, this);
    others.retain(|(node, _)| is_alive(*node));
    std::array::from_fn(|service| own[service] || others.iter().any(|(_, led)| led[service] != 0))
}

/// Since when each service has had no leader.
#[derive(Default)]
struct Outages([Option<Instant>; SERVICES.len()]);

impl Outages {
    /// A service that has been without a leader for `longest` or more.
    fn leaderless(&mut self, now: Instant, led: Led, longest: Duration) -> Option<&'static str> {
        for (since, is_led) in self.0.iter_mut().zip(led) {
            *since = (!is_led).then(|| since.unwrap_or(now));
        }
        let mut services = SERVICES.into_iter().zip(self.0);
        services.find_map(|(name, since)| (now - since? >= longest).then_some(name))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::timing::Timing;

    #[test]
    fn one_service_must_be_without_a_leader_for_ten_seconds_in_a_row() {
        let (mut outages, start) = (Outages::default(), Instant::now());
        let mut at = |seconds, led| {
            outages.leaderless(
                start + Duration::from_secs(seconds),
                led,
                Timing::REAL.leaderless,
            )
        };
        let (no_dist, no_inbox) = ([true, false, true, true], [true, true, true, false]);
        assert_eq!((at(0, no_dist), at(9, no_dist)), (None, None));
        assert_eq!((at(10, no_inbox), at(19, no_inbox)), (None, None));
        assert_eq!(at(20, no_inbox), Some("inbox"));
        assert_eq!((at(21, [true; 4]), at(22, no_inbox)), (None, None));
    }

    #[test]
    fn leaders_count_that_live_nodes_know_and_older_programs_may_know_all() {
        let led = |protocol, state| {
            let mut seen = published::tests::seen(ROW, &[(2, [0, 1, 0, 0])]);
            let other = Arc::make_mut(seen.hosts.get_mut(&NodeId(2)).unwrap());
            (other.host.protocol, other.state) = (protocol, state);
            led_anywhere([true, false, false, false], NodeId(1), &seen)
        };
        let (alive, suspect) = (HostState::Alive, HostState::Suspect);
        assert_eq!(led(PROTOCOL_0_2, alive), [true, true, false, false]);
        assert_eq!(led(PROTOCOL_0_2, suspect), [true, false, false, false]);
        assert_eq!(led(PROTOCOL_0_2 - 1, alive), [true; 4]);
        assert_eq!(led(PROTOCOL_0_2 - 1, suspect), [true, false, false, false]);
    }
}
