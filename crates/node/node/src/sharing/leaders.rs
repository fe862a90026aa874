//! Makes this node unready while no range of a service has a leader. It may reach enough nodes and still serve no client,
//! for example after the nodes with most of the data were evicted. Without retained messages, the node stays ready and is
//! degraded. Otherwise all nodes would leave their load balancer at once, although they can serve most requests.
//!
//! A node may have no replica of a service, so each node publishes the services of which it knows a leader.

use std::time::{Duration, Instant};

use bifrust_api::{Health, service_word};
use bifrust_cluster::{Cluster, HostState, NodeId, Snapshot};
use bifrust_kv::RangeSummary;
use bifrust_retain::Retain;
use tokio::sync::{oneshot, watch};

use super::SERVICES;
use crate::cluster::published;

/// Under this name, nodes publish for each of [`SERVICES`] whether they know a leader: 1 or 0.
const ROW: &str = "leaders";

/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Time between two checks while the start of this node waits for their result.
const CHECK_AT_START_EVERY: Duration = Duration::from_millis(50);

/// The service without which a node still serves clients.
pub(super) const OPTIONAL: &str = "retain";

/// For each of [`SERVICES`], whether one of its ranges has a leader.
pub(crate) type Led = [bool; SERVICES.len()];

/// Keeps `health` and `retain` up to date until the ranges stop. The start learns of leaders through `at_start`, and drops its receiver
/// when it has waited for them.
pub(crate) async fn watch_leaders(
    this: NodeId,
    cluster: Cluster,
    ranges: bifrust_kv::Node,
    health: Health,
    retain: Retain,
    at_start: watch::Sender<Led>,
    leaderless_max: Duration,
) {
    let (mut outages, mut last_published, mut reported) = (Outages::new(), None, Vec::new());
    loop {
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
        let led = led_anywhere(own, this, &cluster.landscape().load());
        let leaderless = outages.leaderless(Instant::now(), led, leaderless_max);
        health.set_leaderless(leaderless.iter().any(|service| *service != OPTIONAL));
        health.set_degraded(leaderless.contains(&OPTIONAL));
        retain.set_leaderless(leaderless.contains(&OPTIONAL));
        // Sent last, so that a node that becomes ready has the state that belongs to these leaders.
        if at_start.send(led).is_ok() {
            tokio::time::sleep(CHECK_AT_START_EVERY).await;
            continue;
        }
        if leaderless != reported {
            report(&leaderless);
            reported = leaderless;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

fn report(leaderless: &[&str]) {
    let state = match leaderless {
        [] => return tracing::info!("all services have a leader again"),
        [OPTIONAL] => "serves clients without retained messages",
        _ => "is not ready",
    };
    let services: Vec<_> = leaderless.iter().copied().map(service_word).collect();
    tracing::warn!(
        "this node {state}: no range of the service {} has a leader; if this node reaches no other node, first check \
         its own address and network; otherwise start the nodes that are down, or run \
         `bifrust cluster recover` if they are lost for good and a replica is left",
        services.join(" or ")
    );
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
    let mut others = published::of_others::<{ SERVICES.len() }>(seen, ROW, this);
    others.retain(|(node, _)| is_alive(*node));
    std::array::from_fn(|service| own[service] || others.iter().any(|(_, led)| led[service] != 0))
}

/// Since when each service has had no leader.
struct Outages {
    since: [Option<Instant>; SERVICES.len()],
    /// Whether the optional service has had no leader since this node started.
    is_lacking_from_start: bool,
}

impl Outages {
    fn new() -> Self {
        Self {
            since: Default::default(),
            is_lacking_from_start: true,
        }
    }

    /// The services that have been without a leader for `longest` or more. If the node has started without the optional
    /// service, it is degraded at once.
    fn leaderless(&mut self, now: Instant, led: Led, longest: Duration) -> Vec<&'static str> {
        let mut leaderless = Vec::new();
        for ((name, since), is_led) in SERVICES.into_iter().zip(&mut self.since).zip(led) {
            *since = (!is_led).then(|| since.unwrap_or(now));
            self.is_lacking_from_start &= !(name == OPTIONAL && is_led);
            let is_known = name == OPTIONAL && self.is_lacking_from_start;
            if since.is_some_and(|since| is_known || now - since >= longest) {
                leaderless.push(name);
            }
        }
        leaderless
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::timing::Timing;

    #[test]
    fn one_service_must_be_without_a_leader_for_ten_seconds_in_a_row() {
        let (mut outages, start) = (Outages::new(), Instant::now());
        let mut at = |seconds, led| {
            outages.leaderless(
                start + Duration::from_secs(seconds),
                led,
                Timing::REAL.leaderless,
            )
        };
        let (no_dist, no_inbox) = ([true, false, true, true], [true, true, true, false]);
        assert!(at(0, no_dist).is_empty() && at(9, no_dist).is_empty());
        assert!(at(10, no_inbox).is_empty() && at(19, no_inbox).is_empty());
        assert_eq!(at(20, no_inbox), ["inbox"]);
        assert!(at(21, [true; 4]).is_empty() && at(22, no_inbox).is_empty());
    }

    #[test]
    fn a_node_that_starts_without_retained_messages_is_degraded_at_once() {
        let (mut outages, now) = (Outages::new(), Instant::now());
        let mut at = |led| outages.leaderless(now, led, Timing::REAL.leaderless);
        let no_retain = [true, true, false, true];
        assert_eq!(at(no_retain), [OPTIONAL]);
        assert!(at([true; 4]).is_empty() && at(no_retain).is_empty());
    }

    #[test]
    fn only_the_leaders_that_live_nodes_know_count() {
        let led = |state| {
            let mut seen = published::tests::seen(ROW, &[(2, [0, 1, 0, 0])]);
            Arc::make_mut(seen.hosts.get_mut(&NodeId(2)).unwrap()).state = state;
            led_anywhere([true, false, false, false], NodeId(1), &seen)
        };
        assert_eq!(led(HostState::Alive), [true, true, false, false]);
        assert_eq!(led(HostState::Suspect), [true, false, false, false]);
    }
}
