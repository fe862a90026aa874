//! Receivers that are slow or have stopped keep a node and its sockets below its memory ceiling, and cost a node with
//! free memory nothing.

use std::collections::HashMap;
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Publish, Version, tools};
use rustix::net::sockopt::set_socket_send_buffer_size;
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
    let local = format!("0100007F:{:04X}", address.port());
    let rows = table.lines().map(|it| it.split_whitespace().collect());
    // By the peer, because a table that changes while it is read can repeat rows.
    let queues: HashMap<_, _> = rows
        .filter_map(|row: Vec<_>| (row[1] == local).then(|| (row[2], row[4])))
        .collect();
    let sizes = queues.values().flat_map(|queues| queues.split(':'));
    sizes.flat_map(|it| usize::from_str_radix(it, 16)).sum()
}

/// The size of the receive buffer of each connection to this port.
fn receive_buffer_sizes(address: SocketAddr) -> Vec<usize> {
    let listed = tools::command("ss")
        .args(["--tcp", "--memory", "--numeric", "state", "established"])
        .args(["src", &address.to_string()])
        .output()
        .expect("ss runs");
    let listed = String::from_utf8_lossy(&listed.stdout);
    let sizes = listed.split(',').filter_map(|it| it.strip_prefix("rb"));
    sizes.map(|it| it.parse().expect("a number")).collect()
}

fn process_bytes(broker: &Broker) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("Linux");
    let mut words = status.split_whitespace().skip_while(|it| *it != "RssAnon:");
    words.nth(1).and_then(|it| it.parse().ok()).unwrap_or(0) << 10
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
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
        // The last message finds the queues full, so the sockets take all that they can.
        let builder = Broker::builder().setting("SessionInboxBytes", 3_500_000);
        let broker = builder.nodes(1).config(&config).start();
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
    // The last of three messages finds the queues full, so the sockets take all that they can.
    let builder = Broker::builder().setting("SessionInboxBytes", 1_500_000);
    let broker = builder.nodes(1).config(limits(256)).start();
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
    let stopped = subscribers(Carrier::Tcp, broker.tcp(), 20);
    send(&mut join("sender"), "t", 100, 40_000);

    let packet = Publish::new("other", vec![0; 1_000_000]).encode(Version::V5);
    let is_full = || process_bytes(&broker) + socket_bytes(&broker, broker.tcp()) > 180 * MIB;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..100 {
                reader.receive();
                if !is_over.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(250));
                }
            }
        });
        for filler in fillers.iter_mut().take_while(|_| !is_full()) {
            filler.send(&packet[..packet.len() - 1]);
        }
        wait_until("a reset", || broker.metric(RESETS) > 0.0);
        // A plain close would reach the client only after it has read everything.
        let has_error = |client: &Client| matches!(client.socket().take_error(), Ok(Some(_)));
        wait_until("the reset to arrive", || stopped.iter().any(has_error));
        is_over.store(true, Ordering::Relaxed);
    });
    reader.ping();
    wait_until("the event", || {
        broker.log().contains("has read nothing for")
    });
}

#[test]
fn a_socket_absorbs_a_burst_that_the_queue_cannot_hold() {
    let builder = Broker::builder().nodes(1).config(limits(256));
    let broker = builder.setting("SessionInboxSize", 1_000).start();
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

#[test]
fn the_receive_buffers_of_paused_publishers_shrink() {
    let builder = Broker::builder().nodes(1).config(limits(128));
    let broker = builder.setting("InBoundBandWidth", 50_000).start();
    let packet = Publish::new("t", vec![0; 5_000]).encode(Version::V5);
    let join = |number: usize| {
        let client = connect(Carrier::Tcp, broker.tcp(), &number.to_string());
        client.socket().set_nonblocking(true).expect("an option");
        set_socket_send_buffer_size(client.socket(), 1 << 16).expect("an option");
        (client, 0)
    };
    let mut publishers: Vec<_> = (0..400).map(join).collect();
    let at_first = receive_buffer_sizes(broker.tcp()).into_iter().min();
    let at_first = at_first.expect("connections");
    // Without a limit, the kernel only enlarges these buffers, and they hold 100 MiB after a few seconds.
    wait_until("smaller buffers", || {
        for (client, at) in &mut publishers {
            while let Ok(written) = client.socket().write(&packet[*at..]) {
                *at = (*at + written) % packet.len();
            }
        }
        let sizes = receive_buffer_sizes(broker.tcp());
        sizes.len() == 400
            && sizes.iter().all(|size| *size < at_first)
            && socket_bytes(&broker, broker.tcp()) <= sizes.iter().sum()
    });
    assert_eq!(broker.metric("bifrust_connections"), 400.0);
}

mod timed {
    use std::io::{BufRead as _, BufReader};
    use std::process::Stdio;

    use bifrust_e2e::network::Network;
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

mod full {
    use super::*;

    #[test]
    fn the_links_to_a_node_that_has_stopped_keep_the_sender_below_its_ceiling() {
        let mut broker = Broker::builder().nodes(3).config(limits(256)).start();
        let _far = subscribers(Carrier::Tcp, broker.tcp_of(2), 1);
        let mut sender = connect(Carrier::Tcp, broker.tcp_of(0), "sender");
        broker.pause_nodes(&[2]);
        let gauge = |name| {
            let metrics = Api::at(broker.api_of(0)).get("/metrics").text();
            let value = metrics.lines().find_map(|line| line.strip_prefix(name));
            value.and_then(|it| it.trim().parse().ok()).unwrap_or(0)
        };
        let mut peak: usize = 0;
        for _ in 0..40 {
            send(&mut sender, "t", 10, 1_000_000);
            peak = peak.max(gauge("bifrust_memory_used_bytes "));
        }
        println!("peak of {} MiB", peak / MIB);
        assert!((1..256 * MIB).contains(&peak), "{peak}");
    }
}
