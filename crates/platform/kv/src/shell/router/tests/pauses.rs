//! Nodes with their membership and fitness monitors, of which one has a paused replicas' thread.

use std::sync::atomic::AtomicBool;
use std::sync::mpsc;

use bifrust_cluster::{Cluster, CoreConfig, Departure, Event, Host, LinkSender, Surroundings};
use bifrust_rpc::{Priority, Status};
use tokio::net::UdpSocket;
use tokio::sync::{oneshot, watch};

use super::*;
use crate::fitness::{Monitor, Observed, Symptom};
use crate::shell::router::wire::RequestHeader;
use crate::{Clock, OtherNodes, Placement};

/// Passes the rows of the landscape directly to the other nodes.
struct Neighbours(NodeRef, Arc<Mutex<BTreeMap<NodeId, Cluster>>>);

impl LinkSender for Neighbours {
    fn send(&self, to: &Host, message: Bytes) {
        if let Some(cluster) = self.1.lock().get(&to.node.id) {
            cluster.link_message(self.0, message);
        }
    }
}

impl Surroundings for Neighbours {
    fn persist(&self, _: ClusterId, _: &[NodeId]) -> std::io::Result<()> {
        Ok(())
    }

    fn told(&self, _: &Event) {}

    fn stopped(&self, _: Departure) {}
}

async fn start_monitors(members: &[Member], known: &Known) -> Vec<watch::Receiver<Observed>> {
    let (mut sockets, mut seeds, mut findings) = (Vec::new(), Vec::new(), Vec::new());
    for _ in members {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        seeds.push(socket.local_addr().unwrap().to_string());
        sockets.push(socket);
    }
    let clusters = Arc::default();
    for (member, socket) in members.iter().zip(sockets) {
        let (node, rpc) = known.find(member.id).unwrap();
        let (udp, protocol) = (socket.local_addr().unwrap(), bifrust_versions::CURRENT);
        let own = Host {
            node,
            revision: 0,
            udp,
            rpc,
            protocol,
        };
        let key = ClusterKey::new("the key of all these nodes").unwrap();
        let config = CoreConfig {
            expect: Some(3),
            ..CoreConfig::new(own, key, [node.id.0 as u8; 32])
        };
        let neighbours = Arc::new(Neighbours(node, Arc::clone(&clusters)));
        let (cluster, _) = Cluster::start(
            config,
            socket,
            seeds.clone(),
            neighbours.clone(),
            neighbours,
        );
        clusters.lock().insert(node.id, cluster.clone());
        let others = OtherNodes {
            node,
            cluster,
            rpc: member.rpc.clone(),
            runtime: tokio::runtime::Handle::current(),
            rules: Default::default(),
            placement: Placement::All,
            zone: None,
            has_stored_replicas: true,
            has_stored_time: false,
            leads_for: None,
        };
        let has_majority = Arc::new(AtomicBool::new(true));
        let monitor = Monitor::new(
            &others,
            &member.store,
            member.driver(),
            &Clock::new(),
            has_majority,
        )
        .unwrap();
        findings.push(monitor.observed());
        tokio::spawn(monitor.run());
    }
    let cluster = clusters.lock()[&members[0].id].clone();
    let mut topology = cluster.landscape().watch_topology();
    drop(
        in_time(
            "the cluster",
            topology.wait_for(|seen| seen.hosts.len() == 3),
        )
        .await,
    );
    findings
}

impl Member {
    fn driver(&self) -> &Driver {
        &self.running.as_ref().unwrap().0
    }

    /// Blocks the replicas' thread until the result is dropped. Also returns whether the node leads.
    async fn pause(&self) -> (mpsc::Sender<()>, bool) {
        let ((resume, resumed), (tell, told)) = (mpsc::channel(), oneshot::channel());
        self.driver().call(move |core| {
            tell.send(core.status(RANGE).unwrap().is_leading).unwrap();
            let _ = resumed.recv();
        });
        (resume, told.await.unwrap())
    }
}

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect(what)
}

async fn started() -> (Vec<Member>, Arc<Known>) {
    let (known, mut members) = (Arc::default(), Vec::new());
    for id in 1..=3 {
        members.push(Member::new(id, &known).await);
    }
    members.iter_mut().for_each(Member::start);
    members[0].write(Note::new(0, 1)).await;
    (members, known)
}

fn query() -> Outgoing {
    let key = Bytes::from_static(&[0]);
    let header = RequestHeader {
        lane: TENANT,
        key: key.clone(),
    };
    Outgoing {
        target: Target {
            service: SERVICE,
            instance: 0,
            method: Method::Query.number(),
        },
        priority: Priority::Data,
        body: Body {
            header: header.encode(),
            payload: key,
        },
        ..Outgoing::default()
    }
}

async fn assert_refused(node: &Node, request: Outgoing) {
    let answer = node.call(request, PATIENCE).await;
    assert!(
        matches!(
            answer,
            Err(CallError::Refused {
                status: Status::NO_SERVICE,
                ..
            })
        ),
        "{answer:?}"
    );
}

#[tokio::test]
async fn log_entries_for_a_paused_follower_leave_credit_for_probes_and_leases() {
    let (mut members, known) = started().await;
    let mut findings = start_monitors(&members, &known).await;
    let (paused, resume) = match members[0].pause().await {
        (resume, false) => (0, resume),
        (resume, true) => {
            drop(resume);
            (1, members[1].pause().await.0)
        }
    };
    // More than the credit and the room for waiting messages together.
    for key in 1..=30 {
        members[2].write(Note::new(key, 512 << 10)).await;
    }
    for member in &members {
        let node = locate(&member.rpc, &*known, members[paused].id).unwrap();
        let body = Body::payload(vec![0; 1 << 20]);
        let target = Target {
            service: SERVICE + 1,
            ..Target::default()
        };
        assert_refused(
            &node,
            Outgoing {
                target,
                priority: Priority::Consensus,
                body,
                ..Outgoing::default()
            },
        )
        .await;
    }
    let is_only_slow =
        |it: &Observed| it.fitness.symptom == Some(Symptom::SlowDisk) && !it.closes_clients;
    drop(in_time("a slow disk", findings[paused].wait_for(is_only_slow)).await);
    for finding in &mut findings {
        drop(in_time("working links", finding.wait_for(|it| it.silent.is_empty())).await);
    }
    drop(resume);
    let caught_up = async {
        while members[paused]
            .store
            .read()
            .get(NOTES, &[30])
            .unwrap()
            .is_none()
        {
            members[2].write(Note::new(0, 1)).await;
            tokio::time::sleep(Duration::from_millis(50)).await; // Between two looks.
        }
    };
    in_time("the dropped entries", caught_up).await;
    members.iter_mut().for_each(Member::stop);
}

#[tokio::test]
async fn a_paused_leader_refuses_requests_and_its_node_uses_the_next_leader() {
    let (mut members, known) = started().await;
    let mut paused = 0;
    let resume = loop {
        if let (resume, true) = members[paused].pause().await {
            break resume;
        }
        paused = (paused + 1) % 3;
    };
    let leader = &members[paused];
    let node = locate(&members[(paused + 1) % 3].rpc, &*known, leader.id).unwrap();
    // The link has room for one more open request, whose answer shows that the others have arrived.
    let (tell, told) = mpsc::channel();
    let queries = Limits::default().requests as usize - 1;
    for tell in vec![tell; queries] {
        let answered = move |answer: Result<_, CallError>| drop(tell.send(answer.err()));
        drop(node.request(query(), Instant::now() + 2 * PATIENCE, answered));
    }
    let mut unknown = query();
    unknown.target.service += 1;
    assert_refused(&node, unknown.clone()).await;

    let sample_for_2_s = |leads_slowly| {
        for _ in 0..8 {
            leader.driver().pause_watch().sample(leads_slowly);
        }
    };
    sample_for_2_s(true);
    assert_refused(&node, unknown.clone()).await;
    assert_eq!(told.try_iter().count(), 0);
    sample_for_2_s(false);
    assert_refused(&node, unknown).await;
    let has_unknown_outcome = |error: &CallError| !error.is_without_effect();
    assert_eq!(
        told.try_iter()
            .flatten()
            .filter(has_unknown_outcome)
            .count(),
        queries
    );
    assert_refused(&node, query()).await;

    leader.write(Note::new(1, 10)).await;
    assert_eq!(leader.read(1).await, Note::new(1, 10));
    drop(resume);
    drop(leader.pause().await);
    let answer = node.call(query(), PATIENCE).await;
    assert!(
        !answer.is_err_and(|error| error.is_without_effect()),
        "it accepts requests again"
    );
    members.iter_mut().for_each(Member::stop);
}
