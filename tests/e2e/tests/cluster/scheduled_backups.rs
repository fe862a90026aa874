//! Scheduled backups into a folder. `self_service/lost_site.rs` has those into S3.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::s3::new_age_key;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Broker, nodes};
use bifrust_fault::WallClock;

use crate::disasters::until;

fn names(folder: &Path) -> Vec<String> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = files
        .map(|it| it.file_name().display().to_string())
        .collect();
    names.sort();
    names
}

#[test]
fn three_nodes_report_a_failure_then_make_one_backup_and_delete_only_their_own_old_ones() {
    let place = tempfile::tempdir().expect("a folder");
    let (key, folder) = (place.path().join("key"), place.path().join("share"));
    let config = format!(
        "[backup]\nschedule = '0 0 29 2 *'\ntarget = {folder:?}\nrecipients = ['{}']\nkeep_last = 2\n",
        new_age_key(&key)
    );
    let broker = Broker::builder().nodes(3).config(config).start();
    let api = Api::of(&broker);
    let warnings = || api.get("/v1/dashboard").ok()["health"]["causes"].to_string();
    until(&broker, "the health names the failure", || {
        warnings().contains("cannot list the folder")
    });
    assert!(warnings().contains("backup_failed"));

    let cluster = nodes::status(&broker)["cluster"]
        .as_str()
        .expect("an id")
        .to_owned();
    let of = |year: u32, cluster: &str| format!("{year}0101T000000Z-{cluster}.bifrust.age");
    let kept = [
        of(2010, &"0".repeat(32)),
        of(2012, &cluster),
        "notes.txt".to_owned(),
    ];
    let prepared = place.path().join("prepared");
    fs::create_dir(&prepared).expect("our own");
    for name in kept.iter().chain([&of(2011, &cluster)]) {
        fs::write(prepared.join(name), "").expect("our own");
    }
    fs::rename(prepared, &folder).expect("our own");
    let succeeded_at = |node: usize| {
        broker
            .node(node)
            .metric("bifrust_backup_last_success_timestamp_seconds")
    };
    until(&broker, "all nodes know of the backup", || {
        (0..3).all(|node| succeeded_at(node) > 1.7e9)
    });
    until(&broker, "the warning ends", || {
        !warnings().contains("backup_")
    });
    until(&broker, "the oldest backup is deleted", || {
        names(&folder).len() == 4
    });
    assert!(
        kept.iter().all(|name| names(&folder).contains(name)),
        "{:?}",
        names(&folder)
    );
    assert!(api.get("/v1/dashboard").ok()["last_backup"].is_object());

    let [from, key] = [&folder, &key].map(|path| path.display().to_string());
    let checked = run_cli(
        &[
            "backup",
            "verify",
            "--from",
            &from,
            "--newest",
            "--cluster",
            &cluster,
            "-i",
            &key,
        ],
        "",
    );
    assert!(
        checked.code == 0 && checked.stdout.contains(&cluster),
        "{checked:?}"
    );
}

#[test]
fn a_node_with_another_section_is_named_and_deletes_nothing() {
    let place = tempfile::tempdir().expect("a folder");
    let (key, folder) = (place.path().join("key"), place.path().join("share"));
    let config = format!(
        "[backup]\nschedule = '0 0 29 2 *'\ntarget = {folder:?}\nrecipients = ['{}']\nkeep_last = 1\n",
        new_age_key(&key)
    );
    let mut broker = Broker::builder().nodes(3).config(config).start();
    broker.set_env(
        2,
        "BIFRUST__BACKUP__RECIPIENTS",
        &new_age_key(&place.path().join("other")),
    );
    broker.kill_and_restart(2, |_| {});
    let warnings = || Api::of(&broker).get("/v1/dashboard").ok()["health"]["causes"].to_string();
    until(&broker, "the health names the difference", || {
        warnings().contains("config_differs")
    });

    let cluster = nodes::status(&broker)["cluster"]
        .as_str()
        .expect("an id")
        .to_owned();
    let prepared = place.path().join("prepared");
    fs::create_dir(&prepared).expect("our own");
    fs::write(
        prepared.join(format!("20120101T000000Z-{cluster}.bifrust.age")),
        "",
    )
    .expect("our own");
    fs::rename(prepared, &folder).expect("our own");
    until(&broker, "a node has made a backup", || {
        broker.log().contains("no old backup is deleted")
    });
    assert_eq!(names(&folder).len(), 2);
}

#[test]
fn a_clock_that_is_ahead_deletes_no_backup_and_names_none_in_a_cluster() {
    let place = tempfile::tempdir().expect("a folder");
    let (key, folder) = (place.path().join("key"), place.path().join("share"));
    fs::create_dir(&folder).expect("our own");
    let config = format!(
        "[backup]\nschedule = 'off'\ntarget = {folder:?}\nrecipients = ['{}']\nkeep_days = 7\n",
        new_age_key(&key)
    );
    let mut broker = Broker::builder().nodes(3).config(config).start();
    nodes::wait_for_voters(&broker);
    let status = nodes::status(&broker);
    let cluster = status["cluster"].as_str().expect("an id");
    // The gap since this backup is what a jump of all clocks leaves behind.
    let old = format!("20200101T000000Z-{cluster}.bifrust.age");
    fs::write(folder.join(&old), "").expect("our own");
    let clock = WallClock::new(place.path().join("wall")).expect("a C compiler");
    clock.set_ahead(30 * 86_400).expect("a file");
    for (name, value) in clock.environment() {
        broker.set_env(1, name, &value);
    }
    broker.set_env(1, "BIFRUST__BACKUP__SCHEDULE", "@daily");
    broker.kill_and_restart(1, |_| {});
    let succeeded_at = || {
        broker
            .node(1)
            .metric("bifrust_backup_last_success_timestamp_seconds")
    };
    until(&broker, "the node has made a backup", || {
        succeeded_at() > 1.7e9
    });
    assert!(names(&folder).contains(&old), "{:?}", names(&folder));
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .expect("after 1970")
        .as_secs_f64();
    assert!((succeeded_at() - now).abs() < 600.0, "{:?}", names(&folder));
}

#[test]
fn no_backup_is_deleted_while_the_new_one_cannot_be_read() {
    const WRONG_BYTES: u8 = 1;
    const DENIED: u8 = 2;
    const DELETED: u8 = 3;
    let mut broker = Broker::builder().nodes(3).start();
    nodes::wait_for_voters(&broker);
    let status = nodes::status(&broker);
    let old = format!(
        "20200101T000000Z-{}.bifrust.age",
        status["cluster"].as_str().expect("an id")
    );
    let (stage, keys) = (
        Arc::new(AtomicU8::new(WRONG_BYTES)),
        std::sync::Mutex::new(vec![old]),
    );
    let seen = stage.clone();
    let bucket = WebServer::start(move |request| {
        let mut keys = keys.lock().expect("no panic");
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        let body = match &*request.method {
            "POST" if query.starts_with("uploads") => "<R><UploadId>1</UploadId></R>".to_owned(),
            "POST" => {
                keys.push(path.trim_start_matches("/b/").to_owned());
                "<R><ETag>e</ETag></R>".to_owned()
            }
            "GET" if !query.is_empty() => {
                let rest = "<Size>5</Size><LastModified>2020-01-01T00:00:00Z</LastModified>";
                let rows = keys
                    .iter()
                    .map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>"));
                format!("<R>{}</R>", rows.collect::<String>())
            }
            "GET" if seen.load(Ordering::Relaxed) == DENIED => {
                return Reply::Status(403, b"<Error><Code>AccessDenied</Code></Error>".into());
            }
            "DELETE" if query.is_empty() => {
                seen.store(DELETED, Ordering::Relaxed);
                String::new()
            }
            _ => "wrong".to_owned(),
        };
        let headers =
            "etag: e\r\nlast-modified: Wed, 01 Jan 2020 00:00:00 GMT\r\nconnection: close";
        Reply::Raw(
            format!(
                "HTTP/1.1 200 OK\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
            .into(),
        )
    });
    let place = tempfile::tempdir().expect("a folder");
    let credentials = place.path().join("credentials");
    fs::write(
        &credentials,
        "aws_access_key_id = a\naws_secret_access_key = b",
    )
    .expect("our own");
    for (key, value) in [
        ("SCHEDULE", "0 0 29 2 *"),
        ("TARGET", "s3://b"),
        ("ENDPOINT", &bucket.url("")),
        ("CREDENTIALS_FILE", &credentials.display().to_string()),
        ("RECIPIENTS", &new_age_key(&place.path().join("key"))),
        ("KEEP_LAST", "1"),
    ] {
        broker.set_env(0, &format!("BIFRUST__BACKUP__{key}"), value);
    }
    broker.kill_and_restart(0, |_| {});
    let warnings = || Api::of(&broker).get("/v1/dashboard").ok()["health"]["causes"].to_string();
    let is_deleted = || stage.load(Ordering::Relaxed) == DELETED;
    until(&broker, "the backup is judged", || {
        is_deleted() || warnings().contains("other bytes")
    });
    assert!(!is_deleted(), "{}", broker.log());

    // Credentials that may only write keep the retention working.
    stage.store(DENIED, Ordering::Relaxed);
    until(&broker, "the old backup is deleted", is_deleted);
    until(&broker, "the warning ends", || {
        !warnings().contains("backup_failed")
    });
}

#[test]
fn doctor_tries_the_bucket_and_a_check_of_the_config_does_not() {
    let server = WebServer::start(|_| {
        Reply::Status(403, b"<Error><Code>AccessDenied</Code></Error>".into())
    });
    let place = tempfile::tempdir().expect("a folder");
    let [config, credentials, data] =
        ["config", "credentials", "data"].map(|it| place.path().join(it));
    fs::write(
        &credentials,
        "aws_access_key_id = a\naws_secret_access_key = b",
    )
    .expect("our own");
    let text = format!(
        "data = {data:?}\n[listen]\ntcp = '127.0.0.1:0'\nws = 'off'\n[api]\naddress = 'off'\n[backup]\nschedule = '@daily'\n\
         target = 's3://b'\nendpoint = '{}'\ncredentials_file = {credentials:?}\nrecipients = ['{}']\n",
        server.url(""),
        new_age_key(&place.path().join("key")),
    );
    fs::write(&config, &text).expect("our own");
    let path = config.display().to_string();
    let checked = run_cli(&["config", "check", &path], "");
    assert_eq!((checked.code, server.connections()), (0, 0), "{checked:?}");
    let doctor = run_cli(&["doctor", "--config", &path], "");
    assert!(doctor.stdout.contains("403 AccessDenied"), "{doctor:?}");

    fs::write(&config, text.replace("s3://b", "beside"))
        .and_then(|()| fs::create_dir(place.path().join("beside")))
        .expect("our own");
    let doctor = run_cli(&["doctor", "--config", &path], "");
    assert!(
        doctor.stdout.contains("beside can be written"),
        "{doctor:?}"
    );

    let empty =
        WebServer::start(|_| Reply::Status(200, b"<ListBucketResult></ListBucketResult>".into()));
    fs::write(&config, text.replace(&server.url(""), &empty.url(""))).expect("our own");
    let refused = run_cli(
        &[
            "backup",
            "verify",
            "--config",
            &path,
            "--from",
            "s3://b/mqtt",
            "--newest",
        ],
        "",
    );
    assert!(
        refused
            .stderr
            .contains("list-object-versions --bucket b --prefix 'mqtt'"),
        "{refused:?}"
    );

    let private = fs::read_to_string(place.path().join("key")).expect("our own");
    let private = private.lines().last().expect("a key");
    let (start, _) = text.split_once("recipients").expect("the key");
    for (rest, words) in [
        (String::new(), "needs backup.recipients"),
        (format!("recipients = ['{private}']"), "private key"),
    ] {
        fs::write(&config, format!("{start}{rest}")).expect("our own");
        let refused = run_cli(&["config", "check", &path], "");
        assert!(
            refused.code == 2
                && refused.stderr.contains(words)
                && !refused.stderr.contains(private),
            "{refused:?}"
        );
    }
}
