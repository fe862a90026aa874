//! The dashboard of a node without a cluster. tests/e2e/console/jobs/health.js has that of three nodes.

use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::START_WITHIN;
use bifrust_e2e::{Api, Broker, Carrier};
use serde_json::{Value, json};
use tempfile::TempDir;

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
    assert_eq!((checked.code, &*checked.stdout), (0, "health: healthy\n"));
    let certificate = api.cli_json(&["dashboard"])["certificates"][0].take();
    assert_eq!(
        json!([
            certificate["kind"],
            certificate["name"],
            certificate["expired"]
        ]),
        json!(["file", cert, true])
    );

    let last_backup = |api: &Api| api.get("/v1/dashboard").ok()["last_backup"].take();
    let back_up = |more: &[&str]| {
        let words = [&["backup", "--to", backup.to_str().expect("UTF-8")], more].concat();
        assert_eq!(api.cli(&words, "").code, 0);
    };
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    back_up(&["--tenant", "acme"]);
    assert_eq!(last_backup(&api), Value::Null, "one tenant is only a part");
    back_up(&[]);
    let deadline = Instant::now() + START_WITHIN;
    while last_backup(&api).is_null() {
        assert!(Instant::now() < deadline, "the backup is not recorded");
        std::thread::sleep(Duration::from_millis(20));
    }
    let recorded = last_backup(&api);
    broker.kill();
    broker.restart();
    assert_eq!(last_backup(&Api::of(&broker)), recorded);
}
