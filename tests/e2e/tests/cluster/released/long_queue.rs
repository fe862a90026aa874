//! A long queue that the previous release fills, and this program continues.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Connect, Publish, Version};

use super::contents::resume;

const TENANT: &str = super::load::TENANTS[0];

const OLD: usize = 9_000;
const ALL: usize = OLD + 500;

/// Number of publishes that are under way at a time.
const WINDOW: usize = 50;

/// Longer than the pause between two measurements of long queues.
const MEASURED_WITHIN: Duration = Duration::from_secs(20);

fn publish(node: &Broker, numbers: Range<usize>) {
    let mut publisher = node.connect(&Connect::v5("backlog").user(format!("{TENANT}/a")));
    for first in numbers.step_by(WINDOW) {
        for number in first..first + WINDOW {
            publisher.send_publish(&Publish::new("backlog", number.to_string()).qos(1));
        }
        for _ in 0..WINDOW {
            assert_eq!(publisher.next_ack().code, 0);
        }
    }
    publisher.disconnect();
}

pub(super) fn fill(node: &Broker) {
    let connect = Connect::persistent(Version::V5, "archive").user(format!("{TENANT}/a"));
    let mut archive = node.connect(&connect);
    archive.subscribe("backlog", 1);
    archive.disconnect();
    publish(node, 0..OLD);
}

/// Waits until the upgraded cluster has measured the queue, adds messages, and takes all in order.
pub(super) fn check(nodes: &[Broker]) {
    let deadline = Instant::now() + MEASURED_WITHIN + START_WITHIN;
    let is_measured = |node: &Broker| node.metric("bifrust_inbox_long_queue_age_seconds") > 0.0;
    while !nodes.iter().any(is_measured) {
        assert!(Instant::now() < deadline, "the queue was not measured");
        thread::sleep(Duration::from_millis(200));
    }
    publish(&nodes[1], OLD..ALL);
    let shown = Api::of(&nodes[0]).cli_json(&["client", "show", "archive", "--tenant", TENANT]);
    assert_eq!(shown["queued_messages"], ALL);
    assert!(shown["oldest_message_age_seconds"].as_u64() > Some(0));
    let mut archive = resume(&nodes[2], TENANT, "archive");
    for number in 0..ALL {
        assert_eq!(archive.receive().text(), number.to_string());
    }
    archive.disconnect();
}
