//! BifroMQ's operations on clients and sessions.

use bifrust_e2e::api::Answer;
use bifrust_e2e::{Connect, Filter, Publish, Will};
use serde_json::json;

use super::actions::expect_redirect;
use super::{Site, assert_has, kept};

impl Site<'_> {
    fn bifromq(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
        let api = self.api.with_header("tenant_id", &self.tenant);
        let api = (headers.iter()).fold(api, |api, (name, value)| api.with_header(name, value));
        api.send(method, &format!("/bifromq/{path}"), b"")
    }

    pub(super) fn bifromq_subscribe(&self, id: &str, filter: &str) -> Answer {
        let more = [("topic_filter", filter), ("sub_qos", "1")];
        self.bifromq("PUT", "sub", &[of("ada", id), more].concat())
    }
}

fn of<'a>(user: &'a str, id: &'a str) -> [(&'a str, &'a str); 2] {
    [("user_id", user), ("client_id", id)]
}

#[track_caller]
fn assert_answer(answer: &Answer, status: u16, text: &str) {
    assert_eq!((answer.status, &answer.text()[..]), (status, text));
}

pub(super) fn sessions_are_shown(site: &Site<'_>) {
    let mut client = site.connect(&kept("é").will(Will::new("w", "").qos(1).delay(3000)));
    client.subscribe_all(&[Filter::new("a", 0), Filter::new("b", 2).no_local()]);
    let mut writer = site.connect(&Connect::v3("writer"));
    let info = site.bifromq("GET", "session", &of("ada", "é")).ok();
    assert_has(&info, &json!({"tenantId": site.tenant, "type": "MQTT"}));
    let expected = json!({"ver": "5", "userId": "ada", "clientId": "é", "sessionType": "p"});
    assert_has(&info["metadata"], &expected);
    assert_answer(&site.bifromq("GET", "session", &of("bob", "é")), 404, "");
    let missing = site.bifromq("GET", "session", &[("client_id", "é")]);
    assert_answer(&missing, 400, "the header user_id is missing");

    client.cut();
    site.wait_away("é");
    writer.publish(&Publish::new("b", "x").qos(1));
    assert_answer(&site.bifromq("GET", "session", &of("ada", "é")), 404, "");
    let state = site.bifromq("GET", "session/inbox", &of("ada", "é")).ok();
    let expected = json!({
        "expirySeconds": 3600, "limit": i32::MAX, "undeliveredMsgCount": "1", "unfetchedQoS0MsgCount": "0",
        "will": {"topic": "w", "qos": "AT_LEAST_ONCE", "delaySeconds": 3000},
        "topicFilters": {"a": {}, "b": {"qos": "EXACTLY_ONCE", "noLocal": true}},
    });
    assert_has(&state, &expected);
    assert!(state["createdAt"].is_string() && state["detachedAt"].is_string());
    let transient = site
        .bifromq("GET", "session/inbox", &of("ada", "writer"))
        .ok();
    assert_has(
        &transient,
        &json!({"expirySeconds": null, "dropOldest": null, "limit": 10_000}),
    );
    assert_answer(
        &site.bifromq("GET", "session/inbox", &of("ada", "absent")),
        404,
        "NO_INBOX",
    );
}

pub(super) fn clients_are_killed_and_sessions_expired(site: &Site<'_>) {
    let mut clients = [
        ("ada", "a"),
        ("ada", "b"),
        ("bob", "c"),
        ("bob", "d"),
        ("eve", "e"),
    ]
    .map(|(user, id)| site.connect_as(user, &kept(id)));
    let mut stranger = (site.broker).connect(&Connect::v5("a").user("spared/ada"));
    let kill = |headers: &[(&str, &str)]| site.bifromq("DELETE", "kill", headers).status;
    assert_eq!(kill(&of("bob", "a")), 404);
    assert_eq!(kill(&[("client_id", "absent")]), 404);
    assert_eq!(kill(&[("server_redirect", "far")]), 400);
    let moved = [
        ("client_id", "a"),
        ("server_redirect", "move"),
        ("server_reference", "other"),
    ];
    assert_eq!(kill(&moved), 200);
    expect_redirect(&mut clients[0], 0x9D, "other");
    assert_eq!(site.ids("clients?connected=true"), ["b", "c", "d", "e"]);
    assert_eq!(
        kill(&[("user_id", "bob"), ("server_redirect", "temp_use")]),
        200
    );
    clients[2].expect_disconnect(0x9C);
    assert_eq!(site.ids("clients?connected=true"), ["b", "e"]);
    assert_eq!(kill(&[]), 200);
    clients[4].expect_disconnect(0x98);
    stranger.ping();

    "abcde"
        .chars()
        .for_each(|id| site.wait_away(&id.to_string()));
    let expire = |seconds| site.bifromq("DELETE", "session", &[("expiry_seconds", seconds)]);
    assert_eq!(expire("-1").status, 400);
    assert_answer(&expire("600"), 200, "");
    assert_eq!(site.ids("clients").len(), 5);
    assert_answer(&expire("0"), 200, "");
    assert!(site.ids("clients").is_empty());
}

pub(super) fn connected_clients_are_subscribed(site: &Site<'_>) {
    let mut client = site.connect(&Connect::v3("c"));
    site.store("stored", &[]);
    assert_answer(&site.bifromq_subscribe("c", "t/+"), 200, "OK");
    assert_answer(&site.bifromq_subscribe("c", "t/+"), 200, "EXISTS");
    assert_answer(
        &site.bifromq_subscribe("c", "t+"),
        400,
        "TOPIC_FILTER_INVALID",
    );
    for id in ["stored", "absent"] {
        assert_answer(&site.bifromq_subscribe(id, "t"), 404, "NO_SESSION");
    }
    client.publish(&Publish::new("t/x", "own").qos(1));
    assert_eq!(client.receive().qos, 1);
    let unsubscribe = |user| {
        let headers = [&of(user, "c")[..], &[("topic_filter", "t/+")]].concat();
        site.bifromq("DELETE", "unsub", &headers)
    };
    assert_answer(&unsubscribe("bob"), 404, "NO_SESSION");
    assert_answer(&unsubscribe("ada"), 200, "OK");
    assert_answer(&unsubscribe("ada"), 200, "NO_SUB");
}
