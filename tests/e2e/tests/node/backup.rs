//! A backup of a busy node, and another node that starts from it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Builder, Output, START_WITHIN, bifrust, run_cli, run_command};
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version, Will, tools};
use bifrust_fault::{Failure, LossyDisk};
use tempfile::TempDir;

const PUBLISHERS: usize = 3;

fn backup(broker: &Broker, to: &Path, more: &[&str]) -> Output {
    let api = broker.api().to_string();
    let mut command = Command::new(bifrust());
    command.args(["backup", "--api", &api]).args(more);
    run_command(command.arg("--to").arg(to), "")
}

fn restore_command(from: &Path, data: &Path) -> Command {
    let mut command = Command::new(bifrust());
    command.arg("restore").arg("--from").arg(from);
    command.arg("--data").arg(data);
    command
}

fn restore(from: &Path, data: &Path) -> Output {
    run_command(&mut restore_command(from, data), "")
}

fn done(output: &Output) {
    assert_eq!(output.code, 0, "{output:?}");
}

fn refused(output: &Output, words: &str) {
    assert!(output.code > 0, "{output:?}");
    assert!(output.stderr.contains(words), "{words:?}: {output:?}");
    assert!(!output.stderr.contains("panicked"), "{output:?}");
}

/// Publishes a message; it is stored or delivered when this returns.
fn store(client: &mut Client, publish: &Publish) {
    let code = client.publish(publish);
    assert!(code < 0x80, "{code:#04x}");
}

/// Progress of a publisher: the last number sent, and the last one acknowledged.
#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    acknowledged: AtomicU64,
}

impl Progress {
    fn acknowledged(all: &[Self]) -> Vec<u64> {
        let numbers = all.iter().map(|one| &one.acknowledged);
        numbers
            .map(|number| number.load(Ordering::SeqCst))
            .collect()
    }

    fn sent(all: &[Self]) -> Vec<u64> {
        let numbers = all.iter().map(|one| &one.sent);
        numbers
            .map(|number| number.load(Ordering::SeqCst))
            .collect()
    }
}

/// Publishes 1, 2, 3 ... to `load/NAME`, and each number as the retained `state/NAME` afterwards.
fn publish(broker: &Broker, name: usize, progress: &Progress, stop: &AtomicBool) {
    let mut client = broker.connect(&Connect::v5(format!("publisher-{name}")));
    for number in 1_u64.. {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        progress.sent.store(number, Ordering::SeqCst);
        let load = Publish::new(format!("load/{name}"), number.to_string()).qos(1);
        let state = Publish::new(format!("state/{name}"), number.to_string());
        store(&mut client, &load);
        store(&mut client, &state.qos(1).retain());
        progress.acknowledged.store(number, Ordering::SeqCst);
    }
}

/// Waits until every publisher has received this many more acknowledgements.
fn let_work(all: &[Progress], more: u64) {
    let deadline = Instant::now() + START_WITHIN;
    let before = Progress::acknowledged(all);
    let is_done = || {
        let now = Progress::acknowledged(all);
        now.iter()
            .zip(&before)
            .all(|(now, before)| *now >= before + more)
    };
    while !is_done() {
        assert!(Instant::now() < deadline, "publishers do not get on");
        thread::sleep(Duration::from_millis(2));
    }
}

/// All messages in a session's queue: for each publisher, the numbers in the order of arrival.
fn drain(broker: &Broker, client_id: &str) -> BTreeMap<String, Vec<u64>> {
    let mut client = broker.connect(&Connect::persistent(Version::V5, client_id));
    assert!(client.is_present, "{client_id} has no session");
    // Behind everything that waits, and proof that its subscription still has its route.
    let mut marker = broker.connect(&Connect::v5("marker"));
    store(&mut marker, &Publish::new("load/end", "0").qos(1));
    let mut found: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    loop {
        let message = client.receive();
        if message.topic == "load/end" {
            client.disconnect();
            return found;
        }
        let number = message.text().parse().expect("a number");
        found.entry(message.topic).or_default().push(number);
    }
}

/// The retained numbers of all publishers.
fn states(broker: &Broker) -> Vec<u64> {
    let mut client = broker.connect(&Connect::v5("reader"));
    client.subscribe("state/#", 1);
    let mut found: Vec<(String, u64)> = (0..PUBLISHERS)
        .map(|_| client.receive())
        .map(|message| {
            (
                message.topic.clone(),
                message.text().parse().expect("a number"),
            )
        })
        .collect();
    found.sort();
    found.into_iter().map(|(_, number)| number).collect()
}

#[test]
fn a_backup_under_load_shows_one_moment_and_another_node_goes_on_from_it() {
    back_up_under_load(1);
}

/// Clients are on all nodes, the backup is of the first one.
#[test]
fn a_backup_of_a_cluster_has_everything_that_was_acknowledged() {
    back_up_under_load(3);
}

#[test]
fn a_backup_has_the_ranges_that_only_other_nodes_store() {
    back_up_under_load(5);
}

fn back_up_under_load(nodes: usize) {
    let broker = Broker::builder()
        .setting("SessionInboxSize", 1_000_000)
        .nodes(nodes)
        .start();
    for name in ["first", "second"] {
        let mut client = broker.connect(&Connect::persistent(Version::V5, name));
        client.subscribe("load/#", 1);
        client.disconnect();
    }
    // Enough rows that copying takes a while, between the states and the queues.
    let mut filler = broker.connect(&Connect::v5("filler"));
    for number in 0..8 {
        let large = Publish::new(format!("view/{number}"), vec![number; 512 * 1024]);
        store(&mut filler, &large.qos(1).retain());
    }
    // Connections during the backup, of which the restored node must know nothing.
    let will = Will::new("will", "the connection was lost").qos(1);
    let mut online = broker.connect(&Connect::persistent(Version::V5, "online").will(will));
    online.subscribe("load/#", 1);
    online.subscribe("will", 1);
    let mut transient = broker.connect(&Connect::v5("transient"));
    transient.subscribe("load/#", 0);
    transient.subscribe("$share/group/other", 1);
    let mut member = broker.connect(&Connect::persistent(Version::V5, "member"));
    member.subscribe("$share/group/other", 1);

    let home = TempDir::new().expect("a folder");
    let file = home.path().join("backup");
    let progress: Vec<Progress> = (0..PUBLISHERS).map(|_| Progress::default()).collect();
    let stop = AtomicBool::new(false);
    let (before, after) = thread::scope(|scope| {
        for (name, progress) in progress.iter().enumerate() {
            let (broker, stop) = (&broker, &stop);
            scope.spawn(move || publish(broker, name, progress, stop));
        }
        let_work(&progress, 20);
        let before = Progress::acknowledged(&progress);
        let output = backup(&broker, &file, &["--rate", "4"]);
        let during = Progress::acknowledged(&progress);
        stop.store(true, Ordering::SeqCst);
        done(&output);
        assert!(
            output.stderr.contains("the config and certificates"),
            "{output:?}"
        );
        assert!(during > before, "the node went on serving");
        (before, Progress::sent(&progress))
    });
    drop(broker);

    let data = home.path().join("new/data");
    done(&restore(&file, &data));
    let broker = Broker::builder()
        .setting("SessionInboxSize", 1_000_000)
        .data(&data)
        .start();
    // Five routes of persistent sessions, and one of the group's queue; a route of an old connection would stay for ever.
    broker.wait_metric("bifrust_dist_routes", 6.0);
    let queues = ["first", "second"].map(|name| drain(&broker, name));
    let states = states(&broker);
    // Two sessions of a cluster can be in different ranges, so only one may have a message that was not acknowledged yet.
    for (queue, publisher) in queues
        .iter()
        .flat_map(|it| (0..PUBLISHERS).map(move |number| (it, number)))
    {
        let numbers = &queue[&format!("load/{publisher}")];
        let last = numbers.len() as u64;
        assert!(
            numbers.iter().copied().eq(1..=last),
            "in order, without a hole"
        );
        assert!((before[publisher]..=after[publisher]).contains(&last));
        let state = states[publisher];
        if nodes == 1 {
            // Queues and retained messages belong to different ranges and must show the same moment.
            assert!(last == state || last == state + 1, "{last} and {state}");
        } else {
            assert!((before[publisher]..=after[publisher]).contains(&state));
        }
    }
    if nodes == 1 {
        assert_eq!(queues[0], queues[1]);
    }

    let mut online = broker.connect(&Connect::persistent(Version::V5, "online"));
    assert!(online.is_present, "it counts as just disconnected");
    let told = std::iter::from_fn(|| Some(online.receive())).find(|got| got.topic == "will");
    assert_eq!(told.expect("a will").text(), "the connection was lost");
    // The transient member of the group is gone, so the other one receives everything.
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    let texts: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for text in &texts {
        store(&mut publisher, &Publish::new("other", text).qos(1));
    }
    let mut member = broker.connect(&Connect::persistent(Version::V5, "member"));
    assert_eq!(member.receive_texts(texts.len()), texts);
}

/// A node with a session, a message for it and larger retained ones, and its backup.
fn backed_up(home: &TempDir) -> (Broker, PathBuf) {
    let broker = Broker::start();
    let mut client = broker.connect(&Connect::persistent(Version::V5, "kept"));
    client.subscribe("kept", 1);
    client.disconnect();
    let mut writer = broker.connect(&Connect::v5("writer"));
    writer.publish(&Publish::new("kept", "x").qos(1));
    for topic in ["large/1", "large/2"] {
        let large = Publish::new(topic, vec![7; 1_000_000]);
        store(&mut writer, &large.qos(1).retain());
    }
    let file = home.path().join("backup");
    done(&backup(&broker, &file, &[]));
    (broker, file)
}

fn usable(data: &Path) {
    let broker = Broker::builder().data(data).start();
    let mut client = broker.connect(&Connect::persistent(Version::V5, "kept"));
    assert!(client.is_present);
    assert_eq!(client.receive().text(), "x");
}

#[test]
fn damaged_and_foreign_files_are_refused_and_leave_nothing() {
    let home = TempDir::new().expect("a folder");
    let (_broker, file) = backed_up(&home);
    let whole = fs::read(&file).expect("a backup");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let mut newer = whole.clone();
    newer[15] += 1;
    let data = home.path().join("data");
    let wrong = home.path().join("wrong");
    for (bytes, words) in [
        (&flipped[..], "is damaged: its checksum differs"),
        (&whole[..whole.len() - 1], "the backup is cut off after"),
        (&whole[..whole.len() / 2], "the backup is cut off after"),
        (&newer, "newer program"),
        (b"#!/bin/sh\nexit 0\n", "not a backup made by BifRust"),
        (b"", "not a backup made by BifRust"),
    ] {
        fs::write(&wrong, bytes).expect("written");
        refused(&restore(&wrong, &data), words);
    }
    refused(&restore(&home.path().join("none"), &data), "No such file");
    done(&restore(&file, &data)); // the folder is still empty
    usable(&data);
}

#[test]
fn a_folder_that_is_in_use_or_has_data_is_left_alone() {
    let home = TempDir::new().expect("a folder");
    let (mut broker, file) = backed_up(&home);
    let output = restore(&file, broker.data());
    assert_eq!(output.code, 3, "{output:?}");
    refused(&output, &broker.pid().to_string());
    assert!(broker.terminate().success());
    refused(&restore(&file, broker.data()), "is not empty");
    usable(broker.data());
}

#[test]
fn a_restore_that_was_killed_counts_for_nothing() {
    let home = TempDir::new().expect("a folder");
    let (_broker, file) = backed_up(&home);
    let whole = fs::read(&file).expect("a backup");
    let data = home.path().join("data");
    let mut command = restore_command(Path::new("-"), &data);
    let mut child = Running::start(command.stdin(Stdio::piped()));
    let mut stdin = child.0.stdin.take().expect("stdin is piped");
    // The pipe is much smaller than the backup: when this returns, most of it was read, and the end
    // is still missing.
    stdin
        .write_all(&whole[..whole.len() - 1])
        .expect("it reads");
    drop(child);
    let (status, log) = Builder::default().data(&data).run_to_end();
    assert!(!status.success(), "it started:\n{log}");
    assert!(log.contains("a restore into it has not ended"), "{log}");
    done(&restore(&file, &data));
    usable(&data);
}

#[test]
fn a_disk_that_is_full_is_told_of() {
    let home = TempDir::new().expect("a folder");
    let (broker, file) = backed_up(&home);
    let disk = LossyDisk::new(home.path().join("data"), home.path().join("undo"));
    let disk = disk.expect("the preloaded library builds");
    disk.fail(Failure::Write).expect("a switch file");
    let mut command = restore_command(&file, disk.data());
    disk.attach(&mut command);
    refused(&run_command(&mut command, ""), "No space left on device");
    disk.heal().expect("the switch file goes");
    let mut command = restore_command(&file, disk.data());
    command.env(
        "BIFRUST__STORAGE__FREE_BYTES_MIN",
        (1_u64 << 50).to_string(),
    );
    refused(&run_command(&mut command, ""), "the disk is nearly full");
    done(&restore(&file, disk.data()));
    usable(disk.data());

    let script = "exec \"$0\" backup --api \"$1\" --to - > /dev/full";
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(bifrust());
    let output = run_command(command.arg(broker.api().to_string()), "");
    refused(&output, "No space left on device");
}

/// A command that is killed when a test ends.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("it is started"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}

#[test]
fn there_is_one_backup_at_a_time_and_stdout_is_as_good_as_a_file() {
    let home = TempDir::new().expect("a folder");
    let (broker, file) = backed_up(&home);
    let api = broker.api().to_string();
    let mut command = Command::new(bifrust());
    command.args(["backup", "--to", "-", "--api", &api]);
    let mut first = Running::start(command.stdout(Stdio::piped()).stderr(Stdio::null()));
    let mut stdout = first.0.stdout.take().expect("stdout is piped");
    let mut bytes = vec![0];
    // The first byte shows that the backup has begun; the rest does not fit into the pipe.
    stdout.read_exact(&mut bytes).expect("a backup");
    let second = home.path().join("second");
    refused(&backup(&broker, &second, &[]), "another backup is running");
    assert!(!second.exists());
    stdout.read_to_end(&mut bytes).expect("the rest");
    assert!(first.0.wait().expect("our own child").success());
    done(&backup(&broker, &second, &[]));

    fs::write(&file, bytes).expect("written");
    let data = home.path().join("data");
    done(&restore(&file, &data));
    usable(&data);
}

#[test]
fn the_users_of_the_old_node_are_those_of_the_new_one() {
    let home = TempDir::new().expect("a folder");
    let [old, new, third] = ["old", "new", "third"].map(|name| home.path().join(name));
    fs::create_dir(&old).expect("a new folder");
    let users = old.join("users.toml").display().to_string();
    let args = [
        "user",
        "add",
        "--file",
        &users,
        "--user",
        "alice",
        "--all-topics",
    ];
    done(&run_cli(&args, "secret"));
    let alice = Connect::persistent(Version::V5, "hers").user("alice");
    let alice = alice.password("secret");
    let broker = Broker::builder().strict().data(&old).start();
    broker.connect(&alice).subscribe("hers", 1);
    let file = home.path().join("backup");
    // These users can still connect, but a backup without them would be incomplete.
    let away = old.join("away");
    fs::rename(&users, &away).expect("moved away");
    refused(&backup(&broker, &file, &[]), "users.toml has no users");
    fs::rename(&away, &users).expect("moved back");
    done(&backup(&broker, &file, &[]));

    // A node must not start without its users.
    let mut command = restore_command(&file, &new);
    let output = run_command(command.env("BIFRUST__AUTH__FILE", "/dev/null/users"), "");
    refused(&output, "nothing was restored, because the users file");
    done(&restore(&file, &new));
    let broker = Broker::builder().strict().data(&new).start();
    assert!(broker.connect(&alice).is_present);
    broker.refuse(&alice.clone().password("another"));

    let args = [
        "user",
        "add",
        "--file",
        &users,
        "--user",
        "bob",
        "--all-topics",
    ];
    done(&run_cli(&args, "secret"));
    let mut command = restore_command(&file, &third);
    let output = run_command(command.env("BIFRUST__AUTH__FILE", &users), "");
    done(&output);
    assert!(
        output.stderr.contains("exists and was not changed"),
        "{output:?}"
    );
}

#[test]
fn backups_are_readable_by_their_owner_only() {
    let home = TempDir::new().expect("a folder");
    let (mut broker, file) = backed_up(&home);
    let mode = fs::metadata(&file).expect("a backup").permissions().mode();
    assert_eq!(mode & 0o077, 0, "{mode:o}");
    let request = Api::of(&broker).get("/v1/backup/0123/1").text();
    assert!(request.contains("this backup has ended"), "{request}");
    let place = TempDir::new().expect("a folder");
    let copy = place.path().join("bifrust");
    fs::copy(bifrust(), &copy).expect("the program is copied");
    for path in [place.path(), &copy] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("our own");
    }
    for what in [&["backup", "--to", "-"][..], &["cluster", "leave"]] {
        let mut other_user = tools::as_other_user(&copy);
        other_user.args(what);
        let output = run_command(other_user.args(["--api", &broker.api().to_string()]), "");
        refused(&output, "needs an API key");
        assert!(output.stdout.is_empty());
    }
    assert!(broker.terminate().success());
    refused(&backup(&broker, &file, &[]), "no node answers at");
    assert!(file.exists(), "an older backup stays");
}
