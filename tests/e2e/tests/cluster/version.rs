//! The cluster version is stored, never decreases, and keeps older programs out.

use std::fs;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_cluster::{
    ClusterId, ClusterKey, Core, CoreConfig, Effect, Event, Host, Incarnation, NodeId, NodeRef,
    Refusal,
};
use bifrust_e2e::broker::{Builder, START_WITHIN, bifrust};
use bifrust_e2e::nodes::{
    KEY, begin, config, free_address, in_state, restart_all, status, wait_for, wait_for_all,
};
use bifrust_e2e::{Api, Broker};
use bifrust_versions::{CURRENT, PREVIOUS};
use serde_json::Value;

/// Makes a whole backup and a backup of one tenant, in the node's home. Returns their paths.
pub(crate) fn back_up(node: &Broker, tenant: &str) -> [String; 2] {
    [("whole", &[][..]), ("tenant", &["--tenant", tenant][..])].map(|(name, flags)| {
        let path = node.home().join(name).display().to_string();
        let made = Api::of(node).cli(&[&["backup", "--to", &path], flags].concat(), "");
        assert_eq!(made.code, 0, "{made:?}");
        path
    })
}

pub(crate) fn backup_format(path: &str) -> u8 {
    fs::read(path).expect("a backup")["bifrust-backup".len() + 1]
}

pub(crate) fn backup_formats(node: &Broker, tenant: &str) -> [u8; 2] {
    back_up(node, tenant).map(|path| backup_format(&path))
}

pub(crate) fn manifest(node: &Broker) -> Value {
    let text = fs::read(node.data().join("manifest.json")).expect("a manifest");
    serde_json::from_slice(&text).expect("JSON")
}

pub(crate) fn wait_for_current_version(nodes: &[Broker]) {
    let all: Vec<&Broker> = nodes.iter().collect();
    wait_for_all(&all, START_WITHIN, "the current version", |it| {
        it["version"] == CURRENT
    });
    for node in nodes {
        assert_eq!(manifest(node)["format_version"], 9);
    }
}

/// The membership of a node whose program reads this protocol version.
pub(crate) struct OlderNode {
    socket: UdpSocket,
    core: Core,
    began: Instant,
}

impl OlderNode {
    pub(crate) fn new(
        protocol: u16,
        address: SocketAddr,
        key: &str,
        cluster: Option<ClusterId>,
        seeds: Vec<SocketAddr>,
    ) -> Self {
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
            protocol,
        };
        let config = CoreConfig {
            cluster,
            seeds,
            ..CoreConfig::new(own, ClusterKey::new(key).expect("a long key"), [1; 32])
        };
        let (core, began) = (Core::new(config, Duration::ZERO, 1), Instant::now());
        Self {
            socket,
            core,
            began,
        }
    }

    /// Runs for a moment, and returns why another node has refused this one meanwhile.
    pub(crate) fn step(&mut self) -> Option<Refusal> {
        assert!(self.began.elapsed() < 2 * START_WITHIN, "no end");
        let (mut effects, mut packet, mut refusal) = (Vec::new(), [0; 1_500], None);
        self.core.handle_timeout(self.began.elapsed(), &mut effects);
        if let Ok((len, from)) = self.socket.recv_from(&mut packet) {
            (self.core).handle_packet(self.began.elapsed(), from, &packet[..len], &mut effects);
        }
        for effect in effects {
            match effect {
                Effect::SendUdp { to, packet } => drop(self.socket.send_to(&packet, to)),
                Effect::Event(Event::RefusedBy { reason, .. }) => refusal = Some(reason),
                Effect::Persist { .. } | Effect::Event(Event::HostUp(_)) => {
                    panic!("the old program was admitted")
                }
                Effect::Stopped(how) => panic!("the old program was stopped: {how:?}"),
                _ => {}
            }
        }
        refusal
    }
}

#[test]
fn the_version_waits_for_every_node_and_then_keeps_older_programs_out() {
    let addresses = [free_address(), free_address(), free_address()];
    let mut nodes = addresses.map(|own| begin(config(own, &addresses, Some(3), KEY)));
    for node in &mut nodes {
        node.wait_ready();
        assert_eq!(status(node)["version"], CURRENT, "as soon as it serves");
    }
    wait_for_current_version(&nodes);

    // The folders are now as the previous release leaves them. Two nodes start, and cannot know which program the third one has.
    for node in &mut nodes {
        node.kill();
        let mut older = manifest(node);
        older["format_version"] = 7.into();
        fs::write(node.data().join("manifest.json"), older.to_string()).expect("it is writable");
    }
    restart_all(&mut nodes[..2]);
    thread::sleep(Duration::from_secs(7)); // Longer than nodes wait for answers after their start.
    for node in &nodes[..2] {
        assert_eq!(status(node)["version"], PREVIOUS);
        assert_eq!(manifest(node)["format_version"], 7);
    }
    assert_eq!(
        Api::of(&nodes[0])
            .cli(&["tenant", "create", "red"], "")
            .code,
        0
    );
    assert_eq!(backup_formats(&nodes[0], "red"), [4, 4]);
    restart_all(&mut nodes[2..]);
    wait_for_current_version(&nodes);
    assert_eq!(backup_formats(&nodes[0], "red"), [7, 7]);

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
    assert_eq!(status(&nodes[0])["version"], CURRENT);
    let mut old = OlderNode::new(PREVIOUS, free_address(), KEY, None, vec![addresses[0]]);
    let refusal = std::iter::repeat_with(|| old.step()).flatten().next();
    assert_eq!(
        refusal,
        Some(Refusal::Version {
            min: CURRENT,
            max: CURRENT
        })
    );
    let why = "a8edb4e is too old for this cluster: it reads protocol version 7";
    let shown = wait_for(&nodes[0], START_WITHIN, "the refusal", |status| {
        status["refused"].to_string().contains(why)
    });
    assert_eq!(in_state(&shown, "alive").len(), 1);
    assert_eq!(shown["version"], CURRENT);
    assert!(nodes[0].log().contains(why), "{}", nodes[0].log());
}

/// Starts the program under test on a folder. The start fails at its end, because the MQTT port is taken.
pub(crate) fn fail_to_start(builder: Builder) {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("an address").to_string();
    let builder = builder.executable(bifrust()).arg("--tcp").arg(&address);
    let (status, log) = builder.run_to_end();
    assert!(
        !status.success() && log.contains(&address) && log.contains("in use"),
        "{log}"
    );
}
