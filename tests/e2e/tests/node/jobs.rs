//! The health names the background jobs of a node that keep failing, and the node stays ready.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_e2e::authority::Authority;
use bifrust_e2e::health::{wait_until_said, wait_until_unsaid};
use bifrust_e2e::s3::new_age_key;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Api, Broker, Carrier, Connect};
use serde_json::json;
use tempfile::TempDir;

use crate::dashboard::until;

/// A server for all outside services: an issuer with one key, a webhook and a collector. It answers 503 while it is down.
fn outside_server() -> (WebServer, Arc<AtomicBool>, Arc<AtomicBool>) {
    let (is_down, has_sent_keys) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
    let (down, sent) = (is_down.clone(), has_sent_keys.clone());
    let server = WebServer::start(move |request| {
        let url = format!("http://{}", request.header("host").expect("a host"));
        let body = if down.load(Ordering::Relaxed) {
            return Reply::empty(503);
        } else if request.method == "POST" {
            return Reply::empty(200);
        } else if request.path == "/keys" {
            sent.store(true, Ordering::Relaxed);
            // The public key of RFC 8037, A.2.
            let x = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
            json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x}]})
        } else {
            json!({"issuer": url, "jwks_uri": format!("{url}/keys")})
        };
        Reply::Status(200, body.to_string().into())
    });
    (server, is_down, has_sent_keys)
}

fn start(config: String) -> (Broker, Api) {
    Carrier::none_is_asked_for(); // the health is the same on all transports
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    let api = Api::of(&broker);
    (broker, api)
}

#[track_caller]
fn assert_in_service(api: &Api) {
    assert_eq!(api.get("/v1/health").ok()["state"], "healthy");
    for probe in ["/healthz", "/readyz"] {
        assert_eq!(api.get(probe).status, 200);
    }
}

/// A node whose first backup is due at once, and goes to this bucket.
fn start_with_bucket(bucket: &WebServer, place: &Path) -> (Broker, Api) {
    let credentials = place.join("credentials");
    let keys = "aws_access_key_id = a\naws_secret_access_key = b";
    fs::write(&credentials, keys).expect("our own");
    start(format!(
        "[backup]\nschedule = '0 0 29 2 *'\ntarget = 's3://b'\nendpoint = '{}'\ncredentials_file = {credentials:?}\n\
         recipients = ['{}']\nkeep_last = 1\n",
        bucket.url(""),
        new_age_key(&place.join("key"))
    ))
}

/// The answer of a bucket to any request that succeeds, with these rows of a listing.
fn of_bucket(rows: &str) -> Reply {
    let body = format!("<R><UploadId>1</UploadId><ETag>e</ETag>{rows}</R>");
    let length = body.len();
    let head = format!("etag: e\r\nconnection: close\r\ncontent-length: {length}");
    Reply::Raw(format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}").into())
}

#[test]
fn an_upload_that_hangs_is_a_warning() {
    let bucket = WebServer::start(|request| match &*request.method {
        "PUT" => Reply::Hang,
        _ => of_bucket(""),
    });
    let place = TempDir::new().expect("a folder");
    let (_broker, api) = start_with_bucket(&bucket, place.path());
    wait_until_said(&api, &["the scheduled backup keeps failing"]);
    assert_in_service(&api);
}

#[test]
fn an_issuer_that_dies_is_a_warning_until_it_is_back() {
    let (issuer, is_down, has_sent_keys) = outside_server();
    let (_broker, api) = start(format!(
        "[oidc]\nissuer = '{}'\nclient_id = 'console'\n\
         [[oidc.rules]]\nvalue = 'staff'\nrole = 'viewer'\nall_tenants = true\n",
        issuer.url("")
    ));
    until("the node has the keys", || {
        has_sent_keys.load(Ordering::Relaxed)
    });
    is_down.store(true, Ordering::Relaxed);
    wait_until_said(&api, &["oidc.issuer"]);
    assert_in_service(&api);
    is_down.store(false, Ordering::Relaxed);
    wait_until_unsaid(&api, &["oidc.issuer"]);
}

#[test]
fn jobs_that_cannot_use_their_server_or_their_file_are_warnings_until_they_can() {
    let (server, is_down, _) = outside_server();
    let place = TempDir::new().expect("a folder");
    let [audit, events, users] = ["audit", "events", "users"].map(|it| place.path().join(it));
    let renew = || (Authority::of_servers().of_localhost()).write(place.path(), "server");
    let ((cert, key), url) = (renew(), server.url(""));
    // A folder in the place of a file stops root too.
    fs::create_dir(events.with_extension("1")).expect("our own");
    let (broker, api) = start(format!(
        "[listen]\ntls = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\nauth = ['password', 'tokens']\n[api]\naudit_file = {audit:?}\n\
         [auth]\nfile = {users:?}\n[otlp]\nurl = '{url}'\ninterval_seconds = 1\nsample_one_in = 1\n\
         [auth.jwt.tokens]\njwks_url = '{url}/keys'\nissuer = 'i'\naudience = 'a'\nrefresh_seconds = 1\n\
         publish = []\nsubscribe = []\n\
         [[sinks]]\nkind = 'webhook'\nname = 'hook'\nurl = '{url}'\ntypes = ['all']\n\
         [[sinks]]\nkind = 'file'\npath = {events:?}\ntypes = ['all']\nrotate_bytes = 1\nkeep_files = 1\n"
    ));
    is_down.store(true, Ordering::Relaxed);
    fs::write(&key, "no key").expect("our own");
    fs::write(&users, "[[user]").expect("our own");
    fs::remove_file(&audit).expect("the node has made it");
    let folders = [audit, broker.data().join("last-hour.new")];
    for folder in &folders {
        until("the name is free", || fs::create_dir(folder).is_ok());
    }
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    let refuse = || broker.refuse(&Connect::v5("c").user("acme/nobody").password("x"));
    refuse();
    until("the file has an event", || {
        fs::metadata(&events).is_ok_and(|it| it.len() > 0)
    });
    refuse();

    let jobs = [
        "reloading certificates has failed",
        "reloading the users file has failed",
        "the keys of auth.jwt.tokens keeps failing",
        "the sink hook keeps failing",
        "the sink otlp.metrics keeps failing",
        "writing api.audit_file keeps failing",
        "the dashboard's history keeps failing",
    ];
    wait_until_said(&api, &jobs);
    wait_until_said(&api, &["rotating "]);
    assert_in_service(&api);
    until("the metric counts the jobs", || {
        broker.metric("bifrust_failing_jobs") > jobs.len() as f64
    });

    is_down.store(false, Ordering::Relaxed);
    renew();
    fs::write(&users, "user = []").expect("our own");
    for folder in &folders {
        fs::remove_dir(folder).expect("our own");
    }
    refuse();
    wait_until_unsaid(&api, &jobs);
}

mod full {
    use std::sync::OnceLock;

    use bifrust_e2e::broker::bifrust;
    use bifrust_e2e::counterpart::Counterpart;
    use bifrust_e2e::nodes::{KEY, free_address};
    use bifrust_e2e::tools;

    use super::*;

    #[test]
    fn an_old_backup_that_cannot_be_deleted_is_a_warning() {
        let cluster = Arc::<OnceLock<String>>::default();
        let seen = cluster.clone();
        let bucket = WebServer::start(move |request| {
            let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
            if let Some((_, rest)) = path.split_once("Z-") {
                seen.get_or_init(|| rest.to_owned());
            }
            // Only a read and a deletion of a backup have no query.
            if query.is_empty() {
                return Reply::Status(403, b"<Error><Code>AccessDenied</Code></Error>".into());
            }
            let old = seen.get().map(|rest| {
                format!(
                    "<Contents><Key>20200101T000000Z-{rest}</Key><Size>5</Size>\
                     <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
                )
            });
            of_bucket(&old.unwrap_or_default())
        });
        let place = TempDir::new().expect("a folder");
        let (mut broker, _) = start_with_bucket(&bucket, place.path());
        until("the bucket knows the cluster", || cluster.get().is_some());
        broker.kill();
        broker.restart();
        wait_until_said(&Api::of(&broker), &["deleting old backups keeps failing"]);
    }

    #[test]
    fn names_of_the_cluster_that_cannot_be_looked_up_are_warnings() {
        let (place, bind, api) = (
            TempDir::new().expect("a folder"),
            free_address(),
            free_address(),
        );
        // A node follows only a name that leads elsewhere than its own address, as behind NAT.
        let (port, outside) = (bind.port(), free_address().ip());
        let config = format!(
            "[listen]\ntcp = '127.0.0.1:0'\nws = 'off'\n[api]\naddress = '{api}'\n\
             [cluster]\nkey = {KEY:?}\nbind = '{bind}'\nadvertise = 'outside.test:{port}'\nseeds = ['own.test:{port}']\nexpect = 1"
        );
        let write = |name, text: &str| fs::write(place.path().join(name), text).expect("our own");
        write(
            "hosts",
            &format!("{} own.test\n{outside} outside.test\n", bind.ip()),
        );
        write("nsswitch.conf", "hosts: files\n");
        write("b.toml", &config);
        let script = "mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && \
                      exec \"$0\" start --dev --config b.toml --data data --ready-file ready 2>&1";
        let mut unshare = tools::command("unshare");
        unshare.args(["--mount", "sh", "-c", script]);
        let _node = Counterpart::start(unshare.arg(bifrust()).current_dir(&place));
        until("the node is ready", || place.path().join("ready").exists());
        write("hosts", "");
        wait_until_said(&Api::at(api), &["cluster.advertise", "cluster.seeds"]);
    }
}
