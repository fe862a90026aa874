//! The process of a broker: starts, signals and ends it.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::start_limit::StartLimit;
use super::{Addresses, Broker, LOOK, START_WITHIN, WAITS_PERCENT, binary};
use crate::authority::Authority;
use crate::carrier::Carrier;
use crate::client::{Client, Received};
use crate::peer;
use crate::wire::{Connect, Packet, Version};

/// Time within which a node notices that it stood still.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);

impl Broker {
    /// Kills one of its nodes like kill -9, and starts it again.
    pub fn kill_and_restart(&mut self, node: usize, between: impl FnOnce(&Self)) {
        self.kill_nodes(&[node]);
        between(self);
        let started = self.restart_nodes(&[node]);
        started.unwrap_or_else(|why| panic!("{why}\n{}", self.log()));
    }

    /// Kills some of its nodes like kill -9.
    pub fn kill_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.process(*node).kill_one();
        }
    }

    /// Stops some of its nodes in order. If `drains`, each one moves its clients to the others first, unless it runs the
    /// program before an upgrade, and that does not know how.
    pub fn stop_nodes(&mut self, nodes: &[usize], drains: bool) {
        for node in nodes {
            let process = self.process(*node);
            let api = process.api().to_string();
            if drains {
                let drained = process.run_cli(&["cluster", "drain", "--api", &api]);
                let is_first = binary::first().is_some() && process.starts == 1;
                let is_unknown =
                    is_first && drained.stderr.contains("does not have this operation");
                assert!(
                    drained.code == 0 || is_unknown,
                    "{drained:?}\n{}",
                    process.log()
                );
            }
            process.signal_one(Signal::TERM);
            let mut child = process.child.take().expect("the broker runs");
            assert!(
                wait(&mut child, START_WITHIN).is_some(),
                "{}",
                process.log()
            );
        }
    }

    /// Stops some of its nodes with SIGSTOP.
    pub fn pause_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            let process = self.process(*node);
            process.signal_one(Signal::STOP);
        }
        self.avoid_nodes(nodes);
    }

    /// Opens no more connections to some of its nodes.
    pub fn avoid_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.process(*node).is_avoided = true;
        }
    }

    /// Lets nodes go on that stand still, and waits until they serve clients. A node accepts some before it notices that
    /// it stood still, and closes them.
    pub fn continue_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            let process = self.process(*node);
            process.signal_one(Signal::CONT);
            process.is_avoided = false;
        }
        let deadline = Instant::now() + START_WITHIN;
        let serves = |node: usize| {
            let mut client = Client::dial(self.tcp_of(node), Version::V5);
            let _ = client.try_send(&Connect::v5("probe").encode()); // If it is closed, nothing arrives.
            let answer = client.poll(deadline);
            matches!(answer, Received::Packet(Packet::Connack { code: 0, .. }))
                && matches!(
                    client.poll(Instant::now() + NOTICED_WITHIN),
                    Received::TimedOut
                )
        };
        for node in nodes {
            while !serves(*node) {
                assert!(Instant::now() < deadline, "{}", self.log());
                thread::sleep(LOOK);
            }
        }
    }

    /// Starts nodes again that were killed, and waits until they serve; returns an error if one does not start.
    pub fn restart_nodes(&mut self, nodes: &[usize]) -> Result<(), String> {
        for node in nodes {
            self.process(*node).begin_start();
        }
        let mut nodes = nodes.iter();
        nodes.try_for_each(|node| self.process(*node).wait_started())
    }

    /// Ends one of its nodes with SIGTERM, calls `meanwhile` until it has ended and 20 times more, and starts it again.
    pub fn stop_and_restart(&mut self, node: usize, mut meanwhile: impl FnMut()) {
        let process = self.process(node);
        process.signal_one(Signal::TERM);
        while process.is_running() {
            meanwhile();
        }
        (0..20).for_each(|_| meanwhile());
        process.child = None;
        process.begin_start();
        let started = process.wait_started();
        started.unwrap_or_else(|why| panic!("{why}\n{}", self.log()));
    }

    /// Stops one of its nodes with SIGSTOP while `meanwhile` runs.
    pub fn pause(&self, node: usize, meanwhile: impl FnOnce(&Self)) {
        let process = self.node(node);
        process.signal_one(Signal::STOP);
        meanwhile(self);
        process.signal_one(Signal::CONT);
    }

    /// Stops one of its nodes with SIGSTOP while `meanwhile` runs, then waits until it has restarted by itself.
    pub fn pause_until_restart(&mut self, node: usize, meanwhile: impl FnOnce()) {
        fs::remove_file(self.process(node).ready_file()).expect("the node was ready");
        self.pause(node, |_| meanwhile());
        self.process(node).wait_ready();
    }

    /// Sets an environment variable of one of its nodes, from that node's next start on.
    pub fn set_env(&mut self, node: usize, name: &str, value: &str) {
        let env = &mut self.process(node).builder.env;
        env.push((name.to_owned(), value.to_owned()));
    }

    /// Chooses the program of the next starts.
    pub fn set_executable(&mut self, program: &std::path::Path) {
        self.builder.executable = Some(program.to_owned());
    }

    /// Like [`Self::node`], for the methods that start and end a process.
    pub fn process(&mut self, node: usize) -> &mut Self {
        match node.checked_sub(1) {
            Some(other) => &mut self.others[other],
            None => self,
        }
    }

    /// Starts the process, for the first time or again with the same folder, and waits until it
    /// serves.
    pub fn restart(&mut self) {
        if let Err(why) = self.try_restart() {
            panic!("{why}\n{}", self.log());
        }
    }

    /// Like [`restart`](Self::restart), but returns the error if the broker does not start.
    pub fn try_restart(&mut self) -> Result<(), String> {
        self.begin_restart();
        self.wait_started()?;
        self.others.iter_mut().try_for_each(Self::wait_started)
    }

    /// Starts the process without waiting until it serves: nodes of a cluster may need each other for that.
    pub fn begin_restart(&mut self) {
        self.begin_start();
        self.others.iter_mut().for_each(Self::begin_start);
    }

    /// Waits until a broker serves that was started without waiting.
    pub fn wait_ready(&mut self) {
        if let Err(why) = self.wait_started() {
            panic!("{why}\n{}", self.log());
        }
    }

    fn begin_start(&mut self) {
        assert!(self.child.is_none(), "the broker still runs");
        let _ = fs::remove_file(self.ready_file()); // the file of an earlier start, if there is one
        self.spawn();
    }

    fn wait_started(&mut self) -> Result<(), String> {
        let mut limit = StartLimit::new(self.pid(), START_WITHIN);
        loop {
            if let Some(addresses) = peer::ready(self.home.path()).or_else(|| self.read_ready()) {
                self.addresses = Some(addresses);
                return Ok(());
            }
            let child = self.child.as_mut().expect("it was just spawned");
            if let Some(status) = child.try_wait().expect("the broker is our child") {
                self.child = None;
                return Err(format!("the broker ended at start with {status}"));
            }
            limit
                .check()
                .map_err(|why| format!("the broker was {why}"))?;
            thread::sleep(LOOK);
        }
    }

    pub(super) fn spawn(&mut self) {
        let mut command = peer::command(self.home.path()).unwrap_or_else(|| self.command());
        let mut log = fs::OpenOptions::new();
        let log = log
            .create(true)
            .append(true)
            .open(self.home.path().join("log"));
        let log = log.expect("the broker's log is opened");
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        if let Some(disk) = &self.builder.disk {
            disk.attach(&mut command);
        }
        if std::env::var_os(WAITS_PERCENT).is_none() {
            command.env(WAITS_PERCENT, "50");
        }
        command.envs(self.builder.env.iter().map(|(name, value)| (name, value)));
        self.child = Some(command.spawn().expect("the broker is started"));
        self.starts += 1;
    }

    fn command(&self) -> Command {
        let first = binary::first().filter(|_| self.starts == 0);
        let mut command = match self.builder.executable.clone().or(first) {
            Some(program) => self.builder.command_of(&program),
            None => self.builder.program(),
        };
        command.arg("start");
        if !self.builder.is_strict {
            command.arg("--dev");
        }
        let config = self.home.path().join("bifrust.toml");
        if config.exists() {
            command.arg("--config").arg(config);
        }
        if let Some(address) = self.builder.api {
            command.args(["--api", &address.to_string()]);
        }
        let carrier = Carrier::under_test();
        let secure = carrier.has_tls().then(|| carrier.flag());
        for listener in ["--tcp", "--ws", "--api"]
            .into_iter()
            .chain(secure.as_deref())
        {
            let is_set = listener == "--api" && self.builder.api.is_some();
            if !is_set && !self.builder.args.iter().any(|arg| arg == listener) {
                command.args([listener, "127.0.0.1:0"]);
            }
        }
        if carrier.has_tls() {
            let issued = Authority::of_servers().of_localhost();
            let (cert, key) = issued.write(self.home.path(), "under-test");
            command.arg("--cert").arg(cert).arg("--key").arg(key);
        }
        command
            .arg("--data")
            .arg(&self.data)
            .arg("--ready-file")
            .arg(self.ready_file());
        command.args(&self.builder.args);
        command
    }

    fn ready_file(&self) -> PathBuf {
        self.home.path().join("ready.json")
    }

    fn read_ready(&self) -> Option<Addresses> {
        let text = fs::read_to_string(self.ready_file()).ok()?;
        let ready: serde_json::Value = serde_json::from_str(&text).ok()?;
        let address = |name: &str| ready[name].as_str().and_then(|text| text.parse().ok());
        Some(Addresses {
            // A node that only stores data has no listener, and no test connects to it.
            tcp: (address(Carrier::under_test().name()).or_else(|| address("tcp")))
                .or_else(|| address("api").filter(|_| self.builder.is_store))?,
            tls: address("tls"),
            ws: address("ws"),
            wss: address("wss"),
            api: address("api"),
        })
    }

    /// Kills the process like kill -9.
    pub fn kill(&mut self) {
        self.kill_one();
        self.others.iter_mut().for_each(Self::kill);
    }

    fn kill_one(&mut self) {
        let mut child = self.child.take().expect("the broker runs");
        child.kill().expect("the broker is our child");
        child.wait().expect("the broker is our child");
    }

    /// Sends SIGTERM and waits for the end.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal_term();
        self.wait_end(START_WITHIN)
    }

    /// Sends SIGTERM without waiting.
    pub fn signal_term(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGHUP, so that the broker reads its settings again.
    pub fn reload(&self) {
        self.signal(Signal::HUP);
    }

    fn signal(&self, signal: Signal) {
        self.others.iter().for_each(|other| other.signal(signal));
        self.signal_one(signal);
    }

    fn signal_one(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        let pid = pid.expect("a process id is a positive number");
        kill_process(pid, signal).expect("our own child");
    }

    /// Waits until the process has ended by itself.
    pub fn wait_end(&mut self, within: Duration) -> ExitStatus {
        let mut child = self.child.take().expect("the broker runs");
        match wait(&mut child, within) {
            Some(status) => {
                for other in &mut self.others {
                    other.wait_end(within);
                }
                status
            }
            None => {
                let _ = child.kill(); // the test fails just below
                let _ = child.wait();
                panic!("the broker did not end within {within:?}:\n{}", self.log());
            }
        }
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        self.child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some(child) = self.child.as_mut() {
            let _ = child.kill(); // it may have ended already
            let _ = child.wait();
        }
        if thread::panicking() {
            let log = self.log();
            let start = log.len().saturating_sub(6000);
            let tail = String::from_utf8_lossy(&log.as_bytes()[start..]).into_owned();
            eprintln!("--- the broker's log\n{tail}--- end of the broker's log");
        }
    }
}

/// Waits until a child process has ended; `None` if it has not in time.
pub fn wait(child: &mut Child, within: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(status) = child.try_wait().expect("our own child") {
            return Some(status);
        }
        if Instant::now() >= deadline {
            return None;
        }
        thread::sleep(LOOK);
    }
}
