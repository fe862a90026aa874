//! TCP keep-alive probes, which detect clients that lost their power or network.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use bifrust_e2e::network::Network;
use bifrust_e2e::tools;

use super::*;

/// Time in hundredths of a second until the system probes the peer of a connection to this port;
/// `None` if no probe is due.
fn probe_due(port: u16) -> Option<u64> {
    let table = fs::read_to_string("/proc/net/tcp").expect("Linux");
    let local = format!(":{port:04X}");
    // Number, local and remote address, state (01 is established), queues, timer (02 is keep-alive) and when.
    table.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let is_ours = words.next()?.ends_with(&local) && words.nth(1)? == "01";
        let timer = words.nth(1)?.strip_prefix("02:").filter(|_| is_ours)?;
        u64::from_str_radix(timer, 16).ok()
    })
}

#[test]
fn tcp_probes_silent_clients_of_every_transport_after_five_minutes() {
    let (broker, _folder) = start("");
    let addresses = [broker.tcp(), broker.tls(), broker.ws(), broker.wss()];
    for (carrier, address) in Carrier::ALL.into_iter().zip(addresses) {
        let _connection = carrier.dial(address);
        let deadline = Instant::now() + PATIENCE;
        // Another timer runs until all sent bytes are acknowledged.
        let due = loop {
            match probe_due(address.port()) {
                Some(due) => break due,
                None => assert!(Instant::now() < deadline, "{carrier:?}: no probe is due"),
            }
            std::thread::yield_now();
        };
        assert!((27_000..=30_000).contains(&due), "{carrier:?}: {due}");
    }
}

#[test]
fn a_client_without_keep_alive_that_lost_its_power_is_noticed() {
    Carrier::none_is_asked_for();
    let network = Network::new(2);
    let address = network.address(0);
    let broker = Broker::builder()
        .strict()
        .arg("--dev-insecure")
        .arg("--tcp")
        .arg(format!("{address}:1883"))
        .config(
            "[log]\nconnections = true\n[limits]\ntcp_keep_alive_seconds = 1\n\
             tcp_keep_alive_interval_seconds = 1\ntcp_keep_alive_probes = 2\n",
        )
        .within(&network.namespace(0))
        .start();
    let wait_for = |event: &str| {
        let is_told = |line: &str| line.contains(event) && line.contains("powerless");
        let deadline = Instant::now() + PATIENCE;
        while !broker.log().lines().any(is_told) {
            assert!(Instant::now() < deadline, "no {event}: {}", broker.log());
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let script = format!("exec 3<>/dev/tcp/{address}/1883; cat >&3; exec sleep 120");
    let mut client = tools::command("ip")
        .args([
            "netns",
            "exec",
            &network.namespace(1),
            "bash",
            "-c",
            &script,
        ])
        .stdin(Stdio::piped())
        .spawn()
        .expect("ip runs");
    let connect = Connect::v5("powerless").keep_alive(0).encode();
    let mut input = client.stdin.take().expect("a pipe");
    input.write_all(&connect).expect("the client reads");
    drop(input);
    wait_for("CLIENT_CONNECTED");
    network.split(&[&[0], &[1]]);
    wait_for("CLIENT_CHANNEL_ERROR");
    client.kill().expect("our own child");
    client.wait().expect("our own child");
}
