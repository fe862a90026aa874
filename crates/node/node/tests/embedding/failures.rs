//! A panic in a background thread ends its node, and nothing else in the process.
#![allow(clippy::unwrap_used)] // helpers of tests

use std::fs;
use std::io::Read as _;
use std::net::TcpStream;
use std::sync::mpsc::channel;

use bifrust_node::config::{Flags, Sources, Transport};
use bifrust_node::{Builder, Ended, start};
use bifrust_planted::panics::Trigger;

use crate::node::{WITHIN, ask, config, connect};

#[test]
fn a_panic_ends_only_its_node_with_the_name_of_the_thread() {
    let folder = tempfile::tempdir().unwrap();
    let neighbour = start(config(&folder.path().join("neighbour"))).unwrap();
    // On `usage`, an async task panics. Each start shows that the failed node has released the data folder.
    for thread in ["inbox-timer", "usage", "mqtt-worker-0", "storage-trickle"] {
        let (panics, (tell, told)) = (tempfile::tempdir().unwrap(), channel());
        Trigger::plant(panics.path().to_owned());
        let config = config(&folder.path().join("failing"));
        let builder = Builder::new(config).when_ended(move |ended| tell.send(ended).unwrap());
        let node = builder.start().unwrap();
        let mut client = TcpStream::connect(node.address(Transport::Tcp).unwrap()).unwrap();
        assert_eq!(connect(&node, "c"), 0);
        assert_eq!(node.failure(), None);

        fs::write(panics.path().join(thread), "").unwrap();
        assert_eq!(told.recv_timeout(WITHIN), Ok(Ended::Failed), "{thread}");
        assert_eq!(node.failure().unwrap().thread(), thread);
        assert!(ask(node.api_address().unwrap(), "/readyz").contains(" 503 "));
        client.set_read_timeout(Some(WITHIN)).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0, "{thread}");
    }
    assert_eq!(neighbour.failure(), None);
    assert_eq!(connect(&neighbour, "c"), 0);
}

#[test]
fn a_panic_ends_a_start_that_waits_for_other_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let key = "0123456789abcdef".repeat(4);
    let text = format!("[cluster]\nbind = \"127.0.0.1:0\"\nexpect = 3\nkey = \"{key}\"\n");
    let sources = Sources {
        file: Some(("bifrust.toml".into(), text)),
        flags: Flags {
            is_dev: true,
            ..Flags::default()
        },
        ..Sources::default()
    };
    let mut config = config(&folder.path().join("data"));
    config.cluster = sources.load().unwrap().config.cluster;
    fs::write(folder.path().join("storage-trickle"), "").unwrap();
    Trigger::plant(folder.path().to_owned());
    let error = start(config).err().unwrap().to_string();
    assert!(error.contains("(thread storage-trickle)"), "{error}");
}
