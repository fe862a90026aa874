//! Connections cannot take the file descriptors that the rest of the node needs.

use std::net::TcpStream;

use bifrust_e2e::{Broker, Connect, Publish};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const LIMIT: u64 = 300;

#[test]
fn a_flood_of_connections_leaves_descriptors_for_storage_and_the_api() {
    let broker = Broker::builder().nodes(1).start();
    let mut client = broker.connect(&Connect::v5("before"));
    let pid = Pid::from_raw(broker.pid().cast_signed());
    let (current, maximum) = (Some(LIMIT), Some(LIMIT));
    prlimit(pid, Resource::Nofile, Rlimit { current, maximum }).unwrap();
    let _flood: Vec<_> = (0..LIMIT)
        .map(|_| TcpStream::connect(broker.tcp()).unwrap())
        .collect();
    // It is closed after all before it have been accepted or closed.
    bifrust_e2e::Client::dial(broker.tcp(), bifrust_e2e::Version::V5).expect_closed();
    let refused = broker.metric(r#"bifrust_connections_refused_total{reason="full"}"#);
    assert!(refused > 128.0, "{refused}");
    assert!(broker.metric("process_open_fds") < (LIMIT - 100) as f64);
    assert!(client.publish(&Publish::new("kept", "x").qos(1).retain()) < 0x80);
}
