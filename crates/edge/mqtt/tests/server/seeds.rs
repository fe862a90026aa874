//! The bytes of a server in memory depend on its seed, and on nothing else that a test does not set.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;

use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connect, Qos, Version};

use crate::client::numbered;
use crate::node::Node;

/// Uses what is random or timed in a shard: assigned identifiers, topic aliases, the choice of a group's member, and
/// broadcasts. Returns what the clients have read, and when.
fn run(seed: u64) -> Vec<u8> {
    let node = Node::with(Config::default(), seed);
    let subscriber = |number: usize| {
        let mut connect = Connect::new(Version::V5, String::new());
        connect.properties.topic_alias_maximum = 4;
        let (mut client, _) = node.connect(connect);
        let filter = if number < 4 { "$share/g/#" } else { "#" };
        client.subscribe(filter, Qos::AtMostOnce);
        client
    };
    let mut subscribers: Vec<_> = (0..80).map(subscriber).collect();
    let mut publisher = node.client("publisher");
    let (mut counts, mut has_waited) = (Vec::new(), false);
    for round in 0..20 {
        for packet in numbered(&format!("sensors/{}", round % 7), Qos::AtMostOnce, 1..=10) {
            publisher.send(&packet);
        }
        for ms in [0, 1] {
            node.pass(ms);
            for client in &mut subscribers {
                let packets = std::iter::from_fn(|| client.read_arrived().ok().flatten());
                let count = packets.count();
                has_waited |= ms > 0 && count > 0;
                counts.push(u8::try_from(count).unwrap());
            }
        }
    }
    assert!(has_waited, "no broadcast has waited for its pass");
    [node.received(), counts].concat()
}

#[test]
fn a_seed_gives_the_same_bytes_twice_and_another_seed_gives_others() {
    let first = run(1);
    assert!(first == run(1));
    assert!(first != run(2));
}

#[test]
fn a_seed_gives_the_same_bytes_in_another_process() {
    const IS_CHILD: &str = "BIFRUST_TEST_CHILD";
    let mut hasher = DefaultHasher::new();
    run(1).hash(&mut hasher);
    let digest = format!("digest {:016x}", hasher.finish());
    if std::env::var_os(IS_CHILD).is_some() {
        return println!("{digest}");
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([
        "--nocapture",
        "a_seed_gives_the_same_bytes_in_another_process",
    ]);
    let output = child.env(IS_CHILD, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains(&digest), "{digest} is not in: {printed}");
}
