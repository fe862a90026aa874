//! `bifrust init`, followed by the commands that it prints.

mod certificate;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use bifrust_e2e::Api;
use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::{Output, START_WITHIN, bifrust, run_command};
use bifrust_e2e::nodes::free_address;
use tempfile::TempDir;

/// A command line for a shell in which `bifrust` is the program under test.
fn shell(folder: &Path, line: &str) -> Command {
    let mut command = Command::new("sh");
    let line = line.trim().strip_prefix("bifrust ").expect(line);
    command
        .arg("-c")
        .arg(format!("exec \"$0\" {line}"))
        .arg(bifrust());
    command.current_dir(folder).env("HOME", folder);
    command
}

fn run(folder: &Path, line: &str) -> Output {
    run_command(&mut shell(folder, line), "")
}

#[track_caller]
fn succeed(folder: &Path, line: &str) -> Output {
    let output = run(folder, line);
    let log = fs::read_to_string(folder.join("log")).unwrap_or_default();
    assert_eq!(output.code, 0, "{line}: {output:?}\n{log}");
    output
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill(); // It may have ended by itself.
        let _ = self.0.wait();
    }
}

/// Runs the commands that `init` has printed, with `more` added to those of clients. Returns the nodes.
fn follow(folder: &Path, printed: &str, more: &str) -> Vec<Running> {
    let log = File::create(folder.join("log")).expect("a log");
    let (mut nodes, mut last) = (Vec::new(), String::new());
    for line in printed.lines().filter(|line| line.starts_with("  ")) {
        match line.split_whitespace().nth(1) {
            Some("start") => {
                let checked = succeed(folder, &line.replace("start --config", "config check"));
                assert_eq!(checked.stderr, "", "the config has no warnings");
                let log = log.try_clone().expect("the log");
                nodes.push(Running(
                    shell(folder, line).stderr(log).spawn().expect(line),
                ));
            }
            Some("pub") => _ = succeed(folder, &format!("{line} {more}")),
            Some("sub") => last = succeed(folder, &format!("{line} {more} -W 60")).stdout,
            _ => _ = succeed(folder, line),
        }
    }
    assert_eq!(last, "hello\n");
    nodes
}

/// All files below a folder, with their contents.
fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        match entry.expect("an entry").path() {
            path if path.is_dir() => all.extend(files(&path)),
            path => all.push((path.clone(), fs::read(path).expect("a file"))),
        }
    }
    all.sort();
    all
}

#[test]
fn one_node_serves_only_tls_clients_with_the_password() {
    let (place, ip) = (TempDir::new().expect("a folder"), free_address().ip());
    let init = format!("bifrust init --to \"it's new\" --host {ip} --user acme/alice");
    let printed = succeed(place.path(), &init).stdout;
    let _node = follow(place.path(), &printed, "");
    let publish = printed
        .lines()
        .find(|line| line.starts_with("  bifrust pub"));
    let publish = publish.expect("a command");
    fs::write(place.path().join("it's new/first-user.password"), "wrong").expect("our own");
    let refused = run(place.path(), publish);
    assert!(
        refused.code != 0 && refused.stderr.contains("password"),
        "{refused:?}"
    );
    let config = succeed(
        place.path(),
        "bifrust config show --config \"it's new/bifrust.toml\"",
    )
    .stdout;
    assert!(
        config.contains("tcp = \"off\"") && config.contains("ws = \"off\""),
        "{config}"
    );
}

#[test]
fn only_the_first_user_starts_with_all_topics() {
    let (home, ip) = (TempDir::new().expect("a folder"), free_address().ip());
    let place = home.path();
    let init = format!("bifrust init --to etc --host {ip} --user alice");
    let printed = succeed(place, &init).stdout;
    let _node = follow(place, &printed, "");
    let add = format!("bifrust user add --api {ip}:8091 --user pump");
    let bare = run(place, &format!("{add} --generate-secret"));
    assert!(bare.stderr.contains("has no topic rules"), "{bare:?}");
    let added = succeed(place, &format!("{add} --generate-secret --subscribe news"));
    assert!(added.stderr.contains("publish: nothing"), "{added:?}");
    fs::write(place.join("etc/first-user.password"), added.stdout).expect("our own");
    let mut lines = printed.lines();
    let publish = lines.find(|line| line.starts_with("  bifrust pub"));
    let publish = publish.expect("a command").replace("-u alice", "-u pump");
    let refused = run(place, &publish);
    assert!(
        refused.stderr.contains("refused the message"),
        "{refused:?}"
    );
    succeed(place, &format!("{add} --keep-password --publish greeting"));
    succeed(place, &publish);
}

#[test]
fn three_nodes_form_a_cluster_and_only_the_owner_can_read_their_secrets() {
    let place = TempDir::new().expect("a folder");
    let ips = [(); 3].map(|()| free_address().ip());
    let hosts = ips.map(|ip| ip.to_string()).join(",");
    let printed = succeed(
        place.path(),
        &format!("bifrust init --to etc --host {hosts}"),
    )
    .stdout;
    let written = files(place.path());
    assert_eq!(written.len(), 3 + 3 * 5);
    for (path, content) in written {
        let is_public =
            path.extension().is_some_and(|it| it == "pem") || path.ends_with("bifrust.toml");
        let mode = fs::metadata(&path).expect("a file").permissions().mode() & 0o777;
        assert!(is_public || mode == 0o600, "{path:?} has the mode {mode:o}");
        assert!(
            !printed.contains(String::from_utf8_lossy(&content).trim()),
            "{path:?} is printed"
        );
    }
    // The message goes from the first node to the third one.
    let mut nodes = follow(place.path(), &printed, "");
    // The scrape of the first user's tenant has series for each node that runs.
    let api = Api::at((ips[1], 8091).into());
    let nodes_in_scrape = || {
        let scrape = api.get("/v1/tenants/default/metrics").text();
        scrape
            .matches("bifrust_tenant_failed_logins_total{node=")
            .count()
    };
    assert_eq!((nodes.len(), nodes_in_scrape()), (3, 3));
    nodes.pop();
    // The registry may have to elect another leader first.
    let deadline = Instant::now() + START_WITHIN;
    while nodes_in_scrape() != 2 {
        assert!(Instant::now() < deadline, "no scrape without the dead node");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_given_certificate_and_password_are_used_if_they_fit() {
    let (place, ip) = (
        TempDir::new().expect("a folder"),
        free_address().ip().to_string(),
    );
    let authority = Authority::new("test");
    let subject = Subject {
        common_name: "own",
        hosts: &[&ip],
        ..Subject::default()
    };
    authority.issue(&subject).write(place.path(), "own");
    fs::write(place.path().join("own-ca.pem"), authority.pem()).expect("our own");
    fs::write(place.path().join("password"), "my own\n").expect("our own");
    let init = "bifrust init --to etc --cert own.pem --key own.key --password-file password";
    let refused = run(place.path(), init);
    assert!(
        refused.stderr.contains("not issued for localhost"),
        "{refused:?}"
    );
    assert!(!place.path().join("etc").exists());
    let printed = succeed(place.path(), &format!("{init} --host {ip}")).stdout;
    assert_eq!(files(&place.path().join("etc")).len(), 2);
    follow(place.path(), &printed, "--cafile own-ca.pem");
}

#[test]
fn a_mistake_or_an_existing_file_leaves_the_folder_as_it_is() {
    let place = TempDir::new().expect("a folder");
    for name in ["users.toml", "c"] {
        fs::write(place.path().join(name), "mine").expect("our own");
    }
    let before = files(place.path());
    for (flags, code, expected) in [
        ("", 1, "these files exist: ./users.toml"),
        // The folder of the last node cannot be made.
        ("--host a,b,c", 1, "cannot write ./c/"),
        ("--host a,b", 2, "three for a cluster"),
        ("--host a,b,A", 2, "the same host"),
        ("--host a,b,localhost", 2, "loopback"),
        ("--host ../a", 2, "expected a host name"),
        ("--user acme/", 2, "TENANT/NAME"),
    ] {
        let output = run(place.path(), &format!("bifrust init --to . {flags}"));
        assert!(
            output.code == code && output.stderr.contains(expected),
            "{flags}: {output:?}"
        );
        assert_eq!(files(place.path()), before, "{flags}");
    }
}
