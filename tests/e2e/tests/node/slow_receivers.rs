//! Receivers that are slow or have stopped keep a node and its sockets below its memory ceiling, and cost a node with
//! free memory nothing.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Broker, Carrier, Client, Connect, Publish, Version};
use tempfile::TempDir;

const MIB: usize = 1 << 20;

const RESETS: &str = "bifrust_memory_resets_total";

fn limits(ceiling_mib: usize) -> String {
    Carrier::none_is_asked_for();
    format!("[limits]\nshards = 1\nmemory_ceiling = \"{ceiling_mib}MiB\"\n")
}

fn connect(carrier: Carrier, address: SocketAddr, id: &str) -> Client {
    let mut client = Client::over(carrier.dial(address), Version::V5);
    assert_eq!(client.greet(&Connect::v5(id).keep_alive(0)), 0);
    client
}

fn subscribers(carrier: Carrier, address: SocketAddr, count: usize) -> Vec<Client> {
    let subscribe = |number| {
        let mut client = connect(carrier, address, &format!("stopped-{number}"));
        client.subscribe("t", 0);
        client
    };
    (0..count).map(subscribe).collect()
}

fn send(sender: &mut Client, topic: &str, count: usize, size: usize) {
    for _ in 0..count {
        sender.send_publish(&Publish::new(topic, vec![0; size]));
    }
    sender.ping();
}

/// The bytes that wait in the node's sockets with this port, by the kernel's table.
fn socket_bytes(broker: &Broker, address: SocketAddr) -> usize {
    let table = fs::read_to_string(format!("/proc/{}/net/tcp", broker.pid())).expect("Linux");
    let port = format!(":{:04X}", address.port());
    let rows = table.lines().map(|it| it.split_whitespace().collect());
    let queues = rows.filter_map(|row: Vec<_>| row[1].ends_with(&port).then(|| row[4]));
    let sizes = queues.flat_map(|queues| queues.split(':'));
    sizes.flat_map(|it| usize::from_str_radix(it, 16)).sum()
}

fn process_bytes(broker: &Broker) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("Linux");
    let mut words = status.split_whitespace().skip_while(|it| *it != "RssAnon:");
    words.nth(1).and_then(|it| it.parse().ok()).unwrap_or(0) << 10
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + 3 * PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn stopped_subscribers_of_each_transport_stay_below_the_ceiling_and_lose_nothing() {
    let folder = TempDir::with_prefix("bifrust-slow-").expect("a folder");
    let certificate = Authority::of_servers().of_localhost();
    let (cert, key) = certificate.write(folder.path(), "server");
    let config = format!(
        "{}[listen]\ntls = \"127.0.0.1:0\"\nwss = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n",
        limits(256)
    );
    for (at, carrier) in Carrier::ALL.into_iter().enumerate() {
        let broker = Broker::builder().nodes(1).config(&config).start();
        let address = [broker.tcp(), broker.tls(), broker.ws(), broker.wss()][at];
        let mut stopped = subscribers(carrier, address, 150);
        send(
            &mut broker.connect(&Connect::v5("sender")),
            "t",
            5,
            1_000_000,
        );
        wait_until("the guard to count the sockets", || {
            let (sockets, process) = (socket_bytes(&broker, address), process_bytes(&broker));
            assert!(
                sockets + process < 256 * MIB,
                "{carrier:?}: {sockets} in sockets, {process} in the process"
            );
            let counted = broker.metric("bifrust_memory_used_bytes") as usize;
            sockets > 30 * MIB && counted > process + sockets * 3 / 4
        });
        for _ in 0..5 {
            assert_eq!(stopped[0].receive().payload.len(), 1_000_000);
        }
        assert_eq!(broker.metric(RESETS), 0.0);
    }
}

#[test]
fn the_sockets_of_ended_connections_count_until_they_are_empty() {
    let broker = Broker::builder().nodes(1).config(limits(256)).start();
    let mut sender = broker.connect(&Connect::v5("sender").keep_alive(0));
    let mut replaced = Vec::new();
    for _ in 0..6 {
        replaced.extend(subscribers(Carrier::Tcp, broker.tcp(), 20));
        send(&mut sender, "t", 3, 1_000_000);
        broker.wait_metric("bifrust_connections", 21.0);
    }
    let sockets = socket_bytes(&broker, broker.tcp());
    assert!(sockets < 128 * MIB, "{sockets}");
    for _ in 0..2 {
        assert_eq!(replaced[0].receive().payload.len(), 1_000_000);
    }
}

#[test]
fn near_its_ceiling_a_node_resets_stopped_subscribers_but_no_reader() {
    // With this `memory_limit`, only the guard limits the memory of incomplete packets.
    let config = limits(192) + "memory_limit = \"16GiB\"\n[log]\nconnections = true\n";
    let broker = Broker::builder().nodes(1).config(config).start();
    let join = |id: &str| broker.connect(&Connect::v5(id).keep_alive(0));
    let mut reader = join("reader");
    reader.subscribe("t", 0);
    let mut fillers: Vec<_> = (0..192).map(|n| join(&n.to_string())).collect();
    let _stopped = subscribers(Carrier::Tcp, broker.tcp(), 20);
    send(&mut join("sender"), "t", 100, 40_000);
    let before = socket_bytes(&broker, broker.tcp());

    let packet = Publish::new("other", vec![0; 1_000_000]).encode(Version::V5);
    let (mut fillers, mut unread) = (fillers.iter_mut(), 100);
    let is_full = || process_bytes(&broker) + socket_bytes(&broker, broker.tcp()) > 180 * MIB;
    while !is_full() {
        let filler = fillers.next().expect("the node fills up");
        filler.send(&packet[..packet.len() - 1]);
    }
    wait_until("a reset", || {
        if unread > 0 {
            unread -= 1;
            reader.receive();
        }
        broker.metric(RESETS) > 0.0
    });
    wait_until("the kernel to free the buffers", || {
        socket_bytes(&broker, broker.tcp()) < before - 10 * MIB
    });
    (0..unread).for_each(|_| drop(reader.receive()));
    reader.ping();
    wait_until("the event", || {
        broker.log().contains("has read nothing for")
    });
}

#[test]
fn a_socket_absorbs_a_burst_that_the_queue_cannot_hold() {
    let builder = Broker::builder().nodes(1).config(limits(256));
    let broker = builder.setting("SessionInboxSize", 300).start();
    let mut late = subscribers(Carrier::Tcp, broker.tcp(), 10);
    send(
        &mut broker.connect(&Connect::v5("sender")),
        "t",
        2_000,
        1_000,
    );
    for client in &mut late {
        assert_eq!(client.receive_texts(2_000).len(), 2_000);
    }
}

mod timed {
    use std::io::{BufRead as _, BufReader};
    use std::process::Stdio;

    use bifrust_e2e::network::Network;
    use bifrust_e2e::tools;
    use bifrust_pauses::unless_paused;

    use super::*;

    const NODE: &str = "10.99.1.1";

    /// TCP needs about 1.2 s for the messages. A buffer of 256 KiB would need 5 s.
    const MESSAGES: usize = 12;
    const TIME_MAX: Duration = Duration::from_secs(3);

    fn transfer(from: &mut Client, to: &mut Client, topic: &str) -> Duration {
        to.subscribe(topic, 0);
        let began = Instant::now();
        std::thread::scope(|scope| {
            scope.spawn(|| send(from, topic, MESSAGES, 1_000_000));
            (0..MESSAGES).for_each(|_| drop(to.receive()));
        });
        began.elapsed()
    }

    #[test]
    fn a_round_trip_of_100_ms_is_fast_also_while_sockets_are_limited() {
        let network = Network::new(2);
        let mut link = tools::command("ip")
            .args(["netns", "exec", &network.namespace(0)])
            .arg(tools::program("python3"))
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/node/far_link.py"
            ))
            .args([NODE, &network.namespace(1), "10.99.1.2"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("ip runs");
        let ready = BufReader::new(link.stdout.take().expect("a pipe"))
            .lines()
            .next();
        assert!(ready.is_some(), "the link needs /dev/net/tun");
        let address: SocketAddr = format!("{NODE}:1883").parse().expect("an address");
        unless_paused(Duration::from_millis(500), || {
            network.enter(0);
            let builder = Broker::builder()
                .strict()
                .arg("--dev-insecure")
                .arg("--tcp");
            let builder = builder.arg(address.to_string()).config(limits(256));
            let _broker = builder.within(&network.namespace(0)).start();
            for stopped in [0, 100] {
                network.enter(0);
                let _stopped = subscribers(Carrier::Tcp, address, stopped);
                let mut near = connect(Carrier::Tcp, address, "near");
                send(&mut near, "t", 4, 1_000_000);
                network.enter(1);
                let mut far = connect(Carrier::Tcp, address, "far");
                let down = transfer(&mut near, &mut far, "down");
                let up = transfer(&mut far, &mut near, "up");
                println!("beside {stopped} stopped subscribers: down {down:?}, up {up:?}");
                assert!(down.max(up) < TIME_MAX, "{stopped}: {down:?}, {up:?}");
            }
        });
        drop(link.stdin.take());
        link.wait().expect("our own child");
    }
}
