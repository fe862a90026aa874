//! Runs the program under test as a container engine would: with the image's command, config and user, in a root folder
//! that it cannot write to, on a host of a test network, with a hosts file in place of DNS.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bifrust_e2e::broker::{Output, bifrust, run_command, wait};
use bifrust_e2e::network::Network;
use bifrust_e2e::tools;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::deploy::{in_repository, output_of, until};

/// The rest of the image's Dockerfile line that starts with this instruction.
fn of_image(instruction: &str) -> String {
    let file = fs::read_to_string(in_repository("deploy/image/Dockerfile")).expect("the file");
    let found = file.lines().find_map(|line| line.strip_prefix(instruction));
    found.expect(instruction).trim().to_owned()
}

/// The id of the image's user and group.
pub(crate) fn user() -> u32 {
    let ids = of_image("USER");
    let (user, group) = ids.split_once(':').expect("USER:GROUP");
    assert_eq!(user, group);
    user.parse().expect("a number")
}

pub(crate) struct Container {
    root: TempDir,
    namespace: String,
    pub(crate) address: IpAddr,
    pub(crate) environment: BTreeMap<String, String>,
    child: Option<Child>,
}

impl Container {
    /// A container that does not run yet.
    pub(crate) fn new(network: &Network, host: usize) -> Self {
        let container = Self {
            root: TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder"),
            namespace: network.namespace(host),
            address: network.address(host),
            environment: BTreeMap::new(),
            child: None,
        };
        let root = container.root.path();
        fs::set_permissions(root, Permissions::from_mode(0o755)).expect("our own");
        container.copy(bifrust(), "/usr/bin/bifrust");
        // Unlike the released program, the one under test may be linked dynamically.
        let libraries = run_command(tools::command("ldd").arg(bifrust()), "").stdout;
        for library in libraries
            .split_whitespace()
            .filter(|it| it.starts_with('/'))
        {
            container.copy(Path::new(library), library);
        }
        // The loader needs its cache to find a library outside of its default folders, such as the libgcc of a newer GCC.
        container.copy(Path::new("/etc/ld.so.cache"), "/etc/ld.so.cache");
        let config = fs::read(in_repository("deploy/image/bifrust.toml")).expect("the config");
        container.write("/etc/bifrust/bifrust.toml", &config);
        container.write("/etc/nsswitch.conf", b"hosts: files\n");
        container.write("/etc/host.conf", b"multi on\n"); // all addresses of a name, as from DNS
        fs::create_dir(root.join("proc")).expect("our own");
        let (device, mode) = (FileType::CharacterDevice, Mode::from_raw_mode(0o444));
        let random = mknodat(
            CWD,
            container.path("/dev/urandom"),
            device,
            mode,
            makedev(1, 9),
        );
        random.expect("root may do this");
        container
    }

    /// The path outside of a path inside, with its folder created.
    pub(crate) fn path(&self, inside: &str) -> PathBuf {
        let path = self.root.path().join(inside.trim_start_matches('/'));
        fs::create_dir_all(path.parent().expect("a folder")).expect("our own");
        path
    }

    fn copy(&self, from: &Path, to: &str) {
        let (from, to) = (from.canonicalize().expect("a file"), self.path(to));
        let copied = fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop));
        copied.expect("our own");
    }

    /// Replaces a file at once.
    pub(crate) fn write(&self, inside: &str, content: &[u8]) {
        let (new, path) = (self.path("new"), self.path(inside));
        (fs::write(&new, content).and_then(|()| fs::rename(new, path))).expect("our own");
    }

    /// Makes a folder writable for an owner and for the image's group.
    pub(crate) fn mount_volume(&self, inside: &str, owner: u32, mode: u32) {
        let path = self.path(inside);
        fs::create_dir_all(&path).expect("our own");
        chown(&path, Some(owner), Some(user())).expect("root may do this");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("our own");
    }

    pub(crate) fn set_hosts(&self, hosts: &[(IpAddr, String)]) {
        let lines = hosts
            .iter()
            .map(|(address, name)| format!("{address} {name}\n"));
        self.write("/etc/hosts", lines.collect::<String>().as_bytes());
    }

    /// Gives a stopped container another address.
    pub(crate) fn move_to(&mut self, network: &Network, host: usize) {
        (self.namespace, self.address) = (network.namespace(host), network.address(host));
    }

    /// Gives the running container another address in its network.
    pub(crate) fn change_address(&mut self, new: IpAddr) {
        let ip = |words: &[&str]| {
            output_of(
                tools::command("ip")
                    .args(["-n", &self.namespace])
                    .args(words),
                "",
            )
        };
        let shown = ip(&["-brief", "address", "show", "to", &self.address.to_string()]);
        let words = Vec::from_iter(shown.split_whitespace());
        let (device, old) = (words[0].split('@').next().expect("a name"), words[2]);
        ip(&["address", "delete", old, "dev", device]);
        ip(&[
            "address",
            "add",
            &old.replace(&self.address.to_string(), &new.to_string()),
            "dev",
            device,
        ]);
        self.address = new;
    }

    /// A command that runs inside.
    pub(crate) fn command(&self, words: &[impl AsRef<str>]) -> Command {
        let mut command = tools::command("ip");
        // An engine takes the home folder from the image's file passwd.
        command
            .env_clear()
            .env("HOME", "/var/lib/bifrust")
            .envs(of_image("ENV").split_once('='));
        command.envs(&self.environment);
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        // Many machines have a low hard limit of open files.
        command.args([
            "netns",
            "exec",
            &self.namespace,
            "prlimit",
            "--nofile=1024:20000",
        ]);
        command.args(["unshare", "--mount-proc"]);
        command.arg("--root").arg(self.root.path());
        command.args(["--setuid", "--setgid"].map(|flag| format!("{flag}={}", user())));
        command.args(words.iter().map(AsRef::as_ref));
        command
    }

    /// Runs `bifrust` inside, with the words of `arguments`.
    pub(crate) fn run(&self, arguments: &str) -> Output {
        run_command(self.command(&["bifrust"]).args(arguments.split(' ')), "")
    }

    /// Like [`Self::run`], for a command that must succeed.
    #[track_caller]
    pub(crate) fn output(&self, arguments: &str) -> String {
        output_of(self.command(&["bifrust"]).args(arguments.split(' ')), "")
    }

    /// Starts the image's command.
    pub(crate) fn start(&mut self) {
        let words = |instruction| serde_json::from_str(&of_image(instruction)).expect("a list");
        let words: [Vec<String>; 2] = ["ENTRYPOINT", "CMD"].map(words);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"));
        let mut command = self.command(&words.concat());
        command.stdin(Stdio::null()).stderr(log.expect("our own"));
        self.child = Some(command.spawn().expect("it starts"));
    }

    /// Waits until a check succeeds. The program must not end meanwhile.
    pub(crate) fn wait_until(&mut self, what: &str, check: impl Fn(&Self) -> bool) {
        until(what, || {
            let child = self.child.as_mut().expect("it was started");
            assert_eq!(
                child.try_wait().expect("our own child"),
                None,
                "it has ended"
            );
            check(self)
        });
    }

    /// Sends SIGTERM. The program must end in order, before an engine would kill it.
    pub(crate) fn stop(&mut self, grace: Duration) {
        let child = self.child.as_mut().expect("it was started");
        kill_process(Pid::from_child(child), Signal::TERM).expect("our own child");
        assert_eq!(wait(child, grace).and_then(|end| end.code()), Some(0));
        self.child = None;
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill(); // it may have ended
            let _ = child.wait();
        }
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- the log of {}\n{}", self.address, self.log());
        }
    }
}
