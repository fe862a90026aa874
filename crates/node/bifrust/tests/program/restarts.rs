//! What the broker has acknowledged is there after a restart, however the broker has ended.

use std::sync::Arc;

use bifrust_e2e::wire::{self, AckKind};
use bifrust_e2e::{Broker, Connect, Publish, Version, Will};
use bifrust_fault::{LossyDisk, Mode};
use tempfile::TempDir;

const JOBS: usize = 20;

fn worker() -> Connect {
    Connect::persistent(Version::V5, "worker")
}

fn jobs() -> Vec<String> {
    (0..JOBS).map(|number| format!("job {number}")).collect()
}

/// Stores a session with a queue, and a retained message.
pub(crate) fn store(broker: &Broker) {
    let mut subscriber = broker.connect(&worker());
    subscriber.subscribe("jobs", 2);
    subscriber.disconnect();
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    for job in jobs() {
        assert_eq!(publisher.publish(&Publish::new("jobs", job).qos(1)), 0);
    }
    let state = Publish::new("state", "on").qos(1).retain();
    assert!(publisher.publish(&state) < 0x80);
}

/// Checks the session, its subscription, its queue and the retained message of [`store`].
pub(crate) fn expect_stored(broker: &Broker) {
    let mut subscriber = broker.connect(&worker());
    assert!(subscriber.is_present);
    assert_eq!(subscriber.receive_texts(JOBS), jobs());
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("state", 1);
    assert_eq!(reader.receive().text(), "on");
    reader.publish(&Publish::new("jobs", "new").qos(1));
    assert_eq!(subscriber.receive().text(), "new");
}

#[test]
fn sessions_and_retained_messages_survive_an_orderly_stop() {
    let mut broker = Broker::start();
    store(&broker);
    // The last write before the stop waits for no sync.
    let mut sensor = broker.connect(&Connect::v5("sensor"));
    sensor.subscribe("level", 0);
    sensor.send_publish(&Publish::new("level", "7").retain());
    assert_eq!(sensor.receive().text(), "7");
    assert!(broker.terminate().success());
    broker.restart();
    expect_stored(&broker);
    let mut reader = broker.connect(&Connect::v5("late"));
    reader.subscribe("level", 0);
    assert_eq!(reader.receive().text(), "7");
}

#[test]
#[cfg(debug_assertions)] // A release has no planted faults.
fn a_panic_in_a_background_thread_ends_the_program_with_its_name_and_loses_nothing() {
    let panics = TempDir::new().expect("a folder");
    let mut broker = Broker::builder()
        .env("BIFRUST_TEST_PANICS", panics.path().to_string_lossy())
        .start();
    store(&broker);
    let trigger = panics.path().join("inbox-timer");
    std::fs::write(&trigger, "").expect("a new file");
    let status = broker.wait_end(std::time::Duration::from_secs(60));
    assert_eq!(status.code(), Some(1));
    let log = broker.log();
    let line = "bifrust: fatal panic: planted by a test (thread inbox-timer)";
    assert!(log.contains(line), "{log}");
    std::fs::remove_file(trigger).expect("the file exists");
    broker.restart();
    expect_stored(&broker);
}

#[test]
fn sessions_and_retained_messages_survive_kill_9() {
    let mut broker = Broker::start();
    store(&broker);
    broker.kill();
    broker.restart();
    expect_stored(&broker);
}

#[test]
fn sessions_and_retained_messages_survive_the_loss_of_unsynced_writes() {
    let home = TempDir::new().expect("a folder");
    let disk = LossyDisk::new(home.path().join("data"), home.path().join("undo"));
    let disk = Arc::new(disk.expect("a C compiler"));
    let mut broker = Broker::builder().disk(Arc::clone(&disk)).start();
    store(&broker);
    let libraries = std::fs::read_to_string(format!("/proc/{}/maps", broker.pid()));
    let has_disk = libraries.expect("our child").contains("bifrust-lossy");
    assert!(has_disk, "the library of the disk was not loaded");
    broker.kill();
    disk.discard(0, Mode::All).expect("a readable journal");
    broker.restart();
    expect_stored(&broker);
}

#[test]
fn a_qos_2_message_that_is_repeated_after_kill_9_arrives_once() {
    let mut broker = Broker::start();
    let mut subscriber = broker.connect(&worker());
    subscriber.subscribe("jobs", 2);
    subscriber.disconnect();
    let sender = Connect::persistent(Version::V5, "sender");
    let once = Publish::new("jobs", "once").qos(2).id(7);
    let mut publisher = broker.connect(&sender);
    publisher.send_publish(&once);
    publisher.expect_ack(AckKind::Pubrec, 7);

    broker.kill();
    broker.restart();

    let mut publisher = broker.connect(&sender);
    publisher.send_publish(&once.dup());
    publisher.expect_ack(AckKind::Pubrec, 7);
    publisher.send(&wire::ack(AckKind::Pubrel, 7));
    publisher.expect_ack(AckKind::Pubcomp, 7);
    publisher.publish(&Publish::new("jobs", "next").qos(2));
    let received = broker.connect(&worker()).receive_texts(2);
    assert_eq!(received, ["once", "next"]);
}

#[test]
fn the_will_of_a_connected_client_is_sent_after_kill_9() {
    let mut broker = Broker::start();
    let mut subscriber = broker.connect(&worker());
    subscriber.subscribe("wills", 1);
    subscriber.disconnect();
    let will = Will::new("wills", "gone").qos(1);
    let _device = broker.connect(&Connect::persistent(Version::V5, "device").will(will));
    broker.kill();
    broker.restart();
    assert_eq!(broker.connect(&worker()).receive().text(), "gone");
}
