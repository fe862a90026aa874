//! Quotas on subscribing and unsubscribing.

use super::*;

#[test]
fn subscriptions() {
    for (quota, connect, prefix) in [
        ("TotalTransientSubscriptions", Connect::v5("c"), ""),
        ("TotalPersistentSubscriptions", persistent("c"), ""),
        ("TotalSharedSubscriptions", Connect::v5("c"), "$share/g/"),
        ("TotalSharedSubscriptions", persistent("c"), "$share/g/"),
    ] {
        let it = Limited::new(quota, 2);
        let [a, b, c] = ["a", "b", "c"].map(|name| format!("{prefix}{name}"));
        let mut client = it.connect(connect);
        let codes = client.subscribe_all(&filters(&[&a, &b, &c]));
        assert_eq!(codes, [1, 1, QUOTA_EXCEEDED], "{quota}");
        it.expect_reported();
        let codes = client.subscribe_all(&filters(&[&c, &a]));
        assert_eq!(
            codes,
            [QUOTA_EXCEEDED, 1],
            "repeating a filter needs no room"
        );
        assert_eq!(client.publish(&message("c", 1)), NO_SUBSCRIBERS);
        client.subscribe(if prefix.is_empty() { "$share/g/x" } else { "x" }, 1);
        client.unsubscribe(&[&b]);
        client.subscribe(&c, 1);
        // The end of the session frees its subscriptions.
        it.connect(Connect::v5("c")).disconnect();
        (it.tenant).wait_usage(&it.broker, 0, |usage| usage["quotas"][0]["used"] == 0);
    }
}

#[test]
fn an_operator_cannot_exceed_the_subscriptions_of_stored_sessions() {
    let it = Limited::new("TotalPersistentSubscriptions", 1);
    let mut client = it.connect(persistent("c"));
    client.subscribe("a", 1);
    client.disconnect();
    (it.tenant).wait_current(&it.broker, 0, &json!({"connections": 0}));
    let add = |filter| {
        Api::of(&it.broker).cli(
            &["subscription", "add", "--tenant", "acme", "c", filter],
            "",
        )
    };
    let (new, repeated) = (add("b"), add("a"));
    assert_eq!((new.code, repeated.code), (1, 0), "{new:?} {repeated:?}");
    it.expect_reported();
}

#[test]
fn subscribes_and_searches_per_second() {
    for (quota, connect) in [
        ("TotalTransientSubscribePerSecond", Connect::v5("c")),
        ("TotalPersistentSubscribePerSecond", persistent("c")),
        ("TotalRetainMatchPerSeconds", Connect::v5("c")),
    ] {
        let it = Limited::new(quota, 1);
        let mut client = it.connect(connect);
        assert_eq!(
            client.subscribe_all(&filters(&["a", "b"])),
            [1, QUOTA_EXCEEDED],
            "{quota}"
        );
        assert_eq!(client.publish(&message("b", 1)), NO_SUBSCRIBERS);
        it.expect_reported();
    }
    let it = Limited::new("TotalRetainMatchPerSeconds", 0);
    let asked = [Filter::new("a", 1), Filter::new("b", 1).retain_handling(2)];
    let codes = it.connect(Connect::v5("c")).subscribe_all(&asked);
    assert_eq!(codes, [QUOTA_EXCEEDED, 1]);
}

#[test]
fn unsubscribes_per_second() {
    for (quota, connect) in [
        ("TotalTransientUnsubscribePerSecond", Connect::v3("c")),
        ("TotalPersistentUnsubscribePerSecond", persistent("c")),
    ] {
        let it = Limited::new(quota, 2);
        let mut client = it.connect(connect);
        client.subscribe("a", 1);
        it.expect_slowed(0.9, || {
            client.unsubscribe(&["x", "y", "z", "a"]);
            client.publish(&message("a", 1));
        });
        client.expect_silence();
    }
}
