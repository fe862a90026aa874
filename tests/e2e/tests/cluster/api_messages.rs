//! Publishes and retained messages through the API, its commands and BifroMQ's operations.

use std::time::{Duration, Instant};

use bifrust_e2e::api::{Api, encoded};
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Broker, Client, Connect, Property, Publish, Version};
use serde_json::{Value, json};

const MESSAGES: &str = "/v1/tenants/dev/messages";
const RETAINED: &str = "/v1/tenants/dev/retained";
const ONE: &str = "/v1/tenants/dev/retained/message";

fn topics(api: &Api, query: &str) -> Vec<String> {
    let items = api.list(&format!("{RETAINED}?{query}"));
    let topic = |item: &Value| item["topic"].as_str().expect("a topic").to_owned();
    items.iter().map(topic).collect()
}

fn set(api: &Api, topic: &str) {
    api.put(ONE, &json!({"topic": topic, "payload": "x"})).ok();
}

#[test]
fn a_message_arrives_with_its_payload_and_properties_and_stays_in_its_tenant() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("a/#", 2);
    let properties = json!({
        "content_type": "raw",
        "response_topic": "back",
        "correlation_data_base64": "AQI=",
        "user_properties": [{"name": "k", "value": "1"}, {"name": "k", "value": "2"}],
    });
    let message = json!({
        "topic": "a/b", "payload": "AP8=", "payload_encoding": "base64", "qos": 2, "retain": true,
        "properties": properties,
    });
    api.post("/v1/tenants", &json!({"name": "other"})).ok();
    let foreign = api.post("/v1/tenants/other/messages", &message).ok();
    assert_eq!(foreign["has_subscribers"], false);
    assert_eq!(api.post(MESSAGES, &message).ok()["has_subscribers"], true);
    let got = reader.receive();
    assert_eq!((&got.payload[..], got.qos), (&[0, 255][..], 2));
    let expected = Publish::new("a/b", "")
        .property(Property::ContentType("raw".into()))
        .property(Property::ResponseTopic("back".into()))
        .property(Property::CorrelationData(vec![1, 2]))
        .property(Property::User("k".into(), "1".into()))
        .property(Property::User("k".into(), "2".into()));
    assert_eq!(got.properties, expected.properties);
    reader.expect_silence();
    let kept = api.get(&format!("{ONE}?topic=a/b")).ok();
    for member in ["topic", "payload", "payload_encoding", "qos", "properties"] {
        assert_eq!(kept[member], message[member]);
    }
}

#[test]
fn a_published_message_survives_a_kill() {
    let mut broker = Broker::start();
    let connect = Connect::persistent(Version::V5, "absent");
    let mut absent = broker.connect(&connect);
    absent.subscribe("t", 1);
    absent.disconnect();
    let message = json!({"topic": "t", "payload": "kept", "qos": 1, "retain": true});
    Api::of(&broker).post(MESSAGES, &message).ok();
    broker.kill();
    broker.restart();
    assert_eq!(broker.connect(&connect).receive().text(), "kept");
    assert_eq!(topics(&Api::of(&broker), ""), ["t"]);
}

#[test]
fn wrong_messages_are_refused_with_the_reason() {
    let broker = Broker::builder()
        .setting("MaxTopicLevels", 2)
        .setting("MaximumQoS", 1)
        .setting("RetainEnabled", false)
        .setting("MaxUserPayloadBytes", 1024)
        .setting("MaxLastWillBytes", 1024)
        .start();
    let api = Api::of(&broker);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("#", 0);
    let binary = json!({"topic": "t", "payload": "/w==", "payload_encoding": "base64", "properties": {"payload_is_utf8": true}});
    for (message, status, word) in [
        (json!({"topic": "a/#"}), 400, "wildcard"),
        (json!({"topic": ""}), 400, "empty"),
        (json!({"topic": "a/b/c"}), 400, "MaxTopicLevels"),
        (json!({"topic": "$SYS/x"}), 400, "reserved"),
        (json!({"topic": "t", "qos": 3}), 400, "0, 1 or 2"),
        (json!({"topic": "t", "qos": 2}), 409, "MaximumQoS"),
        (json!({"topic": "t", "retain": true}), 409, "RetainEnabled"),
        (
            json!({"topic": "t", "payload": "x".repeat(1024)}),
            413,
            "1024",
        ),
        (
            json!({"topic": "t", "payload": "!", "payload_encoding": "base64"}),
            400,
            "base64",
        ),
        (binary, 400, "UTF-8"),
        (
            json!({"topic": "t", "properties": {"response_topic": "+"}}),
            400,
            "response topic",
        ),
        (
            json!({"topic": "t", "properties": {"content_type": "\0"}}),
            400,
            "properties",
        ),
        (
            json!({"topic": "t", "properties": {"content_type": "x".repeat(70_000)}}),
            400,
            "properties",
        ),
        (json!({"topic": "t", "retian": true}), 400, "retian"),
    ] {
        let detail = api.post(MESSAGES, &message).problem(status);
        assert!(detail.contains(word), "{detail}");
    }
    reader.expect_silence();
    let forbidden = bifromq(&api, "t", "0").send("POST", "/bifromq/retain", b"x");
    assert_eq!(forbidden.status, 401);
}

#[test]
fn quotas_and_suspensions_refuse_messages() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut absent = broker.connect(&Connect::persistent(Version::V5, "absent"));
    absent.subscribe("queued", 1);
    absent.disconnect();
    let tenant = |args: &[&str]| api.cli_json(&[&["tenant"], args].concat());
    let publish = |topic: &str, retain: bool| {
        let message =
            json!({"topic": topic, "payload": "x".repeat(100), "qos": 1, "retain": retain});
        api.post(MESSAGES, &message)
    };
    publish("queued", true).ok();
    tenant(&[
        "set",
        "dev",
        "--quota",
        "TotalRetainTopics=1",
        "--quota",
        "TotalPersistentSessionSpaceBytes=1",
    ]);
    assert!(
        publish("second", true)
            .problem(429)
            .contains("TotalRetainTopics")
    );
    let answer = bifromq(&api, "second", "0").send("POST", "/bifromq/retain", b"x");
    assert_eq!((answer.status, answer.text()), (400, "EXCEED_LIMIT".into()));
    assert!(
        publish("queued", false)
            .problem(429)
            .contains("TotalPersistentSessionSpaceBytes")
    );
    // A rate is charged after the fact, and this message takes a minute's worth.
    tenant(&["set", "dev", "--quota", "TotalInboundBytesPerSecond=1"]);
    publish("free", false).ok();
    assert!(
        publish("free", false)
            .problem(429)
            .contains("TotalInboundBytesPerSecond")
    );
    assert_eq!(broker.numbers().event("OUT_OF_TENANT_RESOURCE"), 4.0);
    tenant(&["suspend", "dev"]);
    assert!(publish("free", false).problem(409).contains("suspended"));
    assert_eq!(topics(&api, ""), ["queued"]);
}

#[test]
fn retained_messages_are_listed_in_pages_and_deleted() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    api.get(RETAINED).problem(404);
    let mut early = broker.connect(&Connect::v5("early"));
    early.subscribe("#", 0);
    for topic in ["a/1", "a/2", "a/3", "b/ä &?", "$own/1"] {
        set(&api, topic);
    }
    early.expect_silence();
    assert_eq!(topics(&api, "limit=2"), ["a/1", "a/2", "a/3", "b/ä &?"]);
    assert_eq!(topics(&api, "filter=%2B/2"), ["a/2"]);
    let page = api.get(&format!("{RETAINED}?limit=1")).ok();
    assert_eq!(page["items"][0].get("payload"), None, "viewers may list");
    let next = page["next"].as_str().expect("a second page");
    let long = "filter=".to_owned() + &"x".repeat(20_000);
    for query in [
        &format!("filter=b/%23&after={next}"),
        "after=!",
        "filter=a/%23/b",
        "filter=$share/g/a",
        &long,
    ] {
        api.get(&format!("{RETAINED}?{query}")).problem(400);
    }
    api.put(ONE, &json!({"topic": "a/1"})).problem(400);
    api.delete(&format!("{ONE}?topic=a/%23")).problem(400);
    api.delete(RETAINED).problem(400);
    let one = format!("{ONE}?topic={}", encoded("b/ä &?"));
    api.delete(&one).ok();
    api.delete(&one).problem(404);
    api.get(&one).problem(404);
    let deleted = |query| api.delete(&format!("{RETAINED}?{query}")).ok()["deleted"].clone();
    assert_eq!(deleted("all=true&older_than_seconds=3600"), 0);
    assert_eq!(deleted("filter=%2B/1"), 1);
    let mut late = broker.connect(&Connect::v5("late"));
    late.subscribe("a/#", 0);
    assert_eq!([late.receive().topic, late.receive().topic], ["a/2", "a/3"]);
    assert_eq!(deleted("all=true"), 3);
}

#[test]
fn the_commands_set_print_list_and_delete() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("lamp/2", 1);
    let run = |args: &[&str], input| {
        let output = api.cli(&[&["retained"], args].concat(), input);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    };
    run(
        &["set", "lamp/1", "-f", "-", "--expiry", "1h"],
        "two\nlines",
    );
    run(&["set", "lamp/2", "-m", "-5", "--publish"], "");
    assert_eq!(reader.receive().text(), "-5");
    assert_eq!(run(&["get", "lamp/1"], ""), "two\nlines");
    let listed = api.cli_json(&["retained", "list", "lamp/+"]);
    assert!((3000..=3600).contains(&listed[0]["expiry_seconds"].as_u64().expect("seconds")));
    assert!(run(&["list"], "").contains("lamp/2"));
    assert_eq!(run(&["count", "lamp/#"], ""), "2 retained messages\n");
    assert_eq!(
        run(&["count", "--older-than", "1d"], ""),
        "0 retained messages\n"
    );
    assert_eq!(
        run(&["delete", "lamp/#"], ""),
        "deleted 2 retained messages\n"
    );
    let absent = api.cli(&["retained", "get", "lamp/1"], "");
    assert!(
        absent.code == 1 && absent.stderr.contains("no retained message"),
        "{absent:?}"
    );
    // Rounded to 0 s, this age would delete everything.
    assert_eq!(
        api.cli(&["retained", "delete", "--all", "--older-than", "5ms"], "")
            .code,
        2
    );
}

fn bifromq(api: &Api, topic: &str, qos: &str) -> Api {
    let headers = [
        ("tenant_id", "dev"),
        ("topic", topic),
        ("qos", qos),
        ("client_type", "test"),
    ];
    (headers.iter()).fold(api.clone(), |api, (name, value)| {
        api.with_header(name, value)
    })
}

#[test]
fn bifromqs_operations_publish_retain_and_expire() {
    let broker = Broker::start();
    let api = Api::of(&broker);
    let mut reader = broker.connect(&Connect::v5("reader"));
    reader.subscribe("a/b", 1);
    let post = |path, topic, qos, body: &str| {
        let answer =
            bifromq(&api, topic, qos).send("POST", &format!("/bifromq/{path}"), body.as_bytes());
        (answer.status, answer.text())
    };
    assert_eq!(post("pub", "a/b", "1", "live"), (200, "OK".into()));
    assert_eq!(post("pub", "other", "0", "x"), (200, "NO_MATCH".into()));
    assert_eq!(post("retain", "a/b", "1", "kept"), (200, "RETAINED".into()));
    assert_eq!(reader.receive().text(), "live");
    reader.expect_silence();
    reader.subscribe("a/+", 1);
    let kept = reader.receive();
    assert_eq!((kept.text(), kept.qos), ("kept".into(), 1));
    for (path, topic, qos, status) in [
        ("pub", "a/#", "0", 403),
        ("retain", "a/#", "0", 400),
        ("pub", "a", "3", 400),
        ("pub", "a", "x", 400),
    ] {
        assert_eq!(
            post(path, topic, qos, "x").0,
            status,
            "{path} {topic} {qos}"
        );
    }
    let never = bifromq(&api, "a", "0").with_header("expiry_seconds", "0");
    assert_eq!(never.send("POST", "/bifromq/retain", b"x").status, 400);
    assert_eq!(post("retain", "a/b", "0", ""), (200, "CLEARED".into()));
    assert_eq!(topics(&api, ""), [""; 0]);
    set(&api, "$own/1");
    let expire = |seconds| {
        let api = api
            .with_header("tenant_id", "dev")
            .with_header("expiry_seconds", seconds);
        assert_eq!(api.delete("/bifromq/retain").status, 200);
        topics(&api, "filter=$own/%23").len()
    };
    assert_eq!(expire("3600"), 1);
    let deadline = Instant::now() + PATIENCE;
    while expire("1") == 1 {
        assert!(Instant::now() < deadline, "the message does not get old");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn any_node_publishes_to_all_and_deletes_across_ranges() {
    let broker = Broker::builder().nodes(3).start();
    let apis = [0, 1, 2].map(|node| Api::at(broker.api_of(node)));
    let mut live = Client::connect(broker.tcp_of(1), &Connect::v5("live"));
    let mut stored = Client::connect(
        broker.tcp_of(2),
        &Connect::persistent(Version::V5, "stored"),
    );
    live.subscribe("t", 1);
    stored.subscribe("t", 1);
    for (node, api) in apis.iter().enumerate() {
        let message = json!({"topic": "t", "payload": node.to_string(), "qos": 1, "retain": true});
        assert_eq!(api.post(MESSAGES, &message).ok()["has_subscribers"], true);
        let kept = apis[(node + 1) % 3].get(&format!("{ONE}?topic=t")).ok();
        assert_eq!(kept["payload"], node.to_string());
    }
    for client in [&mut live, &mut stored] {
        assert_eq!(client.receive_texts(3), ["0", "1", "2"]);
    }
    let many: Vec<_> = (0..60).map(|n| format!("many/{n:02}")).collect();
    for topic in &many {
        (apis[0].put(ONE, &json!({"topic": topic, "payload": "x".repeat(2_000)}))).ok();
    }
    let deadline = Instant::now() + PATIENCE;
    // A page ends with its range.
    while apis[1].get(&format!("{RETAINED}?filter=many/%23")).ok()["next"].is_null() {
        assert!(Instant::now() < deadline, "the range is not split");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(topics(&apis[1], "filter=many/%23&limit=7"), many);
    let deleted = apis[2].delete(&format!("{RETAINED}?all=true")).ok();
    assert_eq!(deleted["deleted"], 61);
    assert_eq!(topics(&apis[0], ""), [""; 0]);
}
