//! Sinks that are blocked drop and count. They delay neither messages, nor other tenants, nor the stop.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};

use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Broker, Client, Connect, Publish};
use bifrust_pauses::unless_paused;
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::Value;
use tempfile::TempDir;

use crate::sinks::{dropped, start, wait_for};

const SMALL: &str = "types = ['PUB_ACTION_DISALLOW']\nqueue_bytes = '64KiB'\n";

/// The config of a sink that writes to a new named pipe.
fn pipe(path: &Path) -> String {
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).expect("a named pipe");
    format!("[[sinks]]\nkind = 'file'\npath = {path:?}\n{SMALL}")
}

/// Causes an event, and returns the time for that and for one message from the client to itself.
fn round_trip(client: &mut Client) -> Duration {
    let began = Instant::now();
    assert_eq!(client.publish(&Publish::new("$events/x", "x").qos(1)), 0x87);
    client.send_publish(&Publish::new("t", "x"));
    client.receive();
    began.elapsed()
}

fn client(broker: &Broker, tenant: &str) -> Client {
    let mut client = broker.connect(&Connect::v5("c").user(format!("{tenant}/u")));
    client.subscribe("t", 0);
    client
}

#[test]
fn a_full_pipe_and_a_hanging_webhook_delay_no_message_and_not_the_stop() {
    unless_paused(Duration::from_millis(100), || {
        let (folder, server) = (TempDir::new().unwrap(), WebServer::start(|_| Reply::Hang));
        let path = folder.path().join("pipe");
        let hook = format!(
            "[[sinks]]\nkind = 'webhook'\nurl = '{}'\n{SMALL}",
            server.url("/")
        );
        let config = pipe(&path) + &hook + "timeout_seconds = 300\n";
        let _never_read = File::options().read(true).write(true).open(&path).unwrap();
        let mut brokers = [start(config), start("")];
        let mut clients = brokers.each_ref().map(|broker| client(broker, "acme"));
        // In turns, so that other load on the machine slows down both alike.
        let times: Vec<_> = (0..1000)
            .map(|_| clients.each_mut().map(round_trip))
            .collect();
        let [blocked, plain] = [0, 1].map(|at| {
            let mut times: Vec<_> = times.iter().map(|pair| pair[at]).collect();
            times.sort();
            (times[500], times[999])
        });
        println!("median and maximum: {blocked:?} with blocked sinks, {plain:?} without sinks");
        assert!(blocked.0 < plain.0 * 3 + Duration::from_millis(1));
        assert!(blocked.1 < plain.1 + Duration::from_secs(1));

        let broker = &mut brokers[0];
        for sink in ["file", "webhook"] {
            broker.await_numbers("each event is counted once", |numbers| {
                let sent = numbers.of(&format!("bifrust_sink_sent_total{{sink=\"{sink}\"}}"));
                let queued = numbers.of(&format!("bifrust_sink_queued{{sink=\"{sink}\"}}"));
                let full = numbers.of(&dropped(sink, "full"));
                full > 500.0 && sent + queued + full == 1000.0
            });
        }
        wait_for("a log line", || broker.log().find("a sink is too slow"));
        // The program exits with an error if its stop exceeds the time limit.
        assert!(broker.terminate().success());
        let log = broker.log();
        assert_eq!(log.matches("could not send everything").count(), 2, "{log}");
        assert!(log.matches("a sink is too slow").count() < 20, "{log}");
    });
}

#[test]
fn a_flooding_tenant_loses_only_its_own_events() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("pipe");
    // Without a reader, the sink cannot even open the pipe.
    let broker = start(pipe(&path));
    let [mut flooding, mut quiet] = ["flood", "quiet"].map(|tenant| client(&broker, tenant));
    for _ in 0..10 {
        (0..50).for_each(|_| _ = round_trip(&mut flooding));
        round_trip(&mut quiet);
    }
    assert!(broker.metric(&dropped("file", "full")) > 300.0);
    let queued = broker.metric("bifrust_sink_queued{sink=\"file\"}") as usize;
    let lines = BufReader::new(File::open(&path).unwrap())
        .lines()
        .take(queued);
    let events = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let own = events.filter(|event| event["tenant"] == "quiet");
    let seqs: Vec<_> = own.map(|event| event["seq"].clone()).collect();
    assert_eq!(seqs, (1..=10).collect::<Vec<_>>());
}
