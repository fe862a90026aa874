//! The dashboard of a node without a cluster. tests/e2e/console/jobs/health.js has that of three nodes.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Carrier, Connect, Publish, Version};
use serde_json::{Value, json};
use tempfile::TempDir;

#[track_caller]
pub(crate) fn until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + START_WITHIN;
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_single_node_shows_its_expired_certificate_and_remembers_its_last_whole_backup() {
    Carrier::none_is_asked_for(); // the dashboard is the same on all transports
    let folder = TempDir::new().expect("a folder");
    let issued = Authority::of_servers().issue(&Subject {
        common_name: "localhost",
        is_expired: true,
        ..Subject::default()
    });
    let (cert, key) = issued.write(folder.path(), "server");
    let backup = folder.path().join("backup");
    let config = format!("[listen]\ntls = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\n");
    let mut broker = Broker::builder().nodes(1).config(config).start();
    let api = Api::of(&broker);
    let checked = api.cli(&["status", "--check"], "");
    assert_eq!(checked.code, 6, "{checked:?}");
    let cause = "server.pem on this node has expired";
    assert!(checked.stdout.contains(cause), "{checked:?}");
    assert_eq!(api.cli(&["health"], "").code, 0, "the node stays ready");
    let certificate = api.cli_json(&["dashboard"])["certificates"][0].take();
    assert_eq!(
        json!([
            certificate["kind"],
            certificate["name"],
            certificate["expired"]
        ]),
        json!(["file", cert, true])
    );

    let six_days = Authority::of_servers().of_localhost_for(Duration::from_secs(6 * 86_400));
    six_days.write(folder.path(), "server");
    until("the renewal ends the cause", || {
        api.cli(&["status", "--check"], "").stdout == "health: healthy\n"
    });
    assert_eq!(api.get("/v1/dashboard").ok()["certificates"], json!([]));

    let last_backup = |api: &Api| api.get("/v1/dashboard").ok()["last_backup"].take();
    let back_up = |more: &[&str]| {
        let words = [&["backup", "--to", backup.to_str().expect("UTF-8")], more].concat();
        assert_eq!(api.cli(&words, "").code, 0);
    };
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    back_up(&["--tenant", "acme"]);
    assert_eq!(last_backup(&api), Value::Null, "one tenant is only a part");
    back_up(&[]);
    until("the backup is recorded", || !last_backup(&api).is_null());
    let recorded = last_backup(&api);
    broker.kill();
    broker.restart();
    assert_eq!(last_backup(&Api::of(&broker)), recorded);
}

#[test]
fn the_dashboard_tells_clients_from_sockets_and_keeps_drops_and_refusals_across_a_restart() {
    Carrier::none_is_asked_for(); // the dashboard is the same on all transports
    let builder = Broker::builder().nodes(1);
    let mut broker = builder.setting("SessionInboxSize", 3).start();
    let api = Api::of(&broker);
    let mut away = broker.connect(&Connect::persistent(Version::V5, "away"));
    away.subscribe("t", 1);
    away.disconnect();
    broker.wait_metric("bifrust_inbox_sessions_online", 0.0);
    let mut publisher = broker.connect(&Connect::v5("publisher"));
    for _ in 0..10 {
        publisher.publish(&Publish::new("t", "x").qos(1));
    }
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    assert_eq!(api.cli(&["tenant", "suspend", "acme"], "").code, 0);
    broker.refuse(&Connect::v5("suspended").user("acme/user"));
    let _silent = TcpStream::connect(broker.tcp()).expect("a connection");
    until("one of two connections has logged in", || {
        let traffic = api.get("/v1/dashboard").ok()["traffic"].take();
        traffic["clients"] == 1 && traffic["connections"] == 2
    });
    let drops = "bifrust_messages_dropped_total{reason=\"persistent_full\"}";
    broker.wait_metric(drops, 7.0);

    assert!(broker.terminate().success());
    broker.restart();
    let hour = Api::of(&broker).get("/v1/dashboard").ok()["last_hour"].take();
    assert_eq!(hour["dropped"]["persistent_full"], 7);
    assert_eq!(hour["refused_logins"], json!({"denied": 1}));
    let known = json!([hour["known"][0], hour["known"][119]]);
    assert_eq!(known, json!([false, true]));
}
