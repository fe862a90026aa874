//! IPv6, and what the HTTP port tells other machines.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use bifrust_e2e::network::Network;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Connect, Publish};

use crate::connector::{Connector, PROGRAM};
use crate::servers::Process;
use crate::{http, permissive, until};

#[test]
fn a_source_may_have_an_ipv6_address() {
    let broker = permissive().arg("--ws").arg("[::1]:0").start();
    let server = WebServer::start(|_| Reply::empty(200));
    let config = format!(
        "[source]\nurl = \"ws://{}\"\n{}",
        broker.ws(),
        http::route(&server)
    );
    let connector = Connector::start(&config, "1");
    connector.wait_ready();
    (broker.connect(&Connect::v5("device"))).publish(&Publish::new("t/a", "x").qos(1));
    connector.wait_for("delivered", 1);
}

/// The answer to `/readyz` once there is one.
fn readiness(address: &str) -> String {
    let mut answer = String::new();
    until("the port answers", || {
        TcpStream::connect(address).is_ok_and(|mut stream| {
            let sent = stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: a\r\n\r\n");
            sent.and_then(|()| stream.read_to_string(&mut answer))
                .is_ok()
        })
    });
    answer
}

#[test]
fn the_default_port_has_both_families_and_only_loopback_gets_the_causes() {
    let network = Network::new(1);
    network.enter(0);
    let server = WebServer::start(|_| Reply::empty(200));
    // No broker runs on this host.
    let start = |metrics: &str| {
        Process::start("connector", |folder| {
            let (file, route) = (folder.join("connect.toml"), http::route(&server));
            fs::write(
                &file,
                format!("[source]\nurl = \"mqtt://127.0.0.1\"\n{route}\n{metrics}"),
            )
            .expect("written");
            fs::write(folder.join("s3cret"), "s3cret\n").expect("written");
            let mut command = Command::new(PROGRAM);
            command.args(["start", "--config"]).arg(file);
            command
        })
    };
    let _connectors = [start(""), start("[metrics]\naddress = \"0.0.0.0:8094\"")];
    for address in ["127.0.0.1:8093", "[::1]:8093"] {
        until("the cause is known", || {
            readiness(address).contains("cannot connect")
        });
    }
    let answer = readiness(&format!("{}:8094", network.address(0)));
    assert!(
        answer.starts_with("HTTP/1.1 503") && answer.contains("route web, source: does not work"),
        "{answer}"
    );
}
