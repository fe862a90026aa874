//! The real programs around the connector.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::{localhost, tools};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::until;

/// A program with a folder of its own. Dropping it kills the program; a failed test prints its log.
pub(crate) struct Process {
    name: &'static str,
    command: Command,
    child: Child,
    folder: TempDir,
}

impl Process {
    pub(crate) fn start(name: &'static str, command: impl FnOnce(&Path) -> Command) -> Self {
        let folder = TempDir::with_prefix("bifrust-connect-").expect("a folder");
        let mut command = command(folder.path());
        let log = File::options()
            .create(true)
            .append(true)
            .open(folder.path().join("log"))
            .expect("a log");
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Self {
            name,
            command,
            child,
            folder,
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder().join("log")).unwrap_or_default())
            .into_owned()
    }

    fn is_running(&mut self) -> bool {
        self.child.try_wait().is_ok_and(|status| status.is_none())
    }

    /// Like `kill -9`, also for its children.
    pub(crate) fn kill(&mut self) {
        if !self.is_running() {
            return;
        }
        let pid = self.child.id();
        let _ = kill_process(Pid::from_child(&self.child), Signal::STOP); // Each of them may just have ended.
        let children =
            fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        for child in children
            .split_whitespace()
            .filter_map(|it| Pid::from_raw(it.parse().ok()?))
        {
            let _ = kill_process(child, Signal::KILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("it runs");
        until("the program has ended", || !self.is_running());
        self.child.wait().expect("our own child")
    }

    /// Starts it again unless it runs.
    pub(crate) fn revive(&mut self) {
        if !self.is_running() {
            self.child = self.command.spawn().expect("it has started before");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.name == "PostgreSQL" && self.is_running() {
            // Only an orderly end frees its shared memory.
            let _ = kill_process(Pid::from_child(&self.child), Signal::QUIT);
            let _ = self.child.wait();
        }
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- the log of {}\n{}\n---",
                self.name,
                lines[lines.len().saturating_sub(40)..].join("\n")
            );
        }
    }
}

pub(crate) fn server_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/servers")
        .join(name)
}

pub(crate) fn script(name: &str) -> Command {
    Command::new(server_file(name))
}

/// Writes `ca.pem`, `server.pem` and `server.key` for `localhost`, and `server.both` with key and certificate.
pub(crate) fn write_certificates(folder: &Path) {
    let authority = Authority::new("servers");
    let issued = authority.of_localhost();
    let (_, key) = issued.write(folder, "server");
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).expect("our own file");
    fs::write(folder.join("ca.pem"), authority.pem()).expect("written");
    fs::write(folder.join("server.both"), issued.key + &issued.cert).expect("written");
}

pub(crate) struct Mosquitto {
    pub(crate) address: SocketAddr,
    _process: Process,
}

impl Mosquitto {
    pub(crate) fn start() -> Self {
        Self::with("")
    }

    /// `options` are further lines of its config.
    pub(crate) fn with(options: &str) -> Self {
        let address = localhost::reserve();
        let process = Process::start("Mosquitto", |folder| {
            let config = folder.join("mosquitto.conf");
            fs::write(
                &config,
                format!(
                    "user root\nlistener {} 127.0.0.1\nallow_anonymous true\n{options}\n",
                    address.port()
                ),
            )
            .expect("written");
            let mut command = tools::command("mosquitto");
            command.arg("-c").arg(config);
            command
        });
        until("Mosquitto listens", || TcpStream::connect(address).is_ok());
        Self {
            address,
            _process: process,
        }
    }
}

pub(crate) struct Postgres {
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
}

impl Postgres {
    pub(crate) fn start() -> Self {
        let mut versions = fs::read_dir("/usr/lib/postgresql")
            .into_iter()
            .flatten()
            .flatten();
        tools::require(
            "the PostgreSQL server",
            versions.any(|version| version.path().join("bin/initdb").exists()),
        );
        let address = localhost::reserve();
        let process = Process::start("PostgreSQL", |folder| {
            write_certificates(folder);
            let mut command = script("postgres.sh");
            command.arg(folder).arg(address.port().to_string());
            // The connector has to turn the last one on again.
            command.args([
                "--ssl=on",
                "--ssl_cert_file=../server.pem",
                "--ssl_key_file=../server.key",
                "--synchronous_commit=off",
            ]);
            command
        });
        let mut postgres = Self { address, process };
        postgres.revive();
        postgres
    }

    /// Starts a streaming standby, which is synchronous if `synchronous_standby_names` is `*`.
    pub(crate) fn standby(&self) -> Self {
        let address = localhost::reserve();
        let process = Process::start("PostgreSQL", |folder| {
            let mut command = script("postgres.sh");
            command.arg(folder).arg(address.port().to_string());
            command.env("PRIMARY_PORT", self.address.port().to_string());
            command
        });
        let mut standby = Self { address, process };
        standby.revive();
        standby
    }

    /// Waits until it serves. After a kill, a start fails while old processes are still there.
    pub(crate) fn revive(&mut self) {
        until("PostgreSQL serves", || {
            self.process.revive();
            self.psql("SELECT 1").code == 0
        });
    }

    fn psql(&self, statement: &str) -> Output {
        let mut psql = tools::command("psql");
        psql.args([
            "-XAtq",
            "-U",
            "postgres",
            "-p",
            &self.address.port().to_string(),
            "-c",
            statement,
        ]);
        run_command(
            psql.arg("-h")
                .arg(self.process.folder())
                .env("PGCLIENTENCODING", "UTF8"),
            "",
        )
    }

    #[track_caller]
    pub(crate) fn execute(&self, statement: &str) -> String {
        let output = self.psql(statement);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    }

    /// The rows of the table `messages`, oldest first, with their payloads in base64.
    pub(crate) fn rows(&self) -> Vec<Value> {
        let lines = self.execute("SELECT to_jsonb(m) || jsonb_build_object('payload', encode(payload, 'base64')) FROM messages m ORDER BY seq");
        lines
            .lines()
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect()
    }
}

pub(crate) fn decoded(base64: &str) -> Vec<u8> {
    STANDARD.decode(base64.replace('\n', "")).expect("base64")
}
