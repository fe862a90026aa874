//! The set-up of docs/operating/scheduled-backups.md, with real S3 servers over HTTPS.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::page::{Page, run_script};
use bifrust_e2e::s3::{S3Server, new_age_key};
use bifrust_e2e::{Broker, Connect, Publish, Version, tools};
use serde_json::Value;
use tempfile::TempDir;

/// Together they fill three parts of 5 MiB, and exceed the largest range of a download.
const MESSAGES: u64 = 48;

fn payload(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; 256 << 10];
    fastrand::Rng::with_seed(number).fill(&mut bytes);
    bytes
}

fn page() -> Page {
    Page::read("docs/operating/scheduled-backups.md")
}

/// The machine on which the operator runs commands. It has the page's config, and the private key.
struct Machine {
    folder: TempDir,
    section: String,
}

impl Machine {
    fn new(s3: &S3Server) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut section = page()
            .section("Set up the schedule")
            .blocks("toml")
            .remove(0);
        for (example, own) in [
            ("0 3 * * *", "* * * * *"),
            ("age1...", &*new_age_key(&folder.path().join("backup.key"))),
            ("keep_last = 7", "keep_last = 1"),
            ("https://s3.example.com", &s3.url()),
            ("/etc/bifrust/s3", s3.credentials_file().to_str().unwrap()),
        ] {
            assert!(section.contains(example), "the page has no {example}");
            section = section.replace(example, own);
        }
        let section = format!(
            "{section}ca_file = {:?}\npart_bytes = '5MiB'\n",
            s3.ca_file()
        );
        let config = format!(
            "data = 'data'\n[listen]\ntcp = '127.0.0.1:0'\nws = 'off'\n[api]\naddress = 'off'\n{section}"
        );
        fs::write(folder.path().join("bifrust.toml"), config).unwrap();
        Self { folder, section }
    }

    fn try_run(&self, script: &str) -> Output {
        run_script(
            script,
            self.folder.path(),
            &[("BIFRUST_CONFIG", "bifrust.toml")],
        )
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self.try_run(script);
        assert_eq!(output.code, 0, "{script}: {output:?}");
        output.stdout
    }

    fn listed(&self) -> Vec<Value> {
        serde_json::from_str(&self.run("bifrust backup list -o json")).unwrap()
    }
}

/// Lets a node make backups until it has deleted one, and restores the newest. Returns the name of the deleted one.
fn back_up_and_restore(machine: &Machine) -> String {
    let builder = Broker::builder().config(&machine.section);
    let mut broker = builder.env("BIFRUST__BACKUP__SCHEDULE", "off").start();
    let mut client = broker.connect(&Connect::new(Version::V5, "filler"));
    for number in 0..MESSAGES {
        let publish = Publish::new(format!("state/{number}"), payload(number));
        assert!(client.publish(&publish.qos(1).retain()) < 0x80);
    }
    broker.set_env(0, "BIFRUST__BACKUP__SCHEDULE", "* * * * *");
    broker.kill_and_restart(0, |_| {});
    let deadline = Instant::now() + Duration::from_secs(400);
    let deleted = loop {
        let log = broker.log();
        assert!(
            Instant::now() < deadline && !log.contains("backup has failed"),
            "{log}"
        );
        let line = log.lines().find(|it| it.contains("deleted a backup"));
        if let Some((_, name)) = line.and_then(|it| it.split_once("name="))
            && name.ends_with(".age")
        {
            break name.to_owned();
        }
        thread::sleep(Duration::from_millis(500));
    };
    // A node makes one backup at a time.
    broker.set_env(0, "BIFRUST__BACKUP__SCHEDULE", "off");
    broker.kill_and_restart(0, |_| {});
    machine.run(&format!(
        "bifrust backup --to s3://backups/manual.age --api {}",
        broker.api()
    ));
    broker.terminate();

    let listed = machine.listed();
    assert!(listed.iter().all(|it| it["name"] != deleted), "{listed:?}");
    let verify = page().section("Watch the backups").blocks("sh").concat();
    assert!(machine.run(&verify).contains("is intact"));
    machine.run("bifrust backup verify --from s3://backups/manual.age --identity backup.key");
    let doctor = machine.try_run("bifrust doctor");
    assert!(
        doctor.stdout.contains("the newest can be read"),
        "{doctor:?}"
    );
    let mistaken = machine
        .try_run("sed s/https:/http:/ bifrust.toml > http.toml; bifrust doctor --config http.toml");
    assert!(mistaken.stdout.contains("expects TLS"), "{mistaken:?}");

    let restore = page()
        .section("Restore a lost cluster")
        .blocks("sh restore");
    machine.run(&format!(
        "LOST={}\n{}",
        listed[0]["cluster"],
        restore.concat()
    ));
    let restored = Broker::builder()
        .data(machine.folder.path().join("data"))
        .start();
    let mut client = restored.connect(&Connect::new(Version::V5, "reader"));
    for number in 0..MESSAGES {
        client.subscribe(&format!("state/{number}"), 0);
        assert!(client.receive().payload == payload(number), "{number}");
    }
    deleted
}

#[test]
fn the_page_works_with_rclone() {
    let s3 = S3Server::of_rclone();
    back_up_and_restore(&Machine::new(&s3));
}

#[track_caller]
fn curl(s3: &S3Server, rest: &str, flags: &[&str]) -> String {
    let output = run_command(s3.curl(rest).args(flags), "");
    assert_eq!(output.code, 0, "{rest}: {output:?}");
    output.stdout
}

#[test]
fn the_page_works_with_seaweedfs_and_object_lock_keeps_a_deleted_backup() {
    let s3 = S3Server::start();
    for (rest, xml) in [
        (
            "?versioning=",
            "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
        ),
        (
            "?object-lock=",
            "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
             <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>",
        ),
    ] {
        curl(
            &s3,
            rest,
            &[
                "-X",
                "PUT",
                "-H",
                "content-type: application/xml",
                "-d",
                xml,
            ],
        );
    }
    let machine = Machine::new(&s3);
    let deleted = back_up_and_restore(&machine);

    let refused = machine.try_run(&format!(
        "bifrust backup verify --from s3://backups/mqtt/{deleted} -i backup.key"
    ));
    assert!(
        refused.stderr.contains("list-object-versions"),
        "{refused:?}"
    );
    // The two requests that the commands in this error send.
    let versions = curl(&s3, &format!("?prefix=mqtt%2F{deleted}&versions="), &[]);
    let version = versions.split_once("<Version>").expect("a version").1;
    let id = version.split_once("<VersionId>").expect("an id").1;
    let id = id.split('<').next().unwrap();
    let file = machine.folder.path().join("fetched");
    curl(
        &s3,
        &format!("/mqtt/{deleted}?versionId={id}"),
        &["--output", file.to_str().unwrap()],
    );
    machine.run("bifrust backup verify --from fetched -i backup.key");
}

#[test]
fn seaweedfs_takes_the_bucket_in_the_host_name_and_encrypts_on_request() {
    tools::require_root("for an /etc/hosts of its own");
    let (s3, broker) = (S3Server::start(), Broker::start());
    let machine = Machine::new(&s3);
    machine.run(&format!(
        "echo 127.0.0.1 backups.localhost > hosts
         export BIFRUST__BACKUP__ENDPOINT={} BIFRUST__BACKUP__BUCKET_IN_HOST=true no_proxy='*'
         export BIFRUST__BACKUP__SERVER_SIDE_ENCRYPTION=AES256 BIFRUST__BACKUP__CHECKSUMS=false
         unshare --mount sh -ec 'mount --bind hosts /etc/hosts
             bifrust backup --to s3://backups/mqtt/own.age --api {}
             bifrust backup list | grep own.age
             bifrust doctor | grep \"backup: .* can be written\"
             bifrust backup verify --from s3://backups/mqtt/own.age -i backup.key'",
        s3.url().replace("127.0.0.1", "localhost"),
        broker.api()
    ));
    let head = curl(&s3, "/mqtt/own.age", &["--head"]).to_lowercase();
    assert!(
        head.contains("x-amz-server-side-encryption: aes256"),
        "{head}"
    );
    assert_eq!(s3.open_uploads(), 0);
}
