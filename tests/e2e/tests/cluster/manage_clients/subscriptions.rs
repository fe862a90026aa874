//! Subscriptions that operators list, add and remove.

use std::thread;

use bifrust_e2e::api::{Answer, encoded};
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::{Broker, Connect, Publish, Version, Will};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Api, Site, kept, members};

impl Site<'_> {
    fn add(&self, id: &str, subscription: &Value) -> Answer {
        self.api
            .post(&self.path_of(id, "/subscriptions"), subscription)
    }

    fn remove(&self, id: &str, filter: &str) -> Answer {
        let rest = format!("/subscriptions?filter={}", encoded(filter));
        self.api.delete(&self.path_of(id, &rest))
    }

    fn filters_of(&self, id: &str) -> Vec<String> {
        members(
            &self.api.list(&self.path_of(id, "/subscriptions?limit=3")),
            "filter",
        )
    }
}

pub(super) fn a_connected_client_is_subscribed_and_unsubscribed(site: &Site<'_>) {
    let mut writer = site.connect(&Connect::v5("writer"));
    writer.publish(&Publish::new("t/r", "retained").qos(1).retain());
    let v3_kept = Connect::persistent(Version::V3, "d");
    for connect in [Connect::v5("a"), kept("b"), Connect::v3("c"), v3_kept] {
        let (mut client, id) = (site.connect(&connect), &connect.client_id);
        client.subscribe("end", 1);
        for filter in ["t/#", "$share/g/t/#"] {
            let new = json!({"filter": filter, "qos": 1, "subscription_id": 9});
            assert_eq!(site.add(id, &new).status, 201);
            if filter == "t/#" {
                assert_eq!(client.receive().text(), "retained");
            }
            writer.publish(&Publish::new("t/x", "first").qos(2));
            let message = client.receive();
            assert_eq!((&message.text()[..], message.qos), ("first", 1));
            if connect.version == Version::V5 {
                assert_eq!(message.properties.subscription_ids(), [9]);
            }
            let again = json!({"filter": filter, "qos": 2, "retain_handling": 1});
            assert_eq!(site.add(id, &again).status, 200);
            writer.publish(&Publish::new("t/x", "second").qos(2));
            assert_eq!(client.receive().qos, 2);
            assert_eq!(site.remove(id, filter).status, 204);
            writer.publish(&Publish::new("t/x", "unwanted").qos(1));
            writer.publish(&Publish::new("end", "end").qos(1));
            assert_eq!(client.receive().text(), "end");
        }
        assert!(
            site.remove(id, "absent")
                .problem(404)
                .contains("no subscription")
        );
        // The client got no SUBACK or UNSUBACK.
        client.expect_silence();
        site.remove(id, "end").ok();
    }
    site.add("absent", &json!({"filter": "t"})).problem(404);
}

pub(super) fn a_stored_session_is_subscribed_and_unsubscribed(site: &Site<'_>) {
    let mut writer = site.connect(&Connect::v5("writer"));
    writer.publish(&Publish::new("new/r", "retained").qos(1).retain());
    let mut client = site.connect(&kept("c").will(Will::new("w", "").delay(3000)));
    client.subscribe("old", 1);
    client.cut();
    site.wait_away("c");
    let before = site.show("c");
    assert_eq!(
        site.add("c", &json!({"filter": "new/#", "qos": 1})).status,
        201
    );
    assert_eq!(site.remove("c", "old").status, 204);
    site.remove("c", "absent").problem(404);
    for topic in ["old", "new/x"] {
        writer.publish(&Publish::new(topic, topic).qos(1));
    }
    let after = site.show("c");
    for name in ["will", "expires_at"] {
        assert!(
            !before[name].is_null() && after[name] == before[name],
            "{after}"
        );
    }
    let mut client = site.connect(&kept("c"));
    assert_eq!(client.receive_texts(2), ["new/x", "retained"]);
    client.expect_silence();
}

/// The client subscribes, disconnects and returns while two operators add subscriptions.
pub(super) fn changes_race_with_the_client(site: &Site<'_>) {
    const EACH: usize = 15;
    site.store("c", &[]);
    let path = site.path_of("c", "/subscriptions");
    thread::scope(|scope| {
        for operator in ["x", "y"] {
            let (api, path) = (&site.api, &path);
            scope.spawn(move || {
                for number in 0..EACH {
                    let new = json!({"filter": format!("{operator}/{number}"), "qos": 1});
                    // The outcome is unknown if the connection ends during the change.
                    let answers = (0..100).map(|_| api.post(path, &new));
                    let mut answers = answers.filter(|answer| answer.status != 503);
                    answers.next().expect("an outcome").ok();
                }
            });
        }
        for number in 0..EACH {
            let mut client = site.connect(&kept("c"));
            client.subscribe(&format!("own/{number}"), 1);
            client.disconnect();
        }
    });
    let filters = site.filters_of("c");
    assert_eq!(filters.len(), 3 * EACH);
    let mut writer = site.connect(&Connect::v5("writer"));
    for filter in &filters {
        writer.publish(&Publish::new(filter, filter).qos(1));
    }
    assert_eq!(
        site.connect(&kept("c")).receive_texts(filters.len()),
        filters
    );
}

pub(super) fn those_of_a_tenant_are_listed_in_pages(site: &Site<'_>) {
    let filters = ["#", "$share/g/t", "t/1", "t/2", "é"];
    site.store("a", &filters);
    site.store("b-none", &[]);
    site.store("d", &filters);
    let _connected = [Connect::v5("b"), kept("c"), Connect::v3("e")].map(|connect| {
        let mut client = site.connect_as("bob", &connect);
        (filters.iter().rev()).for_each(|filter| client.subscribe(filter, 1));
        client
    });
    for (query, ids) in [("", "abcde"), ("user=bob", "bce"), ("prefix=d", "d")] {
        let pairs = |id: char| filters.map(|filter| (id.to_string(), filter.to_owned()));
        let expected: Vec<_> = ids.chars().flat_map(pairs).collect();
        for limit in [1, 3, 5, 1000] {
            let all = site
                .api
                .list(&site.path(&format!("subscriptions?limit={limit}&{query}")));
            let ids = members(&all, "client_id").into_iter();
            let listed: Vec<_> = ids.zip(members(&all, "filter")).collect();
            assert_eq!(listed, expected, "{query} in pages of {limit}");
        }
    }
    site.store("f-member", &["$share/g/t"]);
    let of_group = [["#", "$share/g/t"].repeat(5), vec!["$share/g/t"]].concat();
    for (topic, expected) in [
        ("t/2", ["#", "t/2"].repeat(5)),
        ("t", of_group),
        ("$t", Vec::new()),
    ] {
        for limit in [1, 3, 1000] {
            let path = site.path(&format!("subscriptions?limit={limit}&topic={topic}"));
            let listed = members(&site.api.list(&path), "filter");
            assert_eq!(listed, expected, "{topic} in pages of {limit}");
        }
    }
    site.api
        .get(&site.path("subscriptions?topic=t/%23"))
        .problem(400);
    for id in ["a", "b", "c"] {
        assert_eq!(site.filters_of(id), filters);
    }
}

#[test]
fn topic_rules_settings_and_limits_apply() {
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
        "ada",
        "--subscribe",
        "ok/#",
    ];
    assert_eq!(run_cli(&add, "secret\n").code, 0);
    let builder = Broker::builder()
        .strict()
        .config(format!("[auth]\nfile = {file:?}\n"));
    let builder = builder.setting("MaxTopicFiltersPerInbox", 1);
    let broker = &builder
        .setting("WildcardSubscriptionEnabled", false)
        .start();
    let (api, tenant) = (Api::of(broker), "acme".to_owned());
    let site = Site {
        broker,
        api,
        tenant,
    };
    let connect = |connect: Connect| site.connect(&connect.password("secret"));
    let _connected = [connect(Connect::v3("live")), connect(kept("kept"))];
    connect(kept("stored")).disconnect();
    site.wait_away("stored");
    for id in ["live", "kept", "stored"] {
        let add = |filter: &str| site.add(id, &json!({"filter": filter}));
        assert!(add("secret").problem(409).contains("topic rules"));
        assert!(
            add("ok/#")
                .problem(409)
                .contains("WildcardSubscriptionEnabled")
        );
        assert!(add(&"x".repeat(40_000)).problem(409).contains("0x8F"));
        add("ok/1").ok();
        assert!(add("ok/2").problem(409).contains("MaxTopicFiltersPerInbox"));
        site.remove(id, &"x".repeat(40_000)).problem(404);
        assert_eq!(site.filters_of(id), ["ok/1"]);
    }
    for (filter, status, text) in [
        ("secret", 401, "NOT_AUTHORIZED"),
        ("ok/2", 400, "EXCEED_LIMIT"),
    ] {
        let answer = site.bifromq_subscribe("live", filter);
        assert_eq!((answer.status, &answer.text()[..]), (status, text));
    }
}
