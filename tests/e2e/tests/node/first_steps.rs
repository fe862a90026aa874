//! A node at boot, and after its operator has left development mode.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::fs;

use bifrust_e2e::broker::{bifrust, run_cli, run_command};
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::nodes::{KEY, free_address};
use bifrust_e2e::{Broker, Connect, tools};
use tempfile::TempDir;

#[test]
fn a_node_waits_for_a_name_server_that_is_late() {
    let isolated = || {
        let mut unshare = tools::command("unshare");
        unshare.args(["--map-root-user", "--mount", "--net"]);
        unshare
    };
    let mut probe = isolated();
    probe
        .arg(tools::program("ip"))
        .args(["link", "set", "lo", "up"]);
    let output = run_command(&mut probe, "");
    assert_eq!(
        output.code, 0,
        "this test needs root, or the right to create user namespaces: {output:?}"
    );
    let folder = TempDir::new().unwrap();
    let config = format!(
        "[cluster]\nkey = {KEY:?}\nbind = \"127.0.0.1:8092\"\nadvertise = \"late.test:8092\"\nexpect = 1"
    );
    for (name, text) in [
        ("hosts", ""),
        ("resolv.conf", "nameserver 127.0.0.1"),
        ("b.toml", &config),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let script = "ip link set lo up && mount --bind hosts /etc/hosts && mount --bind resolv.conf /etc/resolv.conf && \
                  exec \"$0\" start --dev --config b.toml --data data 2>&1";
    let node = Counterpart::start(
        isolated()
            .args(["sh", "-c", script])
            .arg(bifrust())
            .current_dir(&folder),
    );
    node.line_with("waits for a name server");
    fs::write(folder.path().join("hosts"), "127.0.0.1 late.test\n").unwrap();
    node.line_with("127.0.0.1:1883");
}

#[test]
fn the_first_start_without_dev_says_where_the_data_is() {
    let folder = TempDir::new().unwrap();
    let builder = || Broker::builder().nodes(1).data(folder.path().join("data"));
    assert!(!builder().strict().start().log().contains("from --dev"));
    drop(builder().start().connect(&Connect::v5("c")));
    let broker = builder().strict().start();
    assert!(
        broker.log().contains("from --dev are in the tenant dev"),
        "{}",
        broker.log()
    );
}

#[test]
fn status_can_wait_for_a_node_that_has_not_started() {
    let address = free_address();
    let status = |wait: &str| {
        run_cli(
            &["status", "--api", &address.to_string(), "--wait", wait],
            "",
        )
    };
    assert_eq!(status("300ms").code, 1);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| status("50s"));
        std::thread::sleep(std::time::Duration::from_millis(500));
        let _broker = Broker::builder().nodes(1).api(address).start();
        let output = waiting.join().unwrap();
        assert!(
            output.code == 0 && output.stdout.contains("ready"),
            "{output:?}"
        );
    });
}
