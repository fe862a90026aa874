//! The configs of release 0.5.0 start nodes that serve their first user: those that its `init` writes, and those of its
//! package, image, compose files and chart. A fixture `*.env` has the variables of one container.
//!
//! The tests change only addresses and paths. They start the program without flags, which would hide keys of the config.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{START_WITHIN, bifrust, run_cli};
use bifrust_e2e::nodes::{KEY, free_address};
use serde_json::Value;
use tempfile::TempDir;

use super::FIXTURES;

const USER: &str = "first";
const PASSWORD: &str = "the first password";

/// The fixtures of a node: its config file, and its variables if it has any.
type Files<'a> = (&'a str, Option<&'a str>);

fn fixture(name: &str) -> String {
    fs::read_to_string(format!("{FIXTURES}/configs-0.5.0/{name}")).expect(name)
}

/// Gives the node with this index free addresses and paths in `home`. `cluster` has the cluster addresses of all nodes.
fn localize(mut text: String, index: usize, cluster: &[SocketAddr], home: &Path) -> String {
    let mut replace = |old: &str, new: &dyn ToString| text = text.replace(old, &new.to_string());
    for own in ["0.0.0.0:8092", "$(POD_NAME):8092", "mqtt1:8092"] {
        replace(own, &cluster[index]);
    }
    replace("mqtt-bifrust-nodes:8092", &cluster[0]);
    for (number, address) in (1..).zip(cluster) {
        for host in ["127.0.0.", "node", "store"] {
            replace(&format!("{host}{number}:8092"), address);
        }
    }
    for port in [1883, 8083, 8084, 8091, 8883] {
        replace(&format!("0.0.0.0:{port}"), &"127.0.0.1:0");
        replace(&format!("127.0.0.{}:{port}", index + 1), &"127.0.0.1:0");
    }
    for (path, name) in [
        ("/var/lib/bifrust", "volume"),
        ("/run/bifrust/cluster/key", "cluster.key"),
        ("/run/bifrust/first-user/password", "password"),
    ] {
        replace(path, &home.join(name).display());
    }
    text
}

struct Node {
    child: Child,
    home: TempDir,
}

impl Node {
    fn begin((config, variables): Files<'_>, index: usize, cluster: &[SocketAddr]) -> Self {
        let home = TempDir::with_prefix("bifrust-released-").expect("a folder");
        let path = |name: &str| home.path().join(name);
        let localized = |name| localize(fixture(name), index, cluster, home.path());
        let authority = Authority::of_servers();
        authority.of_localhost().write(home.path(), "server");
        for (name, content) in [
            ("bifrust.toml", localized(config)),
            ("users.toml", fixture("init-users.toml")),
            ("ca.pem", authority.pem()),
            ("cluster.key", KEY.to_owned()),
            ("password", PASSWORD.to_owned()),
        ] {
            fs::write(path(name), content).expect("the folder is ours");
        }
        let variables = variables.map(localized).unwrap_or_default();
        let child = Command::new(bifrust())
            .args(["start", "--config"])
            .arg(path("bifrust.toml"))
            .arg("--ready-file")
            .arg(path("ready"))
            .envs(variables.lines().filter_map(|line| line.split_once('=')))
            .stderr(File::create(path("log")).expect("the folder is ours"))
            .spawn();
        let child = child.expect("the program starts");
        Self { child, home }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join(name)).unwrap_or_default()
    }

    /// Returns the content of the ready file.
    fn wait_ready(&mut self) -> Value {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            if let Ok(ready) = serde_json::from_str(&self.read("ready")) {
                return ready;
            }
            let is_running = self.child.try_wait().expect("our own child").is_none();
            let may_wait = is_running && Instant::now() < deadline;
            assert!(may_wait, "{}", self.read("log"));
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs `pub` or `sub` as the first user, over TLS if the node has it. Returns the output.
    fn run_client(&mut self, args: &[&str]) -> String {
        let ready = self.wait_ready();
        let address = ready["tls"].as_str().or_else(|| ready["tcp"].as_str());
        let (_, port) = (address.and_then(|it| it.rsplit_once(':'))).expect("a listener");
        let [ca, password] =
            ["ca.pem", "password"].map(|name| self.home.path().join(name).display().to_string());
        let mut args = args.to_vec();
        args.extend(["-h", "localhost", "-p", port, "-t", "greeting", "-q", "1"]);
        args.extend(["-u", USER, "--password-file", &password]);
        if ready["tls"].is_string() {
            args.extend(["--cafile", &ca]);
        }
        let output = run_cli(&args, "");
        assert_eq!(output.code, 0, "{output:?}\n{}", self.read("log"));
        output.stdout
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill(); // Fails if the node has ended.
        let _ = self.child.wait();
    }
}

fn start(files: &[Files<'_>]) -> Vec<Node> {
    let cluster = Vec::from_iter(files.iter().map(|_| free_address()));
    let begin = |(index, files): (usize, &Files<'_>)| Node::begin(*files, index, &cluster);
    let mut nodes = Vec::from_iter(files.iter().enumerate().map(begin));
    for node in &mut nodes {
        node.wait_ready();
    }
    nodes
}

/// Checks that a retained message from the node with the index `from` reaches a client of the last node.
fn assert_serves(files: &[Files<'_>], from: usize) {
    let mut nodes = start(files);
    nodes[from].run_client(&["pub", "-m", "hello", "-r"]);
    let received = nodes[files.len() - 1].run_client(&["sub", "-C", "1", "-W", "30"]);
    assert_eq!(received, "hello\n");
}

#[test]
fn the_configs_of_init_start_a_node_and_a_cluster() {
    assert_serves(&[("init-single.toml", None)], 0);
    let cluster = ["init-node1.toml", "init-node2.toml", "init-node3.toml"];
    assert_serves(&cluster.map(|config| (config, None)), 0);
}

#[test]
fn the_config_of_the_package_starts_a_node() {
    let mut nodes = start(&[("debian.toml", None)]);
    assert!(nodes[0].wait_ready()["tcp"].is_string());
}

#[test]
fn the_compose_files_start_a_node_a_cluster_and_sub_clusters() {
    let container = |variables| ("image.toml", Some(variables));
    assert_serves(&[container("compose-single.env")], 0);
    let cluster = [
        "compose-node1.env",
        "compose-node2.env",
        "compose-node3.env",
    ];
    assert_serves(&cluster.map(container), 0);
    let sub_clusters = [
        "compose-store1.env",
        "compose-store2.env",
        "compose-store3.env",
        "compose-mqtt1.env",
    ];
    assert_serves(&sub_clusters.map(container), 3);
}

#[test]
fn the_pods_of_the_chart_start_a_cluster() {
    assert_serves(&[("chart.toml", Some("chart.env")); 3], 0);
}
