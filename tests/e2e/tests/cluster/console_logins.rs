//! Logins to the console, and the port for tenants. `tests/e2e/console` has the tests in a browser.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::process::Command;
use std::time::{Duration, Instant};

use bifrust_e2e::api::Answer;
use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::run_command;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::nodes::free_address;
use bifrust_e2e::{Api, Broker, tools};
use serde_json::{Value, json};

fn log_in(api: &Api, secret: &str) -> Answer {
    api.over_tcp()
        .with_key(secret)
        .post("/v1/login", &json!({}))
}

/// Sends the cookie of a login to a node, as the console does.
fn browser(broker: &Broker, node: usize, login: &Answer) -> Api {
    let line = login
        .header("set-cookie")
        .unwrap_or_else(|| panic!("{}", login.text()));
    assert!(line.contains("; HttpOnly; SameSite=Strict"), "{line}");
    let (_, value) = line.split(';').next().unwrap().split_once('=').unwrap();
    let address = broker.api_of(node);
    let cookie = format!("bifrust_login_{}={value}", address.port());
    let api = Api::at(address).over_tcp().with_header("Cookie", &cookie);
    // Keeps a node with --dev from taking the test for a local administrator.
    api.with_header("X-BifRust-Console", "1")
        .with_header("Via", "1.1 proxy")
}

fn link(api: &Api, wanted: &Value) -> String {
    let link = api.post("/v1/login/links", wanted).ok();
    link["path"]
        .as_str()
        .unwrap()
        .strip_prefix("/console/#login=")
        .unwrap()
        .to_owned()
}

#[test]
fn a_link_works_once_in_the_whole_cluster_and_its_login_ends_with_its_key() {
    let broker = Broker::builder().nodes(3).start();
    let [first, second, third] = [0, 1, 2].map(|node| Api::at(broker.api_of(node)));
    first.post("/v1/tenants", &json!({"name": "acme"})).ok();
    let key = first
        .post("/v1/keys", &json!({"name": "portal", "role": "operator"}))
        .ok();
    let portal = first.with_key(key["secret"].as_str().unwrap());
    portal
        .post("/v1/login/links", &json!({"role": "admin"}))
        .problem(403);
    portal
        .post("/v1/login/links", &json!({"tenant": "none"}))
        .problem(404);
    let secret = link(&portal, &json!({"tenant": "acme", "role": "viewer"}));
    second.with_key(&secret).get("/v1/caller").problem(401);
    assert_eq!(
        third.with_key(&secret).get("/v1/login").ok()["tenant"],
        "acme"
    );
    let login = log_in(&second, &secret);
    for node in [&first, &second, &third] {
        assert!(log_in(node, &secret).problem(401).contains("used already"));
    }

    let console = browser(&broker, 2, &login);
    let expected = json!({"name": "link:portal", "role": "viewer", "tenant": "acme", "default_tenant": "acme"});
    assert_eq!(console.get("/v1/caller").ok(), expected);
    console.get("/v1/nodes").problem(403);
    console
        .post("/v1/tenants/acme/messages", &json!({"topic": "t"}))
        .problem(403);
    console.post("/v1/login/links", &json!({})).problem(403);
    console
        .with_header("Origin", "http://other.example")
        .get("/v1/caller")
        .problem(401);
    let renewed = browser(&broker, 0, &console.post("/v1/login", &json!({})));
    assert_eq!(renewed.get("/v1/caller").ok(), expected);
    assert_eq!(first.delete("/v1/keys/portal").status, 204);
    renewed.get("/v1/caller").problem(401);

    let records = second.list("/v1/audit");
    let is_there = |caller: &str, path: &str| {
        records
            .iter()
            .any(|it| it["caller"] == caller && it["path"] == path)
    };
    assert!(
        is_there("portal", "/v1/login/links") && is_there("acme/link:portal", "/v1/nodes"),
        "{records:?}"
    );
}

#[test]
fn a_login_survives_a_restart_and_a_suspension_but_not_its_tenant() {
    let mut broker = Broker::builder().nodes(1).api(free_address()).start();
    assert!(
        broker
            .log()
            .contains(&format!("console is at http://{}/console/", broker.api()))
    );
    let api = Api::of(&broker);
    for name in ["acme", "other"] {
        api.post("/v1/tenants", &json!({"name": name})).ok();
    }
    let own = api.with_key(&api.create_key("admin", Some("acme")));
    own.post("/v1/login/links", &json!({"tenant": "other"}))
        .problem(403);
    api.post("/v1/tenants/acme/suspend", &json!({})).ok();
    let login = log_in(&api, &link(&api, &json!({"tenant": "acme"})));
    let unused = link(&api, &json!({}));
    broker.kill();
    broker.restart();
    log_in(&api, &unused).problem(401);
    let console = browser(&broker, 0, &login);
    console.get("/v1/tenants/acme").ok();
    console
        .put("/v1/tenants/acme/users/u", &json!({"password": "x"}))
        .problem(403);
    assert_eq!(api.delete("/v1/tenants/acme").status, 204);
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    console.get("/v1/tenants/acme").problem(401);
}

#[test]
fn https_has_hsts_and_accepts_only_the_cookie_with_the_host_prefix() {
    let place = tempfile::TempDir::new().unwrap();
    let (cert, key) = Authority::new("API")
        .of_localhost()
        .write(place.path(), "api");
    let config = format!("[api]\ncert = {cert:?}\nkey = {key:?}\nhosts = ['mqtt.test']");
    let broker = Broker::builder().nodes(1).strict().config(config).start();
    let key = Api::of(&broker).create_key("viewer", None);
    let ask = |method: &str, host: &str, header: &str| {
        let mut curl = tools::command("curl");
        curl.args(["-ski", "--noproxy", "*", "-X", method, "-H", header]);
        curl.args(["-H", "X-BifRust-Console: /", "-H", &format!("Host: {host}")]);
        run_command(curl.arg(format!("https://{}/v1/login", broker.api())), "").stdout
    };
    let bearer = format!("Authorization: Bearer {key}");
    let login = ask("POST", "mqtt.test", &bearer);
    assert!(
        login.contains("strict-transport-security: max-age=86400\r"),
        "{login}"
    );
    assert!(!ask("POST", "localhost", &bearer).contains("strict-transport"));
    let (_, rest) = login.split_once("set-cookie: __Host-").expect(&login);
    let (cookie, _) = rest.split_once(';').unwrap();
    for (prefix, status) in [("__Host-", "HTTP/1.1 200"), ("", "HTTP/1.1 401")] {
        let answer = ask("GET", "mqtt.test", &format!("Cookie: {prefix}{cookie}"));
        assert!(answer.starts_with(status), "{answer}");
    }
}

#[test]
fn with_dev_only_the_console_itself_needs_no_key() {
    let broker = Broker::builder().nodes(1).start();
    let from = |site| {
        Api::of(&broker)
            .over_tcp()
            .with_header("Sec-Fetch-Site", site)
    };
    from("same-origin")
        .with_header("X-BifRust-Console", "1")
        .get("/v1/caller")
        .ok();
    let login = from("same-origin")
        .with_header("X-BifRust-Console", "1")
        .post("/v1/login", &json!({}));
    assert_eq!((login.status, login.header("set-cookie")), (204, None));
    from("same-origin").get("/v1/caller").problem(401);
    from("same-site")
        .with_header("X-BifRust-Console", "1")
        .get("/v1/caller")
        .problem(401);
}

#[test]
fn the_port_for_tenants_serves_their_keys_and_the_console_and_nothing_else() {
    let address = free_address();
    let broker = Broker::builder()
        .nodes(1)
        .env("BIFRUST__API__TENANT_ADDRESS", address.to_string())
        .start();
    let (api, public) = (Api::of(&broker), Api::at(address).over_tcp());
    public
        .with_key(&api.create_key("viewer", Some("acme")))
        .get("/v1/tenants/acme")
        .ok();
    public
        .with_key(&api.create_key("admin", None))
        .get("/v1/tenants/acme")
        .problem(403);
    log_in(&public, &link(&api, &json!({}))).problem(403);
    public.get("/v1/caller").problem(401);
    public.get("/metrics").problem(404);
    let page = public.get("/console/");
    let policy = page.header("content-security-policy").unwrap();
    assert!(
        policy.contains("script-src 'self';") && !policy.contains("unsafe"),
        "{policy}"
    );
    let known = public.with_header("If-None-Match", page.header("etag").unwrap());
    assert_eq!(
        [
            known.get("/console/").status,
            known.get("/console/main.js").status
        ],
        [304, 200]
    );
}

#[test]
fn the_common_lines_of_the_docs_page_work() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let (page, key) = (api.get("/docs").text(), api.create_key("admin", None));
    let lines = page.split("<pre class=\"common\">").skip(1);
    let lines: Vec<_> = lines
        .map(|rest| rest.split_once("</pre>").unwrap().0)
        .collect();
    assert!(lines.len() >= 5, "{page}");
    for line in lines {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{line} --fail-with-body --noproxy '*'")]);
        shell
            .env("API", format!("http://{}", broker.api()))
            .env("KEY", &key);
        let output = run_command(&mut shell, "");
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    assert_eq!(
        page.matches("<details>").count(),
        page.matches("<pre>curl").count()
    );
}

#[test]
fn a_flood_of_logins_neither_fills_the_audit_log_nor_pushes_out_changes() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let key = api.create_key("viewer", None);
    for _ in 0..300 {
        assert_eq!(log_in(&api, &key).status, 204);
    }
    let records = api.list("/v1/audit?limit=1000");
    assert!(records.iter().any(|it| it["path"] == "/v1/keys"));
    assert!(broker.log().matches("/v1/login").count() < 300);
}

#[test]
fn views_of_the_login_page_and_renewals_take_no_room_from_logins_in_the_audit_log() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    let key = api.create_key("viewer", None);
    let console = browser(&broker, 0, &log_in(&api, &key));
    assert_eq!(console.post("/v1/login", &json!({})).status, 204);
    // Through a proxy, so that the node does not take the visitor for its own user.
    let monitor = api.over_tcp().with_header("X-Forwarded-For", "192.0.2.1");
    monitor.get("/v1/health").problem(401);
    let visitor = monitor.with_header("X-BifRust-Console", "/");
    visitor.get("/v1/caller").problem(401);
    // A change is answered when its record, and those before it, are stored.
    api.create_key("admin", None);
    let records = api.list("/v1/audit");
    let paths = records.iter().map(|it| it["path"].as_str());
    let paths = Vec::from_iter(paths.flatten().filter(|it| *it != "/v1/keys"));
    assert_eq!(paths, ["/v1/login"]);
}

#[test]
fn denied_requests_push_no_login_out_of_the_audit_log() {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    api.post("/v1/tenants", &json!({"name": "acme"})).ok();
    for tenant in [None, Some("acme")] {
        assert_eq!(log_in(&api, &api.create_key("viewer", tenant)).status, 204);
    }
    // A node records only a few denials of one address or key in a period, but all invalid requests, which share their section.
    let stranger = api.over_tcp().with_key("bfr_wrong");
    stranger.post("/v1/login", &json!({})).problem(401);
    for _ in 0..200 {
        api.post("/v1/tenants", &json!({"name": "/"})).problem(400);
    }
    let statuses = || {
        let records = api.list("/v1/audit?limit=1000");
        let logins = records.iter().filter(|it| it["path"] == "/v1/login");
        Vec::from_iter(logins.filter_map(|it| it["status"].as_u64()))
    };
    let deadline = Instant::now() + PATIENCE;
    while statuses().contains(&401) {
        assert!(Instant::now() < deadline, "the section has not overflowed");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(statuses(), [204, 204]);
}
