//! Nodes whose disks have changed synced data.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::nodes::{KEY, begin, config, free_address, status, wait_for_voters, wait_formed};
use bifrust_e2e::page::Page;
use bifrust_e2e::{Broker, Connect, Publish, Version};
use tempfile::TempDir;

const MESSAGES: usize = 300;

fn payload(number: usize) -> String {
    format!("message {number:04}")
}

fn consumer() -> Connect {
    Connect::persistent(Version::V5, "consumer")
}

/// Queues messages for a session whose client is away.
fn fill(node: &Broker) {
    let mut client = node.connect(&consumer());
    client.subscribe("jobs", 1);
    client.disconnect();
    let mut writer = node.connect(&Connect::v5("writer"));
    for number in 0..MESSAGES {
        assert_eq!(
            writer.publish(&Publish::new("jobs", payload(number)).qos(1)),
            0
        );
    }
}

fn expect_messages(node: &Broker, count: usize) {
    let mut client = node.connect(&consumer());
    assert!(client.is_present);
    let expected: Vec<_> = (0..count).map(payload).collect();
    assert_eq!(client.receive_texts(count), expected);
    client.expect_silence();
}

/// Where the journal has a message for the first time.
fn find(data: &Path, number: usize) -> Option<usize> {
    let (journal, text) = (fs::read(data.join("engine/0.jnl")).ok()?, payload(number));
    (journal.windows(text.len())).position(|bytes| bytes == text.as_bytes())
}

/// Flips one bit of the message in the middle.
fn damage(data: &Path) {
    let at = find(data, MESSAGES / 2).expect("the journal has the message");
    let journal = fs::File::options()
        .write(true)
        .open(data.join("engine/0.jnl"));
    (journal
        .expect("a journal")
        .write_all_at(&[b'm' ^ 1], at as u64))
    .expect("written");
}

fn wait_until(node: &Broker, what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + START_WITHIN;
    while !is_so() {
        assert!(Instant::now() < deadline, "{what}\n{}", node.log());
        thread::sleep(Duration::from_millis(100));
    }
}

fn wait_for_log(node: &Broker, text: &str) {
    wait_until(node, text, || node.log().contains(text));
}

/// Three nodes with all copies, and their configs.
fn cluster() -> ([Broker; 3], [String; 3]) {
    let addresses = [(); 3].map(|()| free_address());
    let configs = addresses.map(|bind| config(bind, &addresses, Some(3), KEY));
    let mut nodes = configs.clone().map(begin);
    nodes.iter_mut().for_each(Broker::wait_ready);
    wait_formed(&nodes.each_ref());
    wait_for_voters(&nodes[0]);
    (nodes, configs)
}

/// Starts the folder of a stopped node with the flag.
fn begin_accepting_loss(stopped: &Broker, config: &str) -> Broker {
    let builder = Broker::builder().api(free_address()).config(config);
    builder
        .data(stopped.data())
        .arg("--accept-data-loss")
        .begin()
}

#[test]
fn the_procedures_of_the_docs_work_alone_on_one_node_and_on_three() {
    let output = Page::read("docs/operating/damaged-data.md").run("127.0.6.");
    assert_eq!(output.stdout, "monday\nfriday\nsaturday\n", "{output:?}");
}

#[test]
fn a_node_on_its_own_names_the_ways_out_and_starts_once_the_loss_is_accepted() {
    let folder = TempDir::new().expect("a folder");
    let builder = || Broker::builder().nodes(1).data(folder.path());
    let mut node = builder().start();
    fill(&node);
    node.kill();
    damage(folder.path());
    let (ended, log) = builder().run_to_end();
    assert_eq!(ended.code(), Some(1), "{log}");
    for words in [
        "0.jnl",
        "bifrust restore",
        "--accept-data-loss",
        "start empty",
    ] {
        assert!(log.contains(words), "{words:?} is not in:\n{log}");
    }
    builder().arg("--accept-data-loss").start().kill();
    expect_messages(&builder().start(), MESSAGES / 2);
}

#[test]
fn a_damaged_node_and_one_that_was_off_do_not_outvote_the_one_with_all_messages() {
    let ([mut a, mut b, mut c], _) = cluster();
    let old = status(&b);
    c.kill();
    fill(&a);
    a.kill();
    b.kill();
    damage(b.data());
    b.begin_restart();
    c.begin_restart();
    wait_for_log(&b, "cannot replace its damaged data");
    let new = status(&b);
    assert!(
        new["node"] != old["node"] && new["cluster"] == old["cluster"],
        "{new}"
    );
    assert!(b.data().join("damaged/engine/0.jnl").exists());

    a.restart();
    wait_for_log(&b, "has removed its damaged files");
    assert!(!b.data().join("damaged").exists());
    // The new copies are complete, so the others can do without the node that had everything.
    b.wait_ready();
    a.kill();
    expect_messages(&b, MESSAGES);
}

#[test]
fn damaged_nodes_create_no_empty_data_and_the_one_with_most_data_leads_after_the_loss() {
    let (mut nodes, configs) = cluster();
    let cluster = status(&nodes[0])["cluster"].clone();
    fill(&nodes[0]);
    for node in &nodes {
        wait_until(node, "all messages", || {
            find(node.data(), MESSAGES - 1).is_some()
        });
    }
    nodes.iter_mut().for_each(Broker::kill);
    let whole = fs::read(nodes[0].data().join("engine/0.jnl")).expect("a journal");
    for node in &mut nodes {
        damage(node.data());
        node.begin_restart();
    }
    for node in &nodes {
        // Long after three new nodes would have formed a cluster.
        wait_for_log(node, "cannot replace its damaged data");
        let seen = status(node);
        assert_eq!(seen["cluster"], cluster);
        assert!(seen["waiting"].is_string(), "{seen}");
        assert!(!node.home().join("ready.json").exists(), "{}", node.log());
    }
    let [mut a, mut b, mut c] = nodes;
    a.kill();
    b.kill();
    let (ended, log) = Broker::builder().data(a.data()).run_to_end();
    assert!(
        !ended.success() && log.contains("set aside"),
        "without [cluster]: {log}"
    );

    // The disk of the first node returns the right bytes again.
    fs::write(a.data().join("damaged/engine/0.jnl"), whole).expect("written");
    let _again = [(&a, &configs[0]), (&b, &configs[1])]
        .map(|(node, config)| begin_accepting_loss(node, config));
    wait_for_log(&c, "has removed its damaged files");
    c.wait_ready();
    expect_messages(&c, MESSAGES);
}

#[test]
fn a_node_that_accepts_a_loss_needlessly_gets_the_lost_entries_again() {
    let ([mut a, mut b, _c], configs) = cluster();
    fill(&a);
    wait_until(&b, "all messages", || {
        find(b.data(), MESSAGES - 1).is_some()
    });
    b.kill();
    damage(b.data());
    let mut again = begin_accepting_loss(&b, &configs[1]);
    again.wait_ready();
    wait_until(&again, "all messages", || {
        find(b.data(), MESSAGES - 1).is_some()
    });
    a.kill();
    expect_messages(&again, MESSAGES);
}
