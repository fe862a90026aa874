//! The cluster version is stored, never decreases, and keeps older programs out.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_cluster::{
    ClusterKey, Core, CoreConfig, Effect, Event, Host, Incarnation, NodeId, NodeRef, Refusal,
};
use bifrust_e2e::Broker;
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::nodes::{
    KEY, begin, config, free_address, in_state, restart_all, status, wait_for, wait_for_all,
};
use serde_json::Value;

fn manifest(node: &Broker) -> Value {
    let text = fs::read(node.data().join("manifest.json")).expect("a manifest");
    serde_json::from_slice(&text).expect("JSON")
}

fn wait_for_version_5(nodes: &[Broker]) {
    let all: Vec<&Broker> = nodes.iter().collect();
    wait_for_all(&all, START_WITHIN, "version 5", |it| it["version"] == 5);
    for node in nodes {
        assert_eq!(manifest(node)["format_version"], 4);
    }
}

/// Tries to join as release a8edb4e does with an empty folder, and returns why that is refused.
fn refusal_of_protocol_3(seed: SocketAddr) -> Refusal {
    let address = free_address();
    let socket = UdpSocket::bind(address).expect("the address is free");
    (socket.set_read_timeout(Some(Duration::from_millis(100)))).expect("a timeout");
    let own = Host {
        node: NodeRef {
            id: NodeId(0xa8edb4e),
            incarnation: Incarnation(1),
        },
        revision: 0,
        udp: address,
        rpc: address,
        protocol: 3,
    };
    let config = CoreConfig {
        seeds: vec![seed],
        ..CoreConfig::new(own, ClusterKey::new(KEY).expect("a long key"), [1; 32])
    };
    let (mut core, began) = (Core::new(config, Duration::ZERO, 1), Instant::now());
    let (mut effects, mut packet) = (Vec::new(), [0; 1_500]);
    while began.elapsed() < START_WITHIN {
        core.handle_timeout(began.elapsed(), &mut effects);
        if let Ok((len, from)) = socket.recv_from(&mut packet) {
            core.handle_packet(began.elapsed(), from, &packet[..len], &mut effects);
        }
        for effect in effects.drain(..) {
            match effect {
                Effect::SendUdp { to, packet } => drop(socket.send_to(&packet, to)),
                Effect::Event(Event::RefusedBy { reason, .. }) => return reason,
                Effect::Persist { .. } => panic!("the old program was admitted"),
                _ => {}
            }
        }
    }
    panic!("no answer from {seed}");
}

#[test]
fn the_version_waits_for_every_node_and_then_keeps_older_programs_out() {
    let addresses = [free_address(), free_address(), free_address()];
    let mut nodes = addresses.map(|own| begin(config(own, &addresses, Some(3), KEY)));
    for node in &mut nodes {
        node.wait_ready();
        assert_eq!(status(node)["version"], 5, "as soon as it serves");
    }
    wait_for_version_5(&nodes);

    // The folders are now as a8edb4e leaves them. Two nodes start, and cannot know which program the third one has.
    for node in &mut nodes {
        node.kill();
        let mut older = manifest(node);
        older["format_version"] = 2.into();
        fs::write(node.data().join("manifest.json"), older.to_string()).expect("it is writable");
    }
    restart_all(&mut nodes[..2]);
    thread::sleep(Duration::from_secs(7)); // Longer than nodes wait for answers after their start.
    for node in &nodes[..2] {
        assert_eq!(status(node)["version"], 3);
        assert_eq!(manifest(node)["format_version"], 2);
    }
    restart_all(&mut nodes[2..]);
    wait_for_version_5(&nodes);

    // A node knows the version from its folder alone.
    nodes.iter_mut().for_each(Broker::kill);
    // It answers packets once it has met any node. This one has another key, and so tells it nothing.
    let _foreign = begin(config(
        addresses[1],
        &[],
        Some(1),
        &format!("another {KEY}"),
    ));
    nodes[0].begin_restart();
    assert_eq!(status(&nodes[0])["version"], 5);
    let refusal = refusal_of_protocol_3(addresses[0]);
    assert_eq!(refusal, Refusal::Version { min: 5, max: 5 });
    let why = "a8edb4e is too old for this cluster: it reads protocol version 3";
    let shown = wait_for(&nodes[0], START_WITHIN, "the refusal", |status| {
        status["refused"].to_string().contains(why)
    });
    assert_eq!(in_state(&shown, "alive").len(), 1);
    assert_eq!(shown["version"], 5);
    assert!(nodes[0].log().contains(why), "{}", nodes[0].log());
}
