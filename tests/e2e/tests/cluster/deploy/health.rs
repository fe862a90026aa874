//! `bifrust health`.

use std::fs;
use std::process::Command;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{Output, bifrust, run_cli, run_command};
use bifrust_e2e::{Broker, nodes};
use tempfile::TempDir;

use crate::deploy::until;

fn answer(output: &Output) -> (i32, &str) {
    (output.code, output.stdout.trim())
}

#[test]
fn a_node_that_waits_for_its_cluster_lives_and_is_not_ready() {
    let api = nodes::free_address();
    let config = nodes::config(nodes::free_address(), &[], Some(3), nodes::KEY);
    let mut broker = Broker::builder().api(api).config(config).begin();
    let api = api.to_string();
    let health = |more: &[&str]| run_cli(&[&["health", "--api", &api], more].concat(), "");
    until("the node answers", || health(&["--live"]).code == 0);
    assert_eq!(answer(&health(&[])), (1, "starting"));

    broker.pause(0, |_| {
        let silent = health(&["--live", "--timeout", "200ms"]);
        assert_eq!(silent.code, 1, "{silent:?}");
    });
    broker.kill();
    let gone = health(&["--live"]);
    assert_eq!(gone.code, 1);
    assert!(gone.stderr.contains("no node answers"), "{gone:?}");
}

#[test]
fn the_config_names_the_port_and_tls_needs_no_flags() {
    let place = TempDir::new().expect("a folder");
    let issued = Authority::of_servers().of_localhost();
    let (cert, key) = issued.write(place.path(), "api");
    let api = nodes::free_address();
    let config = format!("[api]\naddress = \"{api}\"\ncert = {cert:?}\nkey = {key:?}\n");
    let broker = Broker::builder().nodes(1).api(api).config(config).start();
    let health = |variable: &str, value: &str| {
        let mut command = Command::new(bifrust());
        command.env("BIFRUST_CONFIG", broker.home().join("bifrust.toml"));
        run_command(command.arg("health").env(variable, value), "")
    };
    // A key is for the commands of operators, and must not turn the check to the TCP port.
    assert_eq!(answer(&health("BIFRUST_API_KEY", "k")), (0, "ready"));

    // The node runs on whatever happens to the rest of its config.
    let edited = place.path().join("edited.toml");
    let text = format!("tpyo = 1\n[api]\naddress = \"{api}\"\n[cluster]\nkey_file = \"gone\"\n");
    fs::write(&edited, text).expect("our own");
    let output = health("BIFRUST_CONFIG", &edited.display().to_string());
    assert_eq!(answer(&output), (0, "ready"), "{output:?}");

    // Docker reserves exit code 2.
    let broken = place.path().join("broken.toml");
    fs::write(&broken, "[api").expect("our own");
    let output = health("BIFRUST_CONFIG", &broken.display().to_string());
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stderr.contains("not usable"), "{output:?}");
    let output = health("BIFRUST__API__ADDRESS", "off");
    assert!(
        output.code == 1 && output.stderr.contains("\"off\""),
        "{output:?}"
    );
}
