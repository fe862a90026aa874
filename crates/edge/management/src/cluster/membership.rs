//! The cluster as this node sees it.

use bifrust_cluster::{Departure, Host, MemberState, NodeId, Status};
use bifrust_formats::types::{Cluster, ClusterHealth, Node, RefusedLink};
use bifrust_kv::Hosted;

use crate::cluster::replicas::SERVICES;
use crate::cluster::service_shares::ServiceShares;
use crate::cluster::slot::ClusterSlot;
use crate::error::{Error, LEFT_CLUSTER};
use crate::node_names::profile_of;

/// The cluster without its health. This asks no other node.
pub async fn membership(slot: &ClusterSlot) -> Result<Cluster, Error> {
    let cluster = slot.cluster()?;
    let (mut status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
    crate::successors::forget_succeeded(&mut status);
    let seen = cluster.landscape().load();
    let hosted = Hosted::of(&seen);
    let services = ServiceShares::of(&seen, &hosted);
    let waiting = slot.waiting().clone();
    let refused = slot.recently_refused();
    let refused = refused.iter().map(|link| RefusedLink {
        address: link.address,
        reason: link.reason.clone(),
    });
    let differing = slot.differing();
    let shown = cluster_of(
        &status,
        waiting,
        &differing,
        refused.collect(),
        &hosted,
        &services,
    );
    let clients = slot.clients();
    let replicas_differ = slot.replicas_differ();
    Ok(Cluster {
        clients,
        announces_drain: slot.drains().is_ok_and(|it| it.is_announcing()),
        replicas_differ,
        stuck_replicas: slot.stuck_replicas(),
        running_copies: slot.running_copies(),
        ..shown
    })
}

/// The health of the cluster now. This asks no other node.
pub async fn current_health(slot: &ClusterSlot) -> ClusterHealth {
    let cluster = membership(slot).await.ok();
    slot.findings().assess(cluster.as_ref())
}

/// Why one of these services is out of work; `None` if no outage is known. The membership is read anew, so that a request
/// waits for the election once the nodes are back.
pub async fn current_outage(slot: &ClusterSlot, services: &[&str]) -> Option<String> {
    let cluster = membership(slot).await.ok()?;
    slot.findings().outage_of(&cluster, services)
}

fn cluster_of(
    status: &Status,
    waiting: Option<String>,
    differing: &[(NodeId, &'static str)],
    refused: Vec<RefusedLink>,
    hosted: &Hosted,
    services: &ServiceShares,
) -> Cluster {
    let differs = |node| {
        let of_node = differing.iter().filter(move |(id, _)| *id == node);
        of_node.map(|(_, what)| (*what).to_owned()).collect()
    };
    let shares = |node| hosted.by.get(&node).copied().unwrap_or_default();
    let fitness = |host: &Host| {
        hosted
            .fitness
            .get(&host.node.id)
            .copied()
            .unwrap_or_default()
    };
    let node = |host: &Host, state: &str| Node {
        id: host.node.id.to_string(),
        name: profile_of(host.node.id).map(|profile| profile.name),
        roles: services.roles(host.node.id),
        services: services.on(host.node.id),
        incarnation: host.node.incarnation.0,
        address: host.udp,
        state: state.to_owned(),
        unfit: fitness(host)
            .symptom
            .map(|symptom| symptom.name().to_owned()),
        link: (hosted.faulty_links.get(&host.node.id)).map(|fault| fault.name().to_owned()),
        clock_ahead_seconds: fitness(host).clock_ahead_seconds,
        zone: hosted.zones.get(&host.node.id).cloned(),
        shares_data: true,
        stores_data: !shares(host.node.id).has_no_store,
        ranges: shares(host.node.id).replicas,
        leads: shares(host.node.id).leads,
        draining: shares(host.node.id).is_draining,
        differs: differs(host.node.id),
    };
    let members = status.members.iter();
    let members = members.map(|member| node(&member.host, name(member.state)));
    let mut nodes: Vec<_> = members.chain([node(&status.own, "alive")]).collect();
    nodes.sort_by(|a, b| a.id.cmp(&b.id));
    // The figures of `hosted` lack the ranges of a sub-cluster that is down as a whole.
    let is_whole = SERVICES.iter().all(|name| hosted.services.contains(*name));
    Cluster {
        cluster: status.cluster.map(|cluster| cluster.to_string()),
        waiting: (status.waiting.as_ref().map(ToString::to_string)).or(waiting),
        node: status.own.node.id.to_string(),
        health: None,
        may_fail: if is_whole { hosted.may_fail } else { 0 },
        zone_may_fail: hosted.zone_may_fail.map(|may| may && is_whole),
        copies: hosted.voters_wanted.get(&status.own.node.id).copied(),
        fewest_copies: hosted.voters,
        version: status.stored_version,
        clients: None,
        announces_drain: false,
        replicas_differ: false,
        stuck_replicas: Vec::new(),
        running_copies: Vec::new(),
        services: services.totals(),
        nodes,
        refused,
    }
}

fn name(state: MemberState) -> &'static str {
    match state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Departed(Departure::Left) => "left",
        MemberState::Departed(Departure::Evicted) => "evicted",
    }
}

#[cfg(test)]
mod tests {
    use bifrust_cluster::{ClusterId, Incarnation, MemberStatus, NodeRef, PROTOCOL_VERSION};
    use bifrust_kv::Shares;

    use super::*;

    fn host(id: u128) -> Host {
        Host {
            node: NodeRef {
                id: NodeId(id),
                incarnation: Incarnation(4),
            },
            revision: 0,
            udp: ([127, 0, 0, 1], 5).into(),
            rpc: ([127, 0, 0, 1], 5).into(),
            protocol: PROTOCOL_VERSION,
        }
    }

    #[test]
    fn every_node_is_shown_with_its_state() {
        let states = [
            MemberState::Suspect,
            MemberState::Departed(Departure::Evicted),
        ];
        let members = [1, 3].into_iter().zip(states);
        let status = Status {
            own: host(2),
            cluster: ClusterId::new(7),
            stored_version: None,
            waiting: None,
            members: members
                .map(|(id, state)| MemberStatus {
                    host: host(id),
                    state,
                })
                .collect(),
        };
        let differing = [(NodeId(3), "users")];
        let waiting = Some("for voters".to_owned());
        let mut hosted = Hosted::default();
        let shares = Shares {
            replicas: 4,
            leads: 1,
            is_draining: true,
            has_no_store: false,
        };
        hosted.by.insert(NodeId(1), shares);
        let shown = cluster_of(
            &status,
            waiting,
            &differing,
            Vec::new(),
            &hosted,
            &ServiceShares::default(),
        );
        let ranges: Vec<_> = (shown.nodes.iter())
            .map(|node| (node.ranges, node.leads))
            .collect();
        assert_eq!(ranges, [(4, 1), (0, 0), (0, 0)]);
        let draining = shown.nodes.iter().map(|node| node.draining);
        assert!(draining.eq([true, false, false]));
        assert_eq!(shown.nodes[2].differs, ["users"]);
        assert_eq!(shown.waiting.as_deref(), Some("for voters"));
        let states: Vec<_> = shown.nodes.iter().map(|node| &*node.state).collect();
        assert_eq!(states, ["suspect", "alive", "evicted"]);
        assert_eq!(shown.node, shown.nodes[1].id);
        assert_eq!(shown.cluster.unwrap(), format!("{:032x}", 7));
        assert_eq!(shown.version, None);
    }
}
