//! The cluster version is stored, never decreases, and keeps older programs out.

use std::fs;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_cluster::{
    ClusterKey, Core, CoreConfig, Effect, Event, Host, Incarnation, NodeId, NodeRef, Refusal,
};
use bifrust_e2e::broker::{Builder, START_WITHIN, bifrust, run_cli};
use bifrust_e2e::nodes::{
    KEY, begin, config, free_address, in_state, restart_all, status, wait_for, wait_for_all,
};
use bifrust_e2e::{Api, Broker, Connect, Publish};
use bifrust_versions::CURRENT;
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

fn backup_format(path: &str) -> u8 {
    fs::read(path).expect("a backup")["bifrust-backup".len() + 1]
}

fn backup_formats(node: &Broker, tenant: &str) -> [u8; 2] {
    back_up(node, tenant).map(|path| backup_format(&path))
}

fn manifest(node: &Broker) -> Value {
    let text = fs::read(node.data().join("manifest.json")).expect("a manifest");
    serde_json::from_slice(&text).expect("JSON")
}

pub(crate) fn wait_for_current_version(nodes: &[Broker]) {
    let all: Vec<&Broker> = nodes.iter().collect();
    wait_for_all(&all, START_WITHIN, "the current version", |it| {
        it["version"] == CURRENT
    });
    for node in nodes {
        assert_eq!(manifest(node)["format_version"], 5);
    }
}

/// A node stores neither origins nor limits at cluster version 3, not even from a backup.
fn check_origins_and_limits_wait(upgraded: &Broker) {
    let run = |node: &Broker, command: &str| {
        Api::of(node).cli(&command.split(' ').collect::<Vec<_>>(), "")
    };
    let source = &Broker::builder().nodes(1).start();
    let prepare = |command: &str| assert_eq!(run(source, command).code, 0, "{command}");
    let refuse = |command: &str| {
        let output = run(upgraded, command);
        assert!(
            output.code == 1 && output.stderr.contains("upgrade"),
            "{command}: {output:?}"
        );
    };
    assert_eq!(run(upgraded, "tenant create red").code, 0);
    prepare("tenant create red --setting MessageOrigin=true");
    for (id, flags, publish) in [
        ("asks", " --origin", None),
        ("limited", " --max-messages 5", None),
        ("queued", "", Some(Publish::new("t", "x"))),
        ("retained", "", Some(Publish::new("u", "x").retain())),
    ] {
        prepare(&format!(
            "client create {id} --tenant red --subscribe t{flags}"
        ));
        if let Some(publish) = publish {
            let mut writer = source.connect(&Connect::v5("writer").user("red/a"));
            assert!(writer.publish(&publish.qos(1)) < 0x80);
        }
        let backup = source.home().join(id).display().to_string();
        prepare(&format!("backup --to {backup}"));
        refuse(&format!("restore --from {backup} --tenant red"));
        prepare(&format!("client kick {id} --tenant red --end-session"));
    }
    refuse("tenant set red --setting MessageOrigin=true");
    refuse("client create new --tenant red --max-messages 5");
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
        assert_eq!(status(node)["version"], CURRENT, "as soon as it serves");
    }
    wait_for_current_version(&nodes);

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
    // An old replica could not apply the log entry of a check.
    let refused = Api::of(&nodes[0]).send("POST", "/v1/cluster/check", b"");
    assert_eq!(refused.status, 409, "{}", refused.text());
    check_origins_and_limits_wait(&nodes[0]);
    assert_eq!(backup_formats(&nodes[0], "red"), [1, 1]);
    restart_all(&mut nodes[2..]);
    wait_for_current_version(&nodes);
    assert_eq!(backup_formats(&nodes[0], "red"), [2, 2]);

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
    let refusal = refusal_of_protocol_3(addresses[0]);
    assert_eq!(
        refusal,
        Refusal::Version {
            min: CURRENT,
            max: CURRENT
        }
    );
    let why = "a8edb4e is too old for this cluster: it reads protocol version 3";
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

#[test]
fn a_single_node_and_its_backups_take_the_new_format_once_it_has_started() {
    let succeed = |args: &[&str]| {
        let output = run_cli(args, "");
        assert_eq!(output.code, 0, "{output:?}");
    };
    let release = crate::released::unpacked("released-0.3.0.tar.xz", 1);
    let [data, file] =
        ["single", "stopped.backup"].map(|name| release.path().join(name).display().to_string());
    let builder = Broker::builder().data(&data).nodes(1);
    let mut node = builder.clone().prepare();
    let assert_formats = |node: &Broker, folder: u64, backup: u8| {
        succeed(&["backup", "--data", &data, "--to", &file]);
        assert_eq!(manifest(node)["format_version"], folder);
        assert_eq!(backup_format(&file), backup);
        let copy = Broker::builder().nodes(1).prepare();
        let target = copy.data().display().to_string();
        succeed(&["restore", "--from", &file, "--data", &target]);
        assert_eq!(manifest(&copy)["format_version"], folder);
    };
    fail_to_start(builder);
    assert_formats(&node, 1, 1);

    node.restart();
    assert_eq!(backup_formats(&node, "red"), [2, 2]);
    node.kill();
    assert_formats(&node, 6, 2);

    // The cluster of such a node has its version from the start.
    let address = free_address();
    let cluster = config(address, &[], Some(1), KEY);
    let first = Broker::builder()
        .data(&data)
        .config(cluster)
        .nodes(1)
        .start();
    assert_eq!(status(&first)["version"], CURRENT);
    assert_eq!(manifest(&first)["format_version"], 5);
}
