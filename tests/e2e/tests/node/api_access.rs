//! Who reaches the management API, and how: the Unix socket, keys, roles, host names, TLS, limits, the audit log.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{self, UnixListener};
use std::process::Command;
use std::time::{Duration, Instant};

use bifrust_e2e::api::{Answer, operations};
use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{Output, bifrust, run_cli, run_command};
use bifrust_e2e::{Api, Broker, tools};
use serde_json::{Value, json};
use tempfile::TempDir;

const ROLES: [&str; 3] = ["viewer", "operator", "admin"];

fn start(api_section: &str) -> Broker {
    let builder = Broker::builder().nodes(1).strict();
    builder.config(format!("[api]\n{api_section}")).start()
}

#[track_caller]
fn refused(output: &Output, words: &str) {
    assert!(
        output.code == 1 && output.stderr.contains(words),
        "{output:?}"
    );
}

/// Calls an operation for a tenant, with values that name nothing.
fn call(api: &Api, method: &str, path: &str, tenant: &str) -> Answer {
    let segments = path.split('/').map(|segment| match segment {
        "{tenant}" => tenant,
        _ if segment.starts_with('{') => "1",
        _ => segment,
    });
    // The unknown parameter makes the node refuse an allowed request, before it has an effect.
    let path = segments.collect::<Vec<_>>().join("/") + "?probe=1";
    api.with_header("tenant_id", tenant)
        .send(method, &path, b"")
}

#[test]
fn each_operation_is_reachable_only_by_the_roles_that_the_document_names() {
    let broker = start("requests_per_second = 100000");
    let api = Api::of(&broker);
    api.post("/v1/tenants", &json!({"name": "own"})).ok();
    let keys = [None, Some("own")]
        .map(|scope| ROLES.map(|role| (role, scope, api.create_key(role, scope))));
    let document = api.get("/openapi.json").ok();
    let all = operations(&document);
    assert!(all.len() > 60, "{}", all.len());
    for (method, path, operation) in all {
        let marks = &operation["security"][0]["key"];
        let rank = |role: &str| ROLES.iter().position(|one| *one == role).expect("a role");
        let lowest = rank(marks[0].as_str().expect("a role"));
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let names_tenant = path.contains("{tenant}")
            || parameters.into_iter().any(|one| one["name"] == "tenant_id");
        for (role, scope, key) in keys.iter().flatten() {
            for tenant in ["own", "other"] {
                let is_in_scope = match (scope, marks[1].as_str()) {
                    (None, _) | (_, Some("filtered")) => true,
                    (_, Some(_)) => false,
                    (_, None) => names_tenant && tenant == "own",
                };
                let answer = call(&api.with_key(key), &method, &path, tenant);
                let expected = if rank(role) >= lowest && is_in_scope {
                    400
                } else {
                    403
                };
                assert_eq!(
                    answer.status, expected,
                    "{method} {path}, {role} of {scope:?} for {tenant}"
                );
                assert_eq!(
                    answer.text().contains("probe"),
                    expected == 400,
                    "{}",
                    answer.text()
                );
            }
        }
        for stranger in [api.over_tcp(), api.with_key("wrong")] {
            let status = call(&stranger, &method, &path, "own").status;
            assert!([401, 429].contains(&status), "{method} {path}: {status}");
        }
    }
}

#[test]
fn only_the_socket_needs_no_key_and_in_development_also_loopback() {
    let broker = start("");
    let api = Api::of(&broker);
    assert_eq!(api.get("/v1/caller").ok()["role"], "admin");
    let answer = api.over_tcp().get("/v1/caller");
    assert!(answer.problem(401).contains("bifrust key create"));
    assert_eq!(answer.header("www-authenticate"), Some("Bearer"));
    // A wrong key is not ignored where none is needed.
    api.with_header("Authorization", "Bearer wrong")
        .get("/v1/caller")
        .problem(401);
    api.with_header("Authorization", "Basic YTpi")
        .get("/v1/caller")
        .problem(401);
    for open in ["/healthz", "/metrics", "/docs", "/openapi.json"] {
        assert_eq!(api.over_tcp().get(open).status, 200, "{open}");
    }

    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker).over_tcp();
    assert_eq!(api.get("/v1/caller").ok()["default_tenant"], "dev");
    for (name, value) in [
        ("Origin", "http://page.example"),
        ("Sec-Fetch-Site", "cross-site"),
        ("X-Forwarded-For", "192.0.2.7"),
    ] {
        api.with_header(name, value).get("/v1/caller").problem(401);
    }
}

#[test]
fn another_user_of_the_machine_needs_a_key() {
    let broker = Broker::builder().nodes(1).start();
    let place = TempDir::new().expect("a folder");
    let copy = place.path().join("bifrust");
    fs::copy(bifrust(), &copy).expect("the program is copied");
    fs::set_permissions(place.path(), fs::Permissions::from_mode(0o755)).expect("our own");
    let address = broker.api().to_string();
    let mut status = tools::as_other_user(&copy);
    status.args(["status", "--api", &address]);
    refused(&run_command(&mut status, ""), "needs an API key");
    let key = Api::of(&broker).create_key("viewer", None);
    assert_eq!(run_command(status.env("BIFRUST_API_KEY", key), "").code, 0);

    let mut curl = tools::as_other_user("curl".as_ref());
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "--abstract-unix-socket",
        &format!("bifrust-api-{address}"),
    ]);
    let output = run_command(curl.arg("http://localhost/v1/caller"), "");
    assert!(output.stdout.contains("\"status\":401"), "{output:?}");
}

#[test]
fn a_node_starts_although_the_name_of_its_socket_is_taken() {
    let address = bifrust_e2e::nodes::free_address();
    let name = net::SocketAddr::from_abstract_name(format!("bifrust-api-{address}"));
    let _taken = UnixListener::bind_addr(&name.expect("a name")).expect("a free name");
    let broker = Broker::builder().nodes(1).api(address).start();
    assert!(broker.log().contains("could not open the Unix socket"));
    Api::of(&broker).over_tcp().get("/v1/caller").ok();
}

#[test]
fn unknown_host_names_are_refused() {
    let broker = start("hosts = [\"mqtt.example\"]");
    let api = Api::of(&broker);
    let api = api.with_key(&api.create_key("viewer", None));
    for host in [
        "localhost:1",
        "MQTT.example",
        "mqtt.example.:443",
        "10.0.0.1",
        "[::1]:8091",
    ] {
        api.with_header("Host", host).get("/v1/caller").ok();
    }
    for host in ["page.example", "localhost.page.example", ""] {
        let answer = api.with_header("Host", host).get("/v1/caller");
        assert!(answer.problem(421).contains("api.hosts"), "{host}");
    }
    assert_eq!(
        api.with_header("Host", "page.example")
            .get("/metrics")
            .status,
        200
    );
}

#[test]
fn mistakes_in_a_request_are_problem_documents() {
    let broker = start("");
    let api = Api::of(&broker);
    assert!(api.get("/v1/nothing").problem(404).contains("/docs"));
    assert!(api.delete("/v1/nodes").problem(405).contains("GET"));
    assert!(api.get("/v1/tenants?limt=1").problem(400).contains("limit"));
    assert!(
        api.get("/v1/tenants?limit=0")
            .problem(400)
            .contains("1 to 1000")
    );
    assert!(
        api.get("/v1/tenants/a%20b")
            .problem(400)
            .contains("is not a tenant name")
    );
    assert!(
        api.send("POST", "/v1/tenants", b"{\n\"name\": 1}")
            .problem(400)
            .contains("line 2")
    );
    api.send("POST", "/v1/tenants", &vec![b' '; 5 << 20])
        .problem(413);
    api.send(
        "POST",
        "/v1/tenants",
        "\u{feff}{\"name\": \"a\"}\r\n".as_bytes(),
    )
    .ok();
}

#[test]
fn the_keys_of_a_tenant_share_a_rate_limit_that_does_not_concern_others() {
    let broker = start("requests_per_second = 2");
    let api = Api::of(&broker);
    api.post("/v1/tenants", &json!({"name": "loud"})).ok();
    let loud: Vec<_> = (0..30)
        .map(|_| api.create_key("viewer", Some("loud")))
        .collect();
    let quiet = api.with_key(&api.create_key("viewer", None));
    let answers = loud.iter().map(|key| api.with_key(key).get("/v1/caller"));
    let limited = answers
        .into_iter()
        .find(|answer| answer.status != 200)
        .expect("a refusal");
    assert!(limited.problem(429).contains("api.requests_per_second"));
    assert_eq!(limited.header("retry-after"), Some("1"));
    quiet.get("/v1/caller").ok();
    assert_eq!(
        broker.metric("bifrust_api_requests_total{outcome=\"limited\"}"),
        1.0
    );
}

#[test]
fn a_key_that_loses_its_tenant_during_a_request_changes_nothing() {
    let broker = start("");
    let api = Api::of(&broker);
    let key = api.create_key("admin", Some("acme"));
    let body = r#"{"name": "heir", "role": "admin"}"#;
    let mut slow = TcpStream::connect(broker.api()).expect("the API accepts");
    let head = format!(
        "POST /v1/keys HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\nExpect: 100-continue\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    slow.write_all(head.as_bytes()).expect("open");
    let mut interim = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
    slow.read_exact(&mut interim)
        .expect("the guard has let it pass");

    api.post("/v1/tenants/acme/suspend", &json!({})).ok();
    api.with_key(&key).get("/v1/keys").ok();
    let change = api.with_key(&key).send("POST", "/v1/keys", body.as_bytes());
    assert!(change.problem(403).contains("suspended"));
    api.delete("/v1/tenants/acme").ok();
    // Longer than a connection may be silent between two requests.
    std::thread::sleep(Duration::from_secs(6));
    slow.write_all(body.as_bytes()).expect("open");
    let mut answer = String::new();
    slow.read_to_string(&mut answer).expect("text");
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    api.get("/v1/tenants/acme").problem(404);
}

/// Waits until the file has this many records.
fn records(file: &std::path::Path, count: usize) -> Vec<Value> {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let text = fs::read_to_string(file).unwrap_or_default();
        if text.matches('\n').count() >= count {
            return text
                .lines()
                .map(|line| serde_json::from_str(line).expect("JSON"))
                .collect();
        }
        assert!(Instant::now() < until, "{text}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn changes_and_denials_are_in_the_audit_log() {
    let place = TempDir::new().expect("a folder");
    let file = place.path().join("audit.jsonl");
    let broker = start(&format!("audit_file = {:?}", file.display().to_string()));
    let api = Api::of(&broker);
    let key = api.create_key("viewer", None);
    api.with_key(&key).get("/v1/tenants").ok();
    api.with_key(&key)
        .post("/v1/tenants", &json!({"name": "a"}))
        .problem(403);
    api.with_key("wrong").get("/v1/tenants").problem(401);
    let found = records(&file, 3);
    let seen = |record: &Value| {
        json!([
            record["role"],
            record["from"],
            record["path"],
            record["status"]
        ])
    };
    assert_eq!(
        found.iter().map(seen).collect::<Value>(),
        json!([
            ["admin", "socket", "/v1/keys", 201],
            ["viewer", "127.0.0.1", "/v1/tenants", 403],
            [null, "127.0.0.1", "/v1/tenants", 401],
        ])
    );
    assert_eq!(broker.log().matches("bifrust::audit").count(), 3);
    assert!(!(broker.log() + &json!(found).to_string()).contains(&key));

    // While the file cannot be written, records wait; once too many do, changes are refused. None is lost.
    fs::rename(&file, place.path().join("rotated")).expect("our own");
    fs::create_dir(&file).expect("our own");
    let change = || api.post("/v1/cluster/resume", &json!({}));
    let waiting = (0..5000).take_while(|_| change().status != 503).count();
    assert!(change().problem(503).contains("api.audit_file"));
    api.get("/v1/tenants").ok();
    fs::remove_dir(&file).expect("our own");
    assert_eq!(records(&file, waiting).len(), waiting);
    assert_ne!(change().status, 503);
}

#[test]
fn audit_logs_say_what_changed_without_secrets_and_survive_a_crash() {
    let place = TempDir::new().expect("a folder");
    let file = place.path().join("audit.jsonl");
    let mut broker = start(&format!("audit_file = {:?}", file.display().to_string()));
    let api = Api::of(&broker);
    let key = api.create_key("admin", Some("acme"));
    let (acme, user) = (api.with_key(&key), "/v1/tenants/acme/users/bob");
    acme.put(user, &json!({"password": "SECRET", "publish": ["a"]}))
        .ok();
    acme.put(user, &json!({"password": "SECRET2", "publish": ["b"]}))
        .ok();
    acme.put(
        "/v1/tenants/acme/clients/c%2F1/session",
        &json!({"user": "bob"}),
    )
    .ok();
    let message = json!({"topic": "t", "payload": "SECRET", "qos": 1});
    acme.post("/v1/tenants/acme/messages", &message).ok();
    let document = json!({"tenants": {"acme": {"weight": 2}, "other": {"weight": 3}}});
    api.post("/v1/state/apply", &document).ok();
    let lines = records(&file, 7);
    assert_eq!(
        lines[1]["changes"][0]["fields"][0],
        json!({"name": "role", "before": null, "after": "admin"})
    );
    assert_eq!(
        lines[5]["fields"],
        json!({"topic": "t", "payload": "(hidden)", "qos": 1})
    );
    assert_eq!(lines[6]["changes"].as_array().map(Vec::len), Some(2));
    let everything = json!([lines, api.list("/v1/audit"), broker.log()]).to_string();
    assert!(
        !["SECRET", "argon2", &key]
            .iter()
            .any(|it| everything.contains(it))
    );

    broker.kill();
    broker.restart();
    let api = Api::of(&broker);
    let mut stored = api.with_key(&key).list("/v1/tenants/acme/audit");
    stored.retain(|it| it["subject"] != "topic t of tenant acme"); // No response waits for such a record.
    let subjects: Vec<_> = stored[..3].iter().map(|it| &it["subject"]).collect();
    assert_eq!(
        subjects,
        [
            "tenant acme",
            "client c/1 of tenant acme",
            "user bob of tenant acme"
        ]
    );
    assert_eq!(stored.len(), 6);
    assert!(!json!(stored).to_string().contains("other"));
    let table = api.cli(&["audit", "--tenant", "acme"], "").stdout;
    assert!(
        table.contains(r#"password_hash=(hidden) -> (hidden), publish=["a"] -> ["b"]"#),
        "{table}"
    );
}

/// The status code of a POST request over TCP.
fn post_with_curl(broker: &Broker, path: &str) -> String {
    let mut curl = tools::command("curl");
    curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-XPOST"]);
    curl.args(["-w", "%{http_code}"]);
    run_command(curl.arg(format!("http://{}{path}", broker.api())), "").stdout
}

/// The node cannot tell curl from a TCP forwarder that runs as the node's user.
#[test]
fn the_nodes_user_gets_no_backup_over_tcp_without_a_key_but_commands_need_none() {
    let broker = start("");
    for path in ["/backup", "/restore/acme", "/cluster/leave"] {
        assert_eq!(post_with_curl(&broker, path), "404", "{path}");
        assert_eq!(post_with_curl(&broker, &format!("/v1{path}")), "401");
    }
    let file = broker.home().join("backup").display().to_string();
    let backup = Api::of(&broker).cli(&["backup", "--to", &file], "");
    assert_eq!(backup.code, 0, "{backup:?}");
}

/// With the feature `raw_value`, which a program that embeds the broker may turn on, `serde_json` parses the value of such
/// a member without its limit of depth.
#[test]
fn the_reserved_names_of_serde_json_are_refused_in_bodies_and_documents() {
    const NAME: &str = "$serde_json::private::RawValue";
    let broker = start("");
    let api = Api::of(&broker);
    let settings = json!({"MaxTopicLevels": {NAME: "8"}});
    let document = json!({"tenants": {"a": {"settings": settings}}});
    let in_toml = format!("[tenants.a.settings]\nMaxTopicLevels = [{{'{NAME}' = '8'}}]");
    for answer in [
        api.post("/v1/tenants", &json!({"name": "a", "settings": settings})),
        api.post("/v1/state/apply", &document),
        api.send("POST", "/v1/state/apply", in_toml.as_bytes()),
    ] {
        let detail = answer.problem(400);
        assert!(detail.contains("must not begin with"), "{detail}");
    }
}

#[test]
fn mistakes_in_the_section_api_prevent_the_start() {
    for (section, words) in [
        ("audit_file = \"missing/audit\"", "api.audit_file"),
        ("cert = \"a.pem\"", "add api.key"),
        ("cert = \"a.pem\"\nkey = \"b.pem\"", "a.pem"),
        ("hosts = [\"a.example:8091\"]", "without a port"),
    ] {
        let (status, log) = Broker::builder()
            .config(format!("[api]\n{section}"))
            .run_to_end();
        assert!(
            status.code() == Some(2) && log.contains(words),
            "{status}: {log}"
        );
    }
}

#[test]
fn commands_reach_a_node_over_tls_with_a_context() {
    let place = TempDir::new().expect("a folder");
    let path = |name: &str| place.path().join(name).display().to_string();
    let authority = Authority::new("API");
    let (cert, key) = authority.of_localhost().write(place.path(), "api");
    fs::write(path("ca.pem"), authority.pem()).expect("our own");
    fs::write(path("other.pem"), Authority::new("other").pem()).expect("our own");
    let broker = start(&format!("cert = {cert:?}\nkey = {key:?}"));
    let address = broker.api().to_string();
    assert_eq!(
        run_cli(&["status", "--api", &address], "").code,
        0,
        "over the socket"
    );
    let secret = Api::of(&broker).create_key("admin", None);
    fs::write(path("key"), format!("\u{feff}{secret}\r\n")).expect("our own");

    let run = |line: &str| {
        let mut command = Command::new(bifrust());
        command
            .current_dir(place.path())
            .env("XDG_CONFIG_HOME", place.path());
        run_command(command.args(line.split(' ')), "")
    };
    let url = format!("https://localhost:{}", broker.api().port());
    refused(
        &run(&format!("status --api {address} --api-key-file key")),
        "https://",
    );
    refused(
        &run(&format!(
            "status --api {url} --api-key-file key --cafile other.pem"
        )),
        "--cafile",
    );
    refused(
        &run("status --context prod"),
        "there is no context \"prod\"",
    );
    for line in [
        &format!("context add prod --api {url} --api-key-file key --cafile ca.pem"),
        "status --context prod",
        "context use prod",
        "status",
        "backup --context prod --to backup",
    ] {
        let output = run(line);
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    assert!(
        broker
            .log()
            .contains("from=\"127.0.0.1\" method=\"POST\" path=\"/v1/backup\"")
    );
    let listed = run("context list -o json").stdout;
    assert!(
        listed.contains("\"is_current\": true") && !listed.contains(&secret),
        "{listed}"
    );
    let mode = fs::metadata(path("bifrust/contexts.toml"))
        .expect("saved")
        .permissions()
        .mode();
    assert_eq!(mode & 0o077, 0, "{mode:o}");
    assert_eq!(run("context remove prod").code, 0);
    assert_eq!(run("context list -o json").stdout, "[]\n");
}
