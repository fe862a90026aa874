//! What a node shows to other machines and to web pages. The harness would give each node its addresses, so most of these
//! tests start the program themselves, on hosts of their own network.

use std::fs::{self, File};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Issued};
use bifrust_e2e::broker::{Output, bifrust, run_cli, run_command};
use bifrust_e2e::client::Transport;
use bifrust_e2e::network::Network;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Api, Broker, Carrier, nodes, tools};
use tempfile::TempDir;

use super::start;
use crate::registry::until;
use crate::released::unpacked;

on_one_node_and_three!(
    a_config_without_addresses_serves_no_other_machine,
    development_mode_takes_both_families,
    the_config_of_init_takes_both_families,
    commands_take_websocket_urls_with_ipv6_addresses,
    metrics_need_their_token_beyond_loopback,
    foreign_pages_get_no_websocket_without_a_password,
);

const TOKEN: &str = "the-token-of-prometheus";

/// Nodes on the first hosts of a network. The test's thread is on the last host, which has no node.
struct Site {
    children: Vec<Child>,
    nodes: usize,
    folder: TempDir,
    network: Network,
}

impl Site {
    fn new(nodes: usize) -> Self {
        let network = Network::new(nodes + 1);
        network.enter(nodes);
        Self {
            children: Vec::new(),
            nodes,
            folder: TempDir::new().expect("a folder"),
            network,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn address(&self, node: usize, port: u16) -> SocketAddr {
        SocketAddr::new(self.network.address(node), port)
    }

    /// `bifrust` with the words of `line`, on the host of a node.
    fn command(&self, node: usize, line: &str) -> Command {
        let mut command = tools::command("ip");
        command.args(["netns", "exec", &self.network.namespace(node)]);
        command.arg(bifrust()).args(line.split_whitespace());
        command.current_dir(self.folder.path());
        command
    }

    fn run(&self, node: usize, line: &str) -> Output {
        run_command(&mut self.command(node, line), "")
    }

    #[track_caller]
    fn succeed(&self, node: usize, line: &str) {
        let output = self.run(node, line);
        assert_eq!(output.code, 0, "{line}: {output:?}\n{}", self.log(node));
    }

    /// Writes `NODE.toml` with these sections, and with `[cluster]` if there are several nodes.
    fn configure(&self, sections: &str) {
        for node in 0..self.nodes {
            let (bind, seed) = (self.address(node, 8092), self.address(0, 8092));
            let cluster = (self.nodes > 1)
                .then(|| nodes::config(bind, &[seed], Some(self.nodes), nodes::KEY));
            let text = format!(
                "data = 'data{node}'\n{sections}\n{}",
                cluster.unwrap_or_default()
            );
            fs::write(self.path(&format!("{node}.toml")), text).expect("our own");
        }
    }

    /// Starts all nodes anew with the configs of [`Self::configure`].
    fn start(&mut self, flags: &str) {
        self.start_each(|node| format!("--config {node}.toml {flags}"));
    }

    /// Starts all nodes anew, and waits until each one serves clients or has ended.
    fn start_each(&mut self, flags: impl Fn(usize) -> String) {
        self.kill();
        let ready = Vec::from_iter((0..self.nodes).map(|node| self.path(&format!("ready{node}"))));
        for (node, ready) in ready.iter().enumerate() {
            let _ = fs::remove_file(ready); // There is none at the first start.
            let log = File::create(self.path(&format!("log{node}"))).expect("our own");
            let mut command = self.command(
                node,
                &format!("start --ready-file ready{node} {}", flags(node)),
            );
            self.children
                .push(command.stderr(log).spawn().expect("it starts"));
        }
        for (child, ready) in self.children.iter_mut().zip(&ready) {
            until("the start is over", || {
                ready.exists() || child.try_wait().expect("our own child").is_some()
            });
        }
    }

    /// `None` while the node runs.
    fn exit_code(&mut self, node: usize) -> Option<i32> {
        self.children[node]
            .try_wait()
            .expect("our own child")?
            .code()
    }

    fn log(&self, node: usize) -> String {
        fs::read_to_string(self.path(&format!("log{node}"))).unwrap_or_default()
    }

    /// Whether a client on the node's own host can connect to this port of 127.0.0.1, and to that of ::1.
    fn families_at(&self, node: usize, port: u16) -> [bool; 2] {
        self.network.enter(node);
        let both: [SocketAddr; 2] = [
            (Ipv4Addr::LOCALHOST, port).into(),
            (Ipv6Addr::LOCALHOST, port).into(),
        ];
        let families = both.map(accepts);
        self.network.enter(self.nodes);
        families
    }

    fn kill(&mut self) {
        for mut child in self.children.drain(..) {
            let _ = child.kill(); // It may have ended.
            let _ = child.wait();
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill();
        for node in (0..self.nodes).filter(|_| std::thread::panicking()) {
            eprintln!("--- the log of node {node}\n{}", self.log(node));
        }
    }
}

fn accepts(address: SocketAddr) -> bool {
    TcpStream::connect_timeout(&address, Duration::from_secs(30)).is_ok()
}

fn a_config_without_addresses_serves_no_other_machine(nodes: usize) {
    let mut site = Site::new(nodes);
    site.configure("");
    site.start("");
    for node in 0..nodes {
        for port in [1883, 8083] {
            assert!(
                !accepts(site.address(node, port)),
                "another machine reaches the port {port}"
            );
        }
    }
    if nodes == 1 {
        for port in [1883, 8083, 8091] {
            assert_eq!(
                site.families_at(0, port),
                [true; 2],
                "{port}\n{}",
                site.log(0)
            );
        }
        // The folder that it has just made is no old one.
        site.succeed(0, "config check 0.toml");
        return;
    }
    for node in 0..nodes {
        assert_eq!(site.exit_code(node), Some(2));
        let checked = site.run(node, &format!("config check {node}.toml"));
        assert_eq!(checked.code, 2);
        for told in [site.log(node), checked.stderr] {
            assert!(
                told.contains("listen.tcp: has no address") && told.contains("listen.ws: "),
                "{told}"
            );
        }
    }
}

#[test]
fn a_folder_of_an_earlier_release_needs_addresses_and_they_stay_as_narrow_as_they_were() {
    let mut site = Site::new(1);
    let old = unpacked("released-0.5.0.tar.xz", 1);
    fs::rename(old.path().join("single"), site.path("data0")).expect("our own");
    site.configure("[listen]\ntcp = '0.0.0.0:1883'");
    let checked = site.run(0, "config check 0.toml");
    assert!(
        checked.code == 2 && checked.stderr.contains("listen.ws: has no address"),
        "{checked:?}"
    );
    let doctor = site.run(0, "doctor --config 0.toml");
    assert!(
        doctor.code != 0 && doctor.stdout.contains("listen.ws: has no address"),
        "{doctor:?}"
    );
    site.start("");
    assert_eq!(site.exit_code(0), Some(2));

    site.start("--ws 127.0.0.1:8083");
    assert!(accepts(site.address(0, 1883)), "{}", site.log(0));
    for port in [1883, 8083] {
        assert_eq!(site.families_at(0, port), [true, false], "{port}");
    }
}

#[test]
fn a_first_start_that_fails_leaves_no_old_folder() {
    let mut site = Site::new(1);
    site.configure("");
    site.network.enter(0);
    let taken = TcpListener::bind("[::1]:1883").expect("a free port");
    site.start("");
    assert_eq!(site.exit_code(0), Some(4), "{}", site.log(0));
    assert!(site.log(0).contains("[::1]:1883"));
    drop(taken);
    site.start("");
    assert_eq!(site.exit_code(0), None, "{}", site.log(0));
}

#[test]
fn a_machine_without_ipv6_starts_with_ipv4() {
    let mut site = Site::new(1);
    let mut ip = tools::command("ip");
    ip.args([
        "-n",
        &site.network.namespace(0),
        "address",
        "delete",
        "::1/128",
        "dev",
        "lo",
    ]);
    assert_eq!(run_command(&mut ip, "").code, 0);
    site.configure("[listen]\nws = '[::]:8083'\n[api]\naddress = '[::]:8091'");
    site.start("");
    for port in [1883, 8083] {
        assert!(site.families_at(0, port)[0], "{port}\n{}", site.log(0));
    }
    site.succeed(0, "health --config 0.toml");
}

fn development_mode_takes_both_families(nodes: usize) {
    let mut site = Site::new(nodes);
    site.configure("");
    // The nodes of a cluster reach each other at addresses that --dev refuses.
    site.start(if nodes == 1 {
        "--dev"
    } else {
        "--dev-insecure"
    });
    for node in 0..nodes {
        for port in [1883, 8083, 8091] {
            assert_eq!(site.families_at(node, port), [true; 2], "{port}");
            assert!(!accepts(site.address(node, port)));
        }
    }
    site.succeed(0, "pub -h ::1 -t t -m six -q 1 -r");
    assert_eq!(site.run(nodes - 1, "sub -t t -C 1 -W 60").stdout, "six\n");
    site.succeed(0, "user list --api [::1]:8091");
}

fn the_config_of_init_takes_both_families(nodes: usize) {
    let mut site = Site::new(nodes);
    let hosts = Vec::from_iter((0..nodes).map(|node| site.network.address(node).to_string()));
    let flags = match nodes {
        1 => String::new(),
        _ => format!("--host {} --alias ::1", hosts.join(",")),
    };
    site.succeed(0, &format!("init --to etc {flags}"));
    site.start_each(|node| match nodes {
        1 => "--config etc/bifrust.toml".to_owned(),
        _ => format!("--config etc/{}/bifrust.toml", hosts[node]),
    });
    for node in 0..nodes {
        for port in [8883, 8084] {
            assert_eq!(
                site.families_at(node, port),
                [true; 2],
                "{port}\n{}",
                site.log(node)
            );
            assert_eq!(accepts(site.address(node, port)), nodes > 1);
        }
    }
    let login = "--cafile etc/ca.pem -u client --password-file etc/first-user.password -t t";
    site.succeed(0, &format!("pub -L mqtts://[::1] {login} -m six -q 1 -r"));
    let received = site.run(
        nodes - 1,
        &format!("sub -L wss://[::1]:8084 {login} -C 1 -W 60"),
    );
    assert_eq!(received.stdout, "six\n", "{received:?}");
}

fn commands_take_websocket_urls_with_ipv6_addresses(nodes: usize) {
    let (broker, _) = start(Broker::builder().arg("--ws").arg("[::1]:0"), nodes);
    let run = |node: usize, line: &str| {
        let url = format!(
            "ws://{}",
            broker.node(node).addresses().ws.expect("a listener")
        );
        let output = run_cli(&Vec::from_iter(line.split(' ').chain(["-L", &url])), "");
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.stdout
    };
    run(0, "pub -t t -m six -q 1 -r");
    assert_eq!(run(nodes - 1, "sub -t t -C 1 -W 60"), "six\n");
    run(0, "bench p2p --clients 1 --messages 10");
}

fn metrics_need_their_token_beyond_loopback(nodes: usize) {
    const OPEN: &str =
        "[listen]\ntcp = 'off'\nws = '0.0.0.0:8083'\n[api]\naddress = '0.0.0.0:8091'\n";
    let mut site = Site::new(nodes);
    let apis = Vec::from_iter((0..nodes).map(|node| Api::at(site.address(node, 8091)).over_tcp()));
    site.configure(OPEN);
    site.start("");
    for api in &apis {
        assert_eq!(
            api.get("/metrics").status,
            401,
            "another machine reads the metrics"
        );
        assert!(
            api.get("/metrics")
                .problem(401)
                .contains("api.metrics_token_file")
        );
        assert_eq!(api.get("/healthz").status, 200);
    }
    let doctor = site.run(0, "doctor --config 0.toml").stdout;
    assert!(doctor.contains("/metrics answers 401"), "{doctor}");
    let key = site.run(0, "key create admin --role admin").stdout;

    fs::write(site.path("token"), format!("{TOKEN}\n")).expect("our own");
    site.configure(&format!("{OPEN}metrics_token_file = 'token'"));
    site.start("");
    for api in &apis {
        let (prometheus, admin) = (api.with_key(TOKEN), api.with_key(key.trim()));
        assert!(
            prometheus
                .get("/metrics")
                .text()
                .contains("\nbifrust_ready ")
        );
        until("the node knows the key", || {
            admin.get("/v1/tenants").status == 200
        });
        prometheus.get("/v1/tenants").problem(401);
        admin.get("/metrics").problem(401);
        api.get("/metrics").problem(401);
    }
    if nodes == 1 {
        site.configure(&format!("{OPEN}public_metrics = true"));
        site.start("");
        assert_eq!(apis[0].get("/metrics").status, 200);
    }
}

/// The status of the answer to a request for a WebSocket from a page with this origin.
fn upgrade(broker: &Broker, node: usize, origin: Option<&str>) -> String {
    let address = broker.node(node).addresses().ws.expect("a listener");
    upgrade_over(
        &mut TcpStream::connect(address).expect("it listens"),
        origin,
    )
}

fn upgrade_over(stream: &mut dyn Transport, origin: Option<&str>) -> String {
    let origin = origin
        .map(|it| format!("Origin: {it}\r\n"))
        .unwrap_or_default();
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n{origin}\r\n"
    );
    stream.send(request.as_bytes()).expect("it is sent");
    let (mut head, deadline) = ([0; 512], Instant::now() + Duration::from_secs(60));
    stream.receive(&mut head, deadline).expect("an answer");
    String::from_utf8_lossy(&head[9..12]).into_owned()
}

#[test]
fn a_foreign_page_cannot_use_the_certificate_of_the_browser() {
    Carrier::none_is_asked_for();
    let (folder, authority) = (
        TempDir::new().expect("a folder"),
        Authority::new("browsers"),
    );
    let (cert, key) = Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "server");
    let ca = folder.path().join("ca.pem");
    fs::write(&ca, authority.pem()).expect("our own");
    let config = format!(
        "[listen]\nwss = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\nclient_ca = {ca:?}\nclient_auth = 'optional'\n\
         auth = ['certificate', 'password']\n"
    );
    let (broker, _) = start(Broker::builder().strict().config(config), 1);
    let status = |identity: Option<&Issued>, origin| {
        let options = Options {
            identity,
            ..Options::default()
        };
        let stream = TcpStream::connect(broker.wss()).expect("it listens");
        upgrade_over(
            &mut Secure::try_open(stream, &options).expect("a handshake"),
            Some(origin),
        )
    };
    let browser = authority.of_localhost();
    assert_eq!(status(Some(&browser), "https://foreign.example"), "403");
    assert_eq!(status(Some(&browser), "https://localhost:8091"), "101");
    assert_eq!(status(None, "https://foreign.example"), "101");
}

fn foreign_pages_get_no_websocket_without_a_password(nodes: usize) {
    const FOREIGN: Option<&str> = Some("https://foreign.example");
    let (broker, _) = start(Broker::builder(), nodes);
    for node in 0..nodes {
        assert_eq!(
            upgrade(&broker, node, FOREIGN),
            "403",
            "a foreign page gets a WebSocket"
        );
        assert_eq!(upgrade(&broker, node, Some("http://localhost:5173")), "101");
        assert_eq!(upgrade(&broker, node, None), "101");
    }
    if nodes > 1 {
        return;
    }
    for (keys, expected) in [
        ("auth = ['password']", "101"),
        ("auth = ['password', 'anonymous']", "403"),
        (
            "auth = ['anonymous']\nallowed_origins = ['https://foreign.example']",
            "101",
        ),
    ] {
        let (broker, _) = start(
            Broker::builder()
                .strict()
                .config(format!("[listen]\n{keys}\n")),
            1,
        );
        assert_eq!(upgrade(&broker, 0, FOREIGN), expected, "{keys}");
    }
}
