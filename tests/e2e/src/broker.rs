//! A broker process for a single test.

use std::fs;
use std::io::{Read, Write};
use std::iter;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_fault::LossyDisk;
use tempfile::TempDir;

use crate::client::Client;
use crate::network::Network;
use crate::wire::Connect;

mod binary;
mod cli;
mod process;
mod small_disk;
mod spread;
mod start_limit;

use small_disk::SmallDisk;
use spread::SkewedClock;

pub use binary::{bifrust, previous_release};
pub use cli::{Output, run_cli, run_command};
pub use process::wait;

/// Maximum time for a start, and for a stop.
pub const START_WITHIN: Duration = Duration::from_secs(60);

/// The variable that shortens the long waits of a node. A run may set it for all tests.
const WAITS_PERCENT: &str = "BIFRUST_TEST_WAITS_PERCENT";

/// Time between two checks of a file or a process.
const LOOK: Duration = Duration::from_millis(5);

/// Time between two requests for metrics.
const SCRAPE: Duration = Duration::from_millis(50);

/// The options with which a broker is started.
#[derive(Clone, Debug, Default)]
pub struct Builder {
    args: Vec<String>,
    api: Option<SocketAddr>,
    env: Vec<(String, String)>,
    config: Option<String>,
    settings: Vec<(String, String)>,
    is_strict: bool,
    /// The program that it starts, if the test has chosen one.
    executable: Option<PathBuf>,
    data: Option<PathBuf>,
    disk: Option<Arc<LossyDisk>>,
    small_disk_bytes: Option<u64>,
    namespace: Option<String>,
    /// Namespaces and addresses of the hosts on which its nodes run.
    hosts: Vec<(String, IpAddr)>,
    nodes: Option<usize>,
    /// Longest delay of what nodes send to each other.
    delay_max: Option<Duration>,
    /// The `[cluster]` section of a node on which connections are spread.
    cluster: Option<String>,
    /// Whether it only stores data.
    is_store: bool,
    /// Its wall clock.
    clock: Option<Arc<SkewedClock>>,
}

impl Builder {
    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Opens the HTTP port here, so that it is known before the broker serves clients.
    #[must_use]
    pub fn api(mut self, address: SocketAddr) -> Self {
        self.api = Some(address);
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Keeps the times after which nodes give up on each other and finish deletions. Without this they are halved.
    /// A test needs the real times if it checks them, or if a node has to keep its clients through a pause of seconds.
    #[must_use]
    pub fn real_waits(self) -> Self {
        self.env(WAITS_PERCENT, "100")
    }

    /// Uses this configuration file.
    #[must_use]
    pub fn config(mut self, toml: impl Into<String>) -> Self {
        self.config = Some(toml.into());
        self
    }

    /// Sets this value for every tenant; appended to the configuration.
    #[must_use]
    pub fn setting(mut self, name: &str, value: impl ToString) -> Self {
        self.settings.push((name.to_owned(), value.to_string()));
        self
    }

    fn config_text(&self) -> Option<String> {
        if self.config.is_none() && self.settings.is_empty() && self.cluster.is_none() {
            return None;
        }
        let mut text = self.config.clone().unwrap_or_default();
        if let Some(cluster) = &self.cluster {
            text.push_str(&format!("\n{cluster}"));
        }
        if !self.settings.is_empty() {
            text.push_str("\n[settings]\n");
            for (name, value) in &self.settings {
                text.push_str(&format!("{name} = {value}\n"));
            }
        }
        Some(text)
    }

    /// Starts this program, until [`Broker::set_executable`] chooses another one.
    #[must_use]
    pub fn executable(mut self, program: &Path) -> Self {
        self.executable = Some(program.to_owned());
        self
    }

    /// Starts the broker without `--dev`.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Uses this data folder instead of a new one.
    #[must_use]
    pub fn data(mut self, folder: impl Into<PathBuf>) -> Self {
        self.data = Some(folder.into());
        self
    }

    /// Keeps the data on a disk that loses unsynced data.
    #[must_use]
    pub fn disk(mut self, disk: Arc<LossyDisk>) -> Self {
        self.data = Some(disk.data().to_owned());
        self.disk = Some(disk);
        self
    }

    /// Gives each node a disk of this size, which takes as much memory as it holds. This needs root.
    #[must_use]
    pub fn small_disk(mut self, bytes: u64) -> Self {
        self.small_disk_bytes = Some(bytes);
        self
    }

    /// Runs the broker on the host of a [`crate::network::Network`] with this namespace.
    #[must_use]
    pub fn within(mut self, namespace: &str) -> Self {
        self.namespace = Some(namespace.to_owned());
        self
    }

    /// The command that runs the program on the broker's host.
    fn program(&self) -> Command {
        self.command_of(bifrust())
    }

    fn command_of(&self, program: &Path) -> Command {
        let Some(namespace) = &self.namespace else {
            return Command::new(program);
        };
        let mut command = Command::new("ip");
        command.args(["netns", "exec", namespace]).arg(program);
        command
    }

    /// Starts the broker without waiting until it serves.
    pub fn begin(self) -> Broker {
        let mut broker = self.prepare();
        broker.begin_restart();
        broker
    }

    /// Starts the broker and waits until it serves.
    pub fn start(self) -> Broker {
        let mut broker = self.prepare();
        broker.restart();
        broker
    }

    /// Starts this number of nodes, which share their data, and opens each connection of a test on another one. Without
    /// this, `BIFRUST_E2E_NODES` decides, and is 1 by default.
    #[must_use]
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Runs each of its nodes on another host of this network.
    #[must_use]
    pub fn on(mut self, network: &Network) -> Self {
        let hosts = 0..network.hosts();
        self.hosts = hosts
            .map(|host| (network.namespace(host), network.address(host)))
            .collect();
        self
    }

    /// Delays what its nodes send to each other, each time by up to this.
    #[must_use]
    pub fn delays(mut self, delay_max: Duration) -> Self {
        self.delay_max = Some(delay_max);
        self
    }

    /// Starts the broker and waits until it ends by itself.
    pub fn run_to_end(self) -> (ExitStatus, String) {
        let mut broker = self.nodes(1).prepare();
        broker.spawn();
        let status = broker.wait_end(START_WITHIN);
        (status, broker.log())
    }

    /// Creates the folders of the broker; [`Broker::restart`] starts it.
    pub fn prepare(self) -> Broker {
        let mut nodes = spread::nodes_of(self).into_iter().map(Self::prepare_one);
        let mut first = nodes.next().expect("at least one node");
        first.others = nodes.collect();
        first
    }

    fn prepare_one(self) -> Broker {
        let home = TempDir::with_prefix("bifrust-e2e-").expect("a folder for the broker");
        let small_disk = self.small_disk_bytes.map(SmallDisk::new);
        let parent = small_disk
            .as_ref()
            .map_or_else(|| home.path(), SmallDisk::path);
        let data = self.data.clone().unwrap_or_else(|| parent.join("data"));
        if let Some(config) = self.config_text() {
            fs::write(home.path().join("bifrust.toml"), config).expect("the config is written");
        }
        Broker {
            builder: self,
            home,
            _small_disk: small_disk,
            data,
            child: None,
            is_avoided: false,
            starts: 0,
            addresses: None,
            others: Vec::new(),
            turn: AtomicUsize::new(0),
        }
    }
}

/// The addresses on which a broker serves.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// MQTT over the transport under test, by default TCP.
    pub tcp: SocketAddr,
    /// MQTT over TLS.
    pub tls: Option<SocketAddr>,
    /// MQTT over WebSocket.
    pub ws: Option<SocketAddr>,
    /// MQTT over WebSocket over TLS.
    pub wss: Option<SocketAddr>,
    /// Health and metrics.
    pub api: Option<SocketAddr>,
}

/// A broker process; dropping it ends the process.
#[derive(Debug)]
pub struct Broker {
    builder: Builder,
    home: TempDir,
    _small_disk: Option<SmallDisk>,
    data: PathBuf,
    child: Option<Child>,
    /// Whether no connection is opened to it.
    is_avoided: bool,
    /// Number of starts.
    starts: u32,
    addresses: Option<Addresses>,
    /// The other nodes of its cluster, if connections are spread.
    others: Vec<Self>,
    turn: AtomicUsize,
}

impl Broker {
    /// Starts a new broker in `--dev` mode.
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// The options of a new broker.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The addresses on which the broker serves.
    pub fn addresses(&self) -> Addresses {
        self.addresses.expect("the broker has started")
    }

    /// One of its nodes. The first one is the broker itself, so some of its methods concern all nodes.
    pub fn node(&self, node: usize) -> &Self {
        node.checked_sub(1)
            .map_or(self, |other| &self.others[other])
    }

    pub(crate) fn others(&self) -> &[Self] {
        &self.others
    }

    /// Address of the MQTT listener of one of its nodes.
    pub fn tcp_of(&self, node: usize) -> SocketAddr {
        self.node(node).addresses().tcp
    }

    /// Address of the HTTP port of one of its nodes.
    pub fn api_of(&self, node: usize) -> SocketAddr {
        self.node(node).api()
    }

    /// The nodes that run, in turn, so that each connection of a test is on another one.
    fn next_node(&self) -> &Self {
        let nodes = iter::once(self).chain(&self.others);
        let running: Vec<_> = nodes
            .filter(|node| node.child.is_some() && !node.is_avoided && !node.builder.is_store)
            .collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        running.get(turn % running.len().max(1)).unwrap_or(&self)
    }

    /// The TLS address.
    pub fn tls(&self) -> SocketAddr {
        self.next_node()
            .addresses()
            .tls
            .expect("the broker has a TLS listener")
    }

    /// The address of WebSocket over TLS.
    pub fn wss(&self) -> SocketAddr {
        let wss = self.next_node().addresses().wss;
        wss.expect("the broker has a listener for WebSocket over TLS")
    }

    /// The MQTT address, over the transport under test.
    pub fn tcp(&self) -> SocketAddr {
        self.next_node().addresses().tcp
    }

    /// The WebSocket address.
    pub fn ws(&self) -> SocketAddr {
        self.next_node()
            .addresses()
            .ws
            .expect("the broker has a WebSocket listener")
    }

    /// The API address.
    pub fn api(&self) -> SocketAddr {
        let bound = self.addresses.and_then(|addresses| addresses.api);
        bound
            .or(self.builder.api)
            .expect("the broker has an API listener")
    }

    /// Runs `bifrust` with these arguments on the broker's host.
    pub fn run_cli(&self, args: &[&str]) -> Output {
        run_command(self.builder.program().args(args), "")
    }

    /// Whether the first node runs in a network namespace of its own.
    pub(crate) fn has_namespace(&self) -> bool {
        self.builder.namespace.is_some()
    }

    /// The body of an answer of the HTTP port.
    pub fn ask_api(&self, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(self.api()).expect("the API accepts");
        stream
            .set_read_timeout(Some(crate::client::PATIENCE))
            .expect("open");
        let request =
            format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("open");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("text");
        let (_, body) = answer.split_once("\r\n\r\n").expect("a head");
        body.to_owned()
    }

    /// The value of a metric, by its full name with labels, summed over all nodes; 0 if it does not
    /// exist.
    pub fn metric(&self, name: &str) -> f64 {
        let others = self.others.iter().map(|other| other.metric(name));
        self.own_metric(name) + others.sum::<f64>()
    }

    fn own_metric(&self, name: &str) -> f64 {
        let answer = self.ask_api("GET", "/metrics");
        let mut lines = answer.lines().filter_map(|line| line.rsplit_once(' '));
        let found = lines.find(|(found, _)| *found == name);
        found.map_or(0.0, |(_, value)| value.parse().expect("a number"))
    }

    /// Waits until a metric has this value on each node that serves clients.
    pub fn wait_metric_of_each(&self, name: &str, value: f64) {
        let others = self.others.iter().filter(|one| !one.builder.is_store);
        self.wait_metric(name, value * (1 + others.count()) as f64);
    }

    /// Waits until a metric has this value.
    pub fn wait_metric(&self, name: &str, value: f64) {
        let deadline = Instant::now() + START_WITHIN;
        loop {
            let found = self.metric(name);
            if found == value {
                return;
            }
            assert!(Instant::now() < deadline, "{name} is {found}, not {value}");
            thread::sleep(SCRAPE);
        }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the broker runs").id()
    }

    /// The processor time that all threads of the broker have used since its start.
    pub fn processor_time(&self) -> Duration {
        start_limit::processor_time(self.pid())
    }

    /// The data folder.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The free bytes on the disk of the data folder.
    pub fn free_disk_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.data).expect("the data folder exists");
        disk.f_bavail * disk.f_frsize
    }

    /// A temporary folder that is removed with the broker.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Everything that the broker has written to stderr and stdout.
    pub fn log(&self) -> String {
        let mut log = fs::read_to_string(self.home.path().join("log")).unwrap_or_default();
        log.extend(self.others.iter().map(Self::log));
        log
    }

    /// Connects a client that must be accepted.
    pub fn connect(&self, connect: &Connect) -> Client {
        Client::connect(self.tcp(), connect)
    }

    /// Connects a client that must be refused, and returns the code of CONNACK.
    pub fn refuse(&self, connect: &Connect) -> u8 {
        Client::refused(self.tcp(), connect)
    }
}
