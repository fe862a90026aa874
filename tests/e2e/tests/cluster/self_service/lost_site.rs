//! A cluster backs up to a real S3 server through faults, is lost, and comes back by docs/operating/scheduled-backups.md.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::page::{Page, run_script};
use bifrust_e2e::rules::open_user;
use bifrust_e2e::s3::{CREDENTIALS, S3Server, new_age_key};
use bifrust_e2e::web::{Reply, Request};
use bifrust_e2e::{Api, Client, Connect, Publish, Version, nodes};
use serde_json::{Value, json};

use super::{Hook, KEY, LOOPBACK, SECRET, Service, hmac};
use crate::registry::{code, login, run};

const HOST: &str = "acme.example.test";
const ALL: [usize; 3] = [0, 1, 2];

/// Each session gets 32 MiB, which fits into its queue.
const MESSAGES: usize = 128;
const MESSAGE_BYTES: usize = 256 << 10;

/// What the proxy does with the parts of uploads.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    HoldSecondPart,
    Holding,
    RefuseThirdPart,
    RefusingSince(Instant),
}

fn fault(stage: &Mutex<Stage>, outage: Duration, request: &Request) -> Option<Reply> {
    let mut stage = stage.lock().expect("no panic");
    let is_part = |number: u8| request.path.contains(&format!("partNumber={number}&"));
    match *stage {
        Stage::HoldSecondPart if is_part(2) => *stage = Stage::Holding,
        Stage::RefuseThirdPart if is_part(3) => *stage = Stage::RefusingSince(Instant::now()),
        _ => {}
    }
    match *stage {
        Stage::Holding => Some(Reply::Hang),
        Stage::RefusingSince(since) if since.elapsed() < outage => Some(Reply::empty(503)),
        _ => None,
    }
}

#[track_caller]
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(600);
    while !is_so() {
        assert!(Instant::now() < deadline, "never: {what}");
        thread::sleep(Duration::from_millis(500));
    }
}

fn device(number: usize) -> Connect {
    Connect::persistent(Version::V5, format!("device-{number}"))
        .user("acme/bob")
        .password("secret")
}

/// Bytes that do not compress.
fn payload(session: usize, number: usize) -> Vec<u8> {
    let mut bytes = vec![0; MESSAGE_BYTES];
    fastrand::Rng::with_seed((session * MESSAGES + number) as u64).fill(&mut bytes);
    bytes
}

/// A tenant with a host and a sink, whose secrets are encrypted, and with full queues.
fn furnish(service: &Service, hook: &Hook, sessions: usize) {
    let acme = service.tenant("acme");
    acme.put("users/bob", open_user("secret"));
    run(
        &service.operator,
        &format!("host set {HOST} --tenant acme"),
        "",
    );
    let own = Authority::of_servers().issue(&Subject {
        hosts: &[HOST],
        ..Subject::default()
    });
    acme.put(
        &format!("hosts/{HOST}"),
        json!({"certificate": own.cert, "key": own.key}),
    );
    let sink = json!({"kind": "webhook", "url": hook.server.url("/"), "secret": SECRET, "types": ["CLIENT_CONNECTED"]});
    acme.put("sinks/backend", sink);
    let accepts = |node: &usize| {
        code(
            service.broker.tcp_of(*node),
            &login("", "acme/bob", "secret"),
        ) == 0
    };
    until("all nodes know the user", || ALL.iter().all(accepts));
    let mut publisher = service
        .broker
        .connect(&login("filler", "acme/bob", "secret"));
    for session in 0..sessions {
        let (mut client, topic) = (
            service.broker.connect(&device(session)),
            format!("to/{session}"),
        );
        client.subscribe(&topic, 1);
        client.disconnect();
        for number in 0..MESSAGES {
            assert_eq!(
                publisher.publish(&Publish::new(&topic, payload(session, number)).qos(1)),
                0
            );
        }
    }
}

/// Runs commands on the machine of the first node.
fn shell(service: &Service, script: &str, more: &[(&str, &str)]) -> Output {
    let config = service
        .broker
        .home()
        .join("bifrust.toml")
        .display()
        .to_string();
    let data = service.broker.data().display().to_string();
    let variables = [
        &[("BIFRUST_CONFIG", &*config), ("BIFRUST__DATA", &*data)],
        more,
    ]
    .concat();
    run_script(script, service.folder.path(), &variables)
}

#[track_caller]
fn succeeds(service: &Service, script: &str) -> String {
    let output = shell(service, script, &[]);
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

fn listed(service: &Service) -> Vec<Value> {
    serde_json::from_str(&succeeds(service, "bifrust backup list -o json")).expect("a list")
}

fn lose_all_nodes(service: &mut Service) {
    service.broker.kill_nodes(&ALL);
    for node in ALL {
        fs::remove_dir_all(service.broker.node(node).data()).expect("our own");
    }
}

/// Turns the schedule on, kills the node that begins the backup, and waits under load until another one has made it.
fn back_up_through_faults(service: &mut Service, stage: &Mutex<Stage>) {
    for node in ALL {
        service
            .broker
            .set_env(node, "BIFRUST__BACKUP__SCHEDULE", "0 0 29 2 *");
        service
            .broker
            .stop_and_restart(node, || thread::sleep(Duration::from_millis(10)));
    }
    until("an upload hangs", || {
        *stage.lock().expect("no panic") == Stage::Holding
    });
    let knows_upload = |node: &usize| {
        service
            .broker
            .node(*node)
            .data()
            .join("backup-upload.json")
            .exists()
    };
    until("all nodes know of the upload", || {
        ALL.iter().all(knows_upload)
    });
    let starts = |node: usize| {
        service
            .broker
            .node(node)
            .log()
            .matches("backup started")
            .count()
    };
    assert!(
        starts(0) == 1 && starts(1) + starts(2) == 0,
        "{}",
        service.broker.log()
    );
    service.broker.kill_nodes(&[0]);
    *stage.lock().expect("no panic") = Stage::RefuseThirdPart;
    let (address, load) = (
        service.broker.tcp_of(2),
        Connect::persistent(Version::V5, "load")
            .user("acme/bob")
            .password("secret"),
    );
    until("two nodes serve", || code(address, &load) == 0);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(address, &load);
            client.subscribe("load", 1);
            let mut publisher = Client::connect(address, &login("publisher", "acme/bob", "secret"));
            let deadline = Instant::now() + Duration::from_secs(600);
            while !is_done.load(Ordering::Relaxed) && Instant::now() < deadline {
                assert_eq!(
                    publisher.publish(&Publish::new("load", vec![0; 1024]).qos(1)),
                    0
                );
                client.receive();
                thread::sleep(Duration::from_millis(5));
            }
        });
        let has_backup = |node: &usize| {
            service
                .broker
                .node(*node)
                .metric("bifrust_backup_last_success_timestamp_seconds")
                > 0.0
        };
        until("both nodes know of the backup", || {
            [1, 2].iter().all(has_backup)
        });
        is_done.store(true, Ordering::Relaxed);
    });
    service.broker.restart_nodes(&[0]).expect("the node starts");
    let logs = service.broker.log();
    assert!(
        logs.contains("answers 503") && !logs.contains("retry_in="),
        "{logs}"
    );
    assert!(CREDENTIALS.iter().all(|it| !logs.contains(it)));
}

/// A wrong key, a changed byte and a cut file are refused, and leave nothing in the folder.
fn refuse_bad_copies(service: &Service, s3: &S3Server, name: &str) {
    let copy = service.folder.path().join("copy");
    let fetched = run_command(s3.curl(&format!("/mqtt/{name}")).arg("-o").arg(&copy), "");
    assert_eq!(fetched.code, 0, "{fetched:?}");
    let checked = succeeds(
        service,
        "age -d -i backup.key copy | bifrust backup verify --from -",
    );
    assert!(checked.contains("is intact"), "{checked}");
    new_age_key(&service.folder.path().join("other.key"));
    let refuses = |from: &str, key: &str, words: &str| {
        let output = shell(
            service,
            &format!("bifrust restore --from {from} --identity {key}"),
            &[],
        );
        assert!(
            output.code == 1 && output.stderr.contains(words),
            "{output:?}"
        );
        let mut left = fs::read_dir(service.broker.data())
            .into_iter()
            .flatten()
            .flatten();
        assert!(left.all(|file| file.file_name() == "LOCK"));
    };
    refuses(
        &format!("s3://backups/mqtt/{name}"),
        "other.key",
        "not encrypted to a key",
    );
    let file = File::options()
        .read(true)
        .write(true)
        .open(&copy)
        .expect("our own");
    let (at, mut byte) = (20 << 20, [0]);
    file.read_exact_at(&mut byte, at)
        .and_then(|()| file.write_all_at(&[byte[0] ^ 1], at))
        .expect("our own");
    refuses("copy", "backup.key", "cut off or damaged");
    file.set_len(at / 2).expect("our own");
    refuses("copy", "backup.key", "cut off or damaged");
}

fn lose_and_restore(sessions: usize, outage: Duration) {
    let (s3, hook, stage) = (
        S3Server::start(),
        Hook::start(),
        Arc::new(Mutex::new(Stage::HoldSecondPart)),
    );
    let seen = stage.clone();
    let proxy = s3.proxy(move |request| fault(&seen, outage, request));
    let keys = tempfile::tempdir().expect("a folder");
    let section = format!(
        "{LOOPBACK}\n[backup]\nschedule = 'off'\ntarget = 's3://backups/mqtt'\nrecipients = ['{}']\nkeep_last = 1\n\
         endpoint = '{}'\ncredentials_file = {:?}\npart_bytes = '5MiB'\n",
        new_age_key(&keys.path().join("key")),
        proxy.url(""),
        s3.credentials_file(),
    );
    let mut service = Service::with(3, KEY, &section);
    fs::copy(
        keys.path().join("key"),
        service.folder.path().join("backup.key"),
    )
    .expect("our own");
    nodes::wait_for_voters(&service.broker);
    furnish(&service, &hook, sessions);

    back_up_through_faults(&mut service, &stage);
    assert!(!service.broker.log().contains(&proxy.address().to_string()));
    let old = listed(&service);
    assert_eq!((old.len(), s3.open_uploads()), (1, 0), "{old:?}");
    assert!(old[0]["bytes"].as_u64() > Some((sessions * MESSAGES * MESSAGE_BYTES) as u64));
    let [name, lost] = ["name", "cluster"].map(|it| old[0][it].as_str().expect("a text"));

    // The same config forms an empty cluster, which keeps only its last backup.
    lose_all_nodes(&mut service);
    service.broker.restart_nodes(&ALL).expect("the nodes start");
    until("the empty cluster has a backup", || {
        listed(&service).len() == 2
    });
    lose_all_nodes(&mut service);
    let refused = shell(
        &service,
        "bifrust restore --from s3://backups/mqtt --newest -i backup.key",
        &[],
    );
    assert!(
        refused.code == 1 && refused.stderr.matches("--cluster").count() == 2,
        "{refused:?}"
    );
    refuse_bad_copies(&service, &s3, name);

    let page = Page::read("docs/operating/scheduled-backups.md").section("Restore a lost cluster");
    let restored = shell(
        &service,
        &page.blocks("sh restore").concat(),
        &[("LOST", &lost[..8])],
    );
    assert!(
        restored.code == 0 && !restored.stderr.contains("warning"),
        "{restored:?}"
    );
    while hook.events.try_recv().is_ok() {}
    for node in ALL {
        service
            .broker
            .set_env(node, "BIFRUST__BACKUP__SCHEDULE", "off");
    }
    service.broker.restart_nodes(&ALL).expect("the nodes start");
    until("the data has three copies", || {
        nodes::status(&service.broker)["may_fail"] == 1
    });
    service
        .connect(1, HOST, None, &login("by-host", "bob", "secret"))
        .expect("the tenant's certificate and user");
    let (event, request) = hook.next();
    let (time, signature) = request.header("bifrust-signature").expect("a signature")[2..]
        .split_once(",v1=")
        .expect("two parts");
    let expected = hmac(SECRET, &[time.as_bytes(), b".", &request.body].concat());
    let expected: String = expected.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        (&event["client"], signature),
        (&json!("by-host"), &*expected)
    );
    for session in 0..sessions {
        let mut client = service.broker.connect(&device(session));
        assert!((0..MESSAGES).all(|number| client.receive().payload == payload(session, number)));
    }

    // One tenant, by hand. The tenant's retained message shows that its data has come back.
    let mut client = service.broker.connect(&login("", "acme/bob", "secret"));
    client.publish(&Publish::new("state", "kept").qos(1).retain());
    let (api, object) = (service.broker.api_of(0), "s3://backups/acme.age");
    let flags = format!("--tenant acme --api {api}");
    let no_recipient = service.file("plain.toml", "");
    let plain = format!("bifrust backup --to {object} --config {no_recipient} {flags}");
    let refused = shell(&service, &plain, &[]);
    assert!(refused.stderr.contains("--unencrypted"), "{refused:?}");
    succeeds(
        &service,
        &format!("bifrust backup --to {object} --recipient $(age-keygen -y backup.key) {flags}"),
    );
    run(&Api::of(&service.broker), "tenant delete acme --yes", "");
    until("the tenant is restored", || {
        shell(
            &service,
            &format!("bifrust restore --from {object} -i backup.key --all {flags}"),
            &[],
        )
        .code
            == 0
    });
    // The other nodes may still have the deleted user for a moment.
    let mut client = Client::connect(service.broker.tcp_of(0), &login("", "acme/bob", "secret"));
    client.subscribe("state", 1);
    assert_eq!(client.receive().text(), "kept");
}

#[test]
fn a_lost_cluster_comes_back_from_the_bucket() {
    lose_and_restore(1, Duration::from_secs(2));
}

mod full {
    use super::*;

    /// The outage is longer than the minute after which a backup without requests ends.
    #[test]
    fn two_gigabytes_are_backed_up_through_a_long_outage() {
        lose_and_restore(64, Duration::from_secs(65));
    }
}
