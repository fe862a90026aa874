//! Traces and explanations, through the API and its commands.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bifrust_e2e::api::{Api, encoded};
use bifrust_e2e::broker::{bifrust, run_cli};
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::nodes::wait_for_voters;
use bifrust_e2e::{Broker, Client, Connect, Filter, Properties, Publish, Version, Will, wire};
use serde_json::{Value, json};
use tempfile::TempDir;

const TRACES: &str = "/v1/tenants/dev/traces";

/// Starts a trace and returns its path.
fn trace(api: &Api, wanted: &Value) -> String {
    let started = api.post(TRACES, wanted).ok();
    format!("{TRACES}/{}", started["id"].as_str().expect("an id"))
}

fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what} did not come");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Reads at least `count` entries in small pages, from one node after the other.
fn entries(apis: &[Api], trace: &str, count: usize) -> Vec<Value> {
    let (mut all, mut after, mut apis) = (Vec::new(), String::new(), apis.iter().cycle());
    until(&format!("entry {count}"), || {
        let page = apis
            .next()?
            .get(&format!("{trace}/entries?limit=3{after}"))
            .ok();
        assert_eq!(page["lost"], 0);
        all.extend_from_slice(page["items"].as_array()?);
        after = format!("&after={}", page["next"].as_str()?);
        (all.len() >= count).then(|| all.clone())
    })
}

/// These members of each item, joined by spaces.
fn lines(items: &[Value], members: &[&str]) -> Vec<String> {
    let line = |item: &Value| {
        let texts = members.iter().filter_map(|member| item[member].as_str());
        texts.collect::<Vec<_>>().join(" ")
    };
    items.iter().map(line).collect()
}

#[test]
fn a_trace_has_each_step_of_its_client_and_nothing_of_others() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let path = trace(&api, &json!({"client_id": "c"}));
    let mut stranger = broker.connect(&Connect::v5("c").user("other/u"));
    stranger.publish(&Publish::new("secret", "x").qos(1));
    broker.connect(&Connect::v5("d")).subscribe("t", 0);
    broker.refuse(&Connect::v5("c").will(Will::new("bad/#", "")));
    let mut client = broker.connect(&Connect::v5("c").will(Will::new("gone", "bye")));
    client.subscribe("own", 1);
    client.publish(&Publish::new("own", "ä".repeat(40)).qos(1));
    client.receive();
    assert_eq!(client.publish(&Publish::new("$SYS/x", "").qos(1)), 0x87);
    client.unsubscribe(&["own"]);
    client.cut();
    let all = entries(std::slice::from_ref(&api), &path, 13);
    let expected = [
        "refused topic name invalid",
        "connected",
        "subscribed own granted QoS 1",
        "published own",
        "delivered own",
        "answered own success",
        "acknowledged own success",
        "published $SYS/x",
        "denied $SYS/x not authorized",
        "answered $SYS/x not authorized",
        "unsubscribed own success",
        "disconnected",
        "will gone",
    ];
    assert_eq!(lines(&all, &["step", "topic", "reason"]), expected);
    assert_eq!(all[3]["payload_start"], "ä".repeat(32));
    assert_eq!(all[3]["payload_bytes"], 80);
    let foreign = path.replace("/dev/", "/other/");
    api.get(&format!("{foreign}/entries")).problem(404);
    api.delete(&foreign).problem(404);
    api.delete(&path).ok();
    api.get(&format!("{path}/entries")).problem(404);
}

#[test]
fn traces_are_limited_in_number_size_and_time() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    for wrong in [
        json!({}),
        json!({"filter": "a/#/b"}),
        json!({"client_id": ""}),
        json!({"client_id": "c".repeat(8_193)}),
        json!({"filter": "#", "duration_seconds": 3601}),
    ] {
        api.post(TRACES, &wrong).problem(400);
    }
    let short = trace(&api, &json!({"filter": "#", "duration_seconds": 1}));
    assert!(api.list(&format!("{short}/entries")).is_empty());
    let wanted = json!({"filter": "#", "duration_seconds": 600});
    let paths = [(); 4].map(|()| trace(&api, &wanted));
    assert!(api.post(TRACES, &wanted).problem(409).contains("4 running"));
    assert_eq!(api.list(TRACES).len(), 4);
    let mut client = broker.connect(&Connect::v5("c"));
    client.send(&Publish::new("t", "x").encode(Version::V5).repeat(10_000));
    client.ping();
    let (mut read, mut lost, mut after) = (0, 0, String::new());
    while read + lost < 10_000 {
        let page = api
            .get(&format!("{}/entries?limit=1000{after}", paths[0]))
            .ok();
        let count = page["items"].as_array().expect("items").len() as u64;
        assert!(count > 0, "{read} read and {lost} lost");
        (read, lost) = (
            read + count,
            lost + page["lost"].as_u64().expect("a number"),
        );
        after = format!("&after={}", page["next"].as_str().expect("a cursor"));
    }
    assert!(
        read + lost == 10_000 && lost > 0 && read > 3_000,
        "{read} {lost}"
    );
    api.get(&format!("{}/entries?after=x", paths[0]))
        .problem(400);
}

#[test]
fn the_command_prints_json_lines_and_deletes_its_trace_when_interrupted() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut command = Command::new(bifrust());
    command.args([
        "trace",
        "--topic",
        "a/+",
        "-o",
        "json",
        "--api",
        &broker.api().to_string(),
    ]);
    let mut child = (command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn())
    .expect("the program");
    let mut stderr = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    assert!(
        stderr
            .next()
            .expect("a line")
            .expect("text")
            .starts_with("tracing for 1m")
    );
    for topic in ["b/1", "a/1"] {
        api.post("/v1/tenants/dev/messages", &json!({"topic": topic}))
            .ok();
    }
    let mut stdout = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let entry: Value =
        serde_json::from_str(&stdout.next().expect("a line").expect("text")).expect("JSON");
    assert_eq!(lines(&[entry], &["step", "topic"]), ["published a/1"]);
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
    assert!(child.wait().expect("an exit code").success());
    assert!(api.list(TRACES).is_empty());
    assert_eq!(
        api.cli(&["trace", "--client", "c", "--for", "1s"], "").code,
        0
    );
}

fn findings(api: &Api, tenant: &str, question: &str) -> Vec<Value> {
    let answer = api
        .get(&format!("/v1/tenants/{tenant}/explain/{question}"))
        .ok();
    answer["findings"].as_array().expect("findings").clone()
}

/// Waits for a finding such as "problem refused", and returns its text and advice.
fn finding(api: &Api, tenant: &str, question: &str, wanted: &str) -> String {
    until(&format!("{wanted} for {question}"), || {
        let all = findings(api, tenant, question);
        let at = lines(&all, &["level", "code"])
            .iter()
            .position(|it| it == wanted)?;
        lines(&all[at..=at], &["text", "advice"]).pop()
    })
}

#[test]
fn refusals_ends_and_missing_permissions_are_explained() {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml").display().to_string();
    let add = [
        "user",
        "add",
        "--file",
        &file,
        "--tenant",
        "acme",
        "--user",
        "u",
        "--publish",
        "up/#",
        "--subscribe",
        "#",
    ];
    assert_eq!(run_cli(&add, "right").code, 0);
    let config = format!("[auth]\nfile = {file:?}\n");
    let broker = Broker::builder().strict().config(config).start();
    let api = Api::of(&broker);
    let connect = |id, password| Connect::v5(id).user("acme/u").password(password);
    // No client has connected yet, so only the users file knows acme.
    for (tenant, is_unknown) in [("acme", false), ("default", false), ("amce", true)] {
        let listed = api.cli(&["client", "list", "--tenant", tenant], "");
        assert_eq!(
            (listed.code, listed.stderr.contains("does not exist")),
            (0, is_unknown),
            "{listed:?}"
        );
    }
    let about = "client?client_id=c";
    finding(&api, "acme", about, "warning no_history");
    for _ in 0..3 {
        assert_eq!(broker.refuse(&connect("c", "wrong")), 0x86);
    }
    let text = until("the third refusal", || {
        Some(finding(&api, "acme", about, "problem refused")).filter(|it| it.contains("3 times"))
    });
    assert!(
        text.contains("0x86") && text.contains("bifrust user list"),
        "{text}"
    );
    let foreign = lines(&findings(&api, "other", about), &["code"]);
    assert_eq!(
        foreign,
        ["not_connected", "no_history", "history_begins", "no_tenant"]
    );

    let mut first = broker.connect(&connect("c", "right"));
    let mut second = broker.connect(&connect("c", "right"));
    first.expect_disconnect(0x8e);
    assert!(finding(&api, "acme", about, "warning disconnected").contains("two devices"));
    finding(&api, "acme", about, "ok connected");
    let message = |topic| format!("message?topic={topic}&to=c&from=c");
    finding(&api, "acme", &message("up/1"), "ok publish_allowed");
    finding(
        &api,
        "acme",
        &message("down/1"),
        "problem publish_forbidden",
    );
    assert_eq!(second.publish(&Publish::new("down/1", "").qos(1)), 0x87);
    second.send(&[0xff, 0xff, 0xff, 0xff, 0xff]);
    assert!(finding(&api, "acme", about, "problem disconnected").contains("0x81"));
    assert!(finding(&api, "acme", &message("down/1"), "warning denied").contains("down/1"));
    let output = api.cli(&["explain", "client", "c", "--tenant", "acme"], "");
    assert!(
        output.code == 0
            && output
                .stdout
                .contains("problem  The client was disconnected"),
        "{output:?}"
    );
}

#[test]
fn each_reason_for_a_missing_message_is_found() {
    let broker = Broker::builder().setting("SessionInboxSize", 2).start();
    let api = Api::of(&broker);
    let mut live = broker.connect(&Connect::v5("live"));
    let filters = [
        Filter::new("Home/+", 0),
        Filter::new("own", 0).no_local(),
        Filter::new("$share/g/work", 0),
    ];
    live.subscribe_all(&filters);
    let mut away = broker.connect(&Connect::persistent(Version::V5, "away"));
    away.subscribe_all(&[Filter::new("zero", 0), Filter::new("one", 1)]);
    away.disconnect();
    let find = |topic: &str, rest: &str, wanted| {
        finding(
            &api,
            "dev",
            &format!("message?topic={}&{rest}", encoded(topic)),
            wanted,
        )
    };
    find("a/#", "to=live", "problem publish_invalid");
    find("t", "to=nobody", "problem no_session");
    find("home/a", "to=live", "problem no_subscription");
    assert!(find("home/a", "to=live", "warning near_subscription").contains("lower case"));
    find("own", "to=live&from=live", "problem no_local");
    find("work", "to=live", "warning shared_subscription");
    find("zero", "to=away", "problem qos0_offline");
    find("one", "to=away&qos=0", "problem qos0_offline");
    find("one", "to=away", "warning offline");
    find("one", "to=away", "ok queue_has_room");
    for _ in 0..3 {
        live.publish(&Publish::new("one", "x").qos(1));
    }
    assert!(find("one", "to=away", "problem queue_full").contains("2 of 2"));
    assert!(find("one", "to=away", "warning dropped").contains("refused the newest"));
    let full = api.cli_json(&["explain", "client", "away"]).to_string();
    assert!(full.contains("queue is full: 2 of 2"), "{full}");
    api.cli(&["client", "limit", "away", "--max-messages", "5"], "");
    assert!(find("one", "to=away", "ok queue_has_room").contains("2 of 5"));
    let fine = api.cli_json(&["explain", "message", "--topic", "Home/a", "--to", "live"]);
    let levels = lines(fine["findings"].as_array().expect("findings"), &["level"]);
    assert_eq!(levels, ["ok"; 5]);
    assert_eq!(api.cli(&["client", "kick", "live"], "").code, 0);
    let kicked = finding(&api, "dev", "client?client_id=live", "problem disconnected");
    assert!(kicked.contains("audit log"), "{kicked}");
    api.cli_json(&["tenant", "suspend", "dev"]);
    find("one", "to=away", "problem tenant_suspended");
    api.get("/v1/tenants/dev/explain/message?topic=t&to=live&qos=7")
        .problem(400);
}

/// Waits until the tenant's problems have exactly these numbers of messages, by the reason of their drop.
fn expect_losses(api: &Api, expected: &Value) {
    until(&format!("the losses {expected}"), || {
        let causes = api.list("/v1/tenants/dev/problems");
        let counts = causes.iter().filter_map(|cause| {
            let reason = cause["examples"][0]["drop_reason"].as_str()?;
            Some((reason.to_owned(), cause["count"].clone()))
        });
        (Value::Object(counts.collect()) == *expected).then_some(())
    });
}

/// Leaves a persistent session with this subscription.
fn leave_session(node: SocketAddr, client: &str, filter: &str) {
    let mut away = Client::connect(node, &Connect::persistent(Version::V5, client));
    away.subscribe(filter, 1);
    away.disconnect();
}

/// Waits until the client's last connection has ended for this reason, and returns its record.
fn last_disconnect(api: &Api, client: &str, reason: &str) -> Value {
    until(&format!("{reason} of {client}"), || {
        let answer = api.get(&format!(
            "/v1/tenants/dev/explain/client?client_id={client}"
        ));
        let last = (answer.status == 200).then(|| answer.ok()["last_disconnect"].take());
        last.filter(|last| last["reason"] == reason)
    })
}

#[test]
fn losses_are_counted_in_messages() {
    let builder = Broker::builder().setting("SessionInboxSize", 2);
    let broker = builder.setting("MaxGroupFanout", 1).start();
    let api = Api::of(&broker);
    for (client, filter) in [("a", "own"), ("b", "both"), ("c", "both")] {
        leave_session(broker.tcp(), client, filter);
        last_disconnect(&api, client, "disconnect");
    }
    let mut member = broker.connect(&Connect::v5("member"));
    member.subscribe_all(&["$share/a/g", "$share/b/g", "$share/c/g"].map(|it| Filter::new(it, 0)));
    let mut writer = broker.connect(&Connect::v5("writer"));
    for (topic, count) in [("own", 1000), ("both", 100), ("$SYS/x", 30), ("g", 20)] {
        writer.send(&Publish::new(topic, "x").encode(Version::V5).repeat(count));
    }
    for _ in 0..12 {
        writer.publish(&Publish::new("own", "x").qos(1));
    }
    api.post("/v1/tenants/dev/messages", &json!({"topic": "g"}))
        .ok();
    api.delete("/v1/tenants/dev/clients/a").ok();
    expect_losses(
        &api,
        &json!({"offline_qos0": 1200, "refused": 30, "group_fanout": 42, "persistent_full": 10, "session_ended": 2}),
    );
    let said = api.cli(&["explain", "client", "a"], "").stdout;
    for words in ["lost 10 messages", "normal DISCONNECT"] {
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn each_end_of_a_connection_is_remembered_and_a_session_stores_it() {
    let mut broker = Broker::start();
    let api = Api::of(&broker);
    for kind in ["transient", "stored"] {
        let connect = |id: &str| match kind {
            "stored" => Connect::persistent(Version::V5, id),
            _ => Connect::v5(id),
        };
        let silent = format!("{kind}-silent");
        let _silent = broker.connect(&connect(&silent).keep_alive(1));
        let mut first = broker.connect(&connect(kind));
        let second = broker.connect(&connect(kind));
        first.expect_disconnect(0x8e);
        assert_eq!(
            last_disconnect(&api, kind, "taken_over")["reason_code"],
            0x8e
        );
        second.cut();
        last_disconnect(&api, kind, "connection_lost");
        let _kicked = broker.connect(&connect(kind));
        assert_eq!(api.cli(&["client", "kick", kind], "").code, 0);
        last_disconnect(&api, kind, "kicked");
        broker.connect(&connect(kind)).disconnect();
        assert!(last_disconnect(&api, kind, "disconnect")["address"].is_string());
        let levels = lines(
            &findings(&api, "dev", &format!("client?client_id={kind}")),
            &["level"],
        );
        assert!(
            !levels.contains(&"problem".to_owned()),
            "earlier trouble is no cause"
        );
        last_disconnect(&api, &silent, "keep_alive_timeout");
    }
    api.put("/v1/tenants/dev/clients/new/session", &json!({}))
        .ok();
    let before = last_disconnect(&api, "stored", "disconnect");
    let _connected = broker.connect(&Connect::persistent(Version::V5, "crashed"));
    broker.kill();
    broker.restart();
    let api = Api::of(&broker);
    assert_eq!(
        last_disconnect(&api, "stored", "disconnect")["address"],
        before["address"]
    );
    for about in ["client?client_id=stored", "message?topic=t&to=stored"] {
        finding(&api, "dev", about, "warning history_begins");
    }
    last_disconnect(&api, "crashed", "node_failed");
    last_disconnect(&api, "new", "created");
    let shown = api.cli(&["client", "show", "stored-silent"], "").stdout;
    assert!(shown.contains("1.5 times its keep alive"), "{shown}");
    let unknown = finding(
        &api,
        "dev",
        "client?client_id=transient",
        "warning no_history",
    );
    assert!(unknown.contains("never connected") && unknown.contains("a node was started"));
}

#[test]
fn any_node_traces_and_explains_for_all() {
    let mut broker = Broker::builder().nodes(3).start();
    wait_for_voters(&broker);
    let apis = [0, 1, 2].map(|node| Api::at(broker.api_of(node)));
    let path = trace(&apis[0], &json!({"filter": "a/#", "duration_seconds": 600}));
    let mut reader = Client::connect(
        broker.tcp_of(1),
        &Connect::persistent(Version::V5, "reader"),
    );
    reader.subscribe_all(&[Filter::new("+/b", 2), Filter::new("other", 0)]);
    let mut writer = Client::connect(broker.tcp_of(2), &Connect::v5("writer"));
    writer.publish(&Publish::new("other", "x"));
    writer.publish(&Publish::new("a/b", "x").qos(2));
    reader.receive_texts(2);
    let all = entries(&apis, &path, 8);
    // The clocks of the nodes differ, so only the order of each node is certain.
    let of = |client: &str| {
        let own: Vec<_> = (all.iter().filter(|it| it["client_id"] == client).cloned()).collect();
        lines(&own, &["step", "topic", "detail"])
    };
    let read = [
        "subscribed +/b",
        "delivered a/b",
        "acknowledged a/b PUBREC",
        "acknowledged a/b PUBCOMP",
    ];
    assert_eq!(of("reader"), read);
    let written = [
        "published a/b",
        "answered a/b PUBREC",
        "acknowledged a/b PUBREL",
        "answered a/b PUBCOMP",
    ];
    assert_eq!(of("writer"), written);

    let question = "message?topic=a/b&to=reader&from=writer";
    finding(&apis[0], "dev", question, "ok subscription_matches");
    reader.cut();
    finding(
        &apis[2],
        "dev",
        "client?client_id=reader",
        "problem disconnected",
    );
    leave_session(broker.tcp_of(0), "away", "zero");
    last_disconnect(&apis[1], "away", "disconnect");
    for node in [0, 1] {
        let mut writer = Client::connect(broker.tcp_of(node), &Connect::v5("many"));
        writer.send(&Publish::new("zero", "x").encode(Version::V5).repeat(500));
        writer.publish(&Publish::new("nobody", "x").qos(1));
    }
    expect_losses(&apis[2], &json!({"offline_qos0": 1000}));
    let _doomed = Client::connect(
        broker.tcp_of(2),
        &Connect::persistent(Version::V5, "doomed"),
    );
    let node = apis[0].get("/v1/tenants/dev/clients/doomed").ok()["node"].take();
    apis[2]
        .put("/v1/tenants/dev/bans/b", &json!({"user": "eve"}))
        .ok();
    broker.kill_nodes(&[2]);
    let page = apis[0].get(&format!("{path}/entries")).ok();
    assert_eq!(page["missing_nodes"].as_array().map(Vec::len), Some(1));
    assert_eq!(page["items"].as_array().map(Vec::len), Some(4));
    assert_eq!(
        last_disconnect(&apis[0], "doomed", "node_failed")["node"],
        node
    );
    let unknown = finding(
        &apis[0],
        "dev",
        "client?client_id=writer",
        "warning no_history",
    );
    assert!(unknown.contains("does not answer"), "{unknown}");
    until("the audit record of the dead node", || {
        let page = apis[1].get("/v1/tenants/dev/audit").ok();
        (page["items"][0]["subject"] == "ban b of tenant dev").then_some(())
    });
}

#[test]
fn a_refused_qos_0_message_is_explained_although_its_publisher_left_at_once() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    api.cli_json(&["tenant", "create", "acme", "--quota", "TotalRetainTopics=1"]);
    let connect = |id: &str| broker.connect(&Connect::v5(id).user("acme/u"));
    let retained = |topic: &str| Publish::new(topic, "x").retain();
    assert!(connect("first").publish(&retained("first").qos(1)) < 0x80);
    for id in ["a", "b", "c"] {
        let disconnect = wire::disconnect(Version::V5, 0, &Properties::default());
        let mut client = connect(id);
        client.send(&[retained(id).encode(Version::V5), disconnect].concat());
        client.expect_closed();
        let said = until("the refusal", || {
            let output = api.cli(&["explain", "client", id, "--tenant", "acme"], "");
            Some(output.stdout).filter(|it| it.contains("TotalRetainTopics"))
        });
        assert!(!said.contains("overloaded"), "{said}");
    }
}
