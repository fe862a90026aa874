//! What a node tells systemd. The tests take its place at `NOTIFY_SOCKET`.

use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Builder, START_WITHIN};
use bifrust_e2e::{Broker, Connect, nodes};
use bifrust_fault::{Failure, LossyDisk};
use tempfile::TempDir;

const FED: &str = "WATCHDOG=1\n";

struct Manager {
    socket: UnixDatagram,
    folder: TempDir,
}

impl Manager {
    fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        let socket = UnixDatagram::bind(folder.path().join("notify")).expect("a socket");
        let limit = Some(Duration::from_secs(60));
        socket.set_read_timeout(limit).expect("our own socket");
        Self { socket, folder }
    }

    /// One broker that reports here, with a watchdog of one second.
    fn builder(&self) -> Builder {
        let path = self.folder.path().join("notify");
        Broker::builder()
            .nodes(1)
            .env("NOTIFY_SOCKET", path.to_string_lossy())
            .env("WATCHDOG_USEC", "1000000")
    }

    /// Reads the reports during the start. The socket holds only a few, and a broker that finds it full waits.
    fn start(&self, builder: Builder) -> Broker {
        let mut broker = builder.begin();
        self.wait_for("READY=1\n");
        broker.wait_ready();
        broker
    }

    fn next(&self) -> String {
        let mut buffer = [0; 1024];
        let length = self.socket.recv(&mut buffer).expect("a message");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    /// Skips messages until one contains the text, and returns it.
    fn wait_for(&self, text: &str) -> String {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            let message = self.next();
            if message.contains(text) {
                return message;
            }
            assert!(Instant::now() < deadline, "{message:?}, but no {text:?}");
        }
    }
}

#[test]
fn a_node_reports_its_start_reload_and_stop() {
    let manager = Manager::new();
    let mut broker = manager.start(manager.builder());
    let _client = broker.connect(&Connect::v5("counted"));
    manager.wait_for("STATUS=running; connections: 1\n");
    manager.wait_for(FED);
    broker.reload();
    let reloading = manager.wait_for("RELOADING=1\n");
    assert!(reloading.contains("MONOTONIC_USEC="), "{reloading}");
    assert!(manager.next().contains("READY=1\n"));
    broker.signal_term();
    let stopping = manager.wait_for("STOPPING=1\n");
    assert!(stopping.contains("EXTEND_TIMEOUT_USEC=14000000\n"));
    assert!(broker.wait_end(START_WITHIN).success());
}

#[test]
fn the_watchdog_is_not_fed_while_the_disk_hangs() {
    let manager = Manager::new();
    let folder = manager.folder.path();
    let disk = LossyDisk::new(folder.join("data"), folder.join("journal"));
    let disk = Arc::new(disk.expect("a C compiler"));
    let broker = manager.start(manager.builder().disk(disk.clone()));
    manager.wait_for(FED);
    disk.fail(Failure::Hold).expect("our own folder");
    // On a slow machine, an answer may only be late. Eight reports take twice the watchdog's limit.
    let deadline = Instant::now() + START_WITHIN;
    let mut unfed = 0;
    while unfed < 8 {
        let message = manager.next();
        let is_unfed = message == "STATUS=no answer from storage-writer\n";
        unfed = if is_unfed { unfed + 1 } else { 0 };
        assert!(Instant::now() < deadline, "{message}");
    }
    assert!(broker.log().contains("threads do not answer"));
    disk.heal().expect("our own folder");
    manager.wait_for(FED);
}

#[test]
fn a_node_that_waits_for_its_cluster_extends_the_time_for_its_start() {
    let manager = Manager::new();
    let seeds = [nodes::free_address(), nodes::free_address()];
    let config = |bind| nodes::config(bind, &seeds, Some(2), "a secret for this test alone");
    let _first = manager.builder().config(config(seeds[0])).begin();
    for _ in 0..8 {
        let message = manager.next();
        let is_extended = message.contains("EXTEND_TIMEOUT_USEC=");
        assert!(is_extended && !message.contains("READY"), "{message}");
    }
    let _second = nodes::begin(config(seeds[1]));
    manager.wait_for("READY=1\n");
    // The second report needs the answers to a probe, among them that of the replicas.
    manager.wait_for(FED);
    manager.wait_for(FED);
}
