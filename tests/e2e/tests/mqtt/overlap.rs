//! Overlapping subscriptions of one session: one copy for each subscription identifier, with the highest QoS that was
//! granted for it.

use bifrust_e2e::wire::Properties;
use bifrust_e2e::{Client, Connect, Filter, Property, Publish, Tenant, VERSIONS, Version};

fn kinds() -> [(&'static str, Connect); 4] {
    [
        ("v3 transient", Connect::v3("a")),
        ("v5 transient", Connect::v5("b")),
        ("v3 persistent", Connect::persistent(Version::V3, "c")),
        ("v5 persistent", Connect::persistent(Version::V5, "d")),
    ]
}

fn subscribe(client: &mut Client, filter: Filter, id: u32) {
    let properties = match client.version() {
        Version::V5 => Properties(vec![Property::SubscriptionId(id)]),
        Version::V3 => Properties::default(),
    };
    let qos = filter.options & 3;
    assert_eq!(client.subscribe_with(&[filter], &properties), [qos]);
}

/// The QoS and the identifiers of the next messages, sorted.
fn copies(client: &mut Client, count: usize) -> Vec<(u8, Vec<u32>)> {
    let got = (0..count).map(|_| client.receive());
    let mut copies = Vec::from_iter(got.map(|it| (it.qos, it.properties.subscription_ids())));
    copies.sort();
    copies
}

#[test]
fn one_identifier_gets_one_copy_at_the_highest_quality() {
    for (kind, connect) in kinds() {
        let tenant = Tenant::create();
        let mut client = tenant.connect(&connect);
        subscribe(&mut client, Filter::new("o/+/x", 0), 10);
        subscribe(&mut client, Filter::new("o/#", 2), 10);
        subscribe(&mut client, Filter::new("o/a/x", 1), 10);
        client.publish(&Publish::new("o/a/x", "three").qos(2));
        let got = client.receive();
        assert_eq!(got.qos, 2, "MQTT-3.3.4-2 {kind}");
        if connect.version == Version::V5 {
            assert_eq!(
                got.properties.subscription_ids(),
                [10],
                "MQTT-3.3.4-4 {kind}"
            );
        }
        client.expect_silence();
        client.unsubscribe(&["o/#"]);
        client.publish(&Publish::new("o/a/x", "two").qos(2));
        let got = client.receive();
        assert_eq!((got.qos, got.text().as_str()), (1, "two"), "{kind}");
        client.expect_silence();
    }
}

#[test]
fn overlapping_while_away() {
    let tenant = Tenant::create();
    for version in VERSIONS {
        let connect = Connect::persistent(version, format!("{version:?}"));
        let mut client = tenant.connect(&connect);
        subscribe(&mut client, Filter::new("away/#", 1), 1);
        subscribe(&mut client, Filter::new("away/+", 2), 2);
        client.disconnect();
        tenant
            .connect(&Connect::v5("writer"))
            .publish(&Publish::new("away/x", "x").qos(2));
        let mut client = tenant.connect(&connect);
        let expected = match version {
            Version::V5 => vec![(1, vec![1]), (2, vec![2])],
            Version::V3 => vec![(2, vec![])],
        };
        assert_eq!(copies(&mut client, expected.len()), expected);
        client.expect_silence();
    }
}

#[test]
fn no_local_takes_its_subscription_out_first() {
    for (kind, connect) in kinds() {
        if connect.version == Version::V3 {
            continue;
        }
        let tenant = Tenant::create();
        let mut client = tenant.connect(&connect);
        let mut other = tenant.connect(&Connect::v5("other"));
        subscribe(&mut client, Filter::new("l/#", 2).no_local(), 1);
        subscribe(&mut client, Filter::new("l/x", 1), 2);
        client.publish(&Publish::new("l/x", "own").qos(2));
        let got = client.receive();
        assert_eq!(
            (got.qos, got.properties.subscription_ids()),
            (1, vec![2]),
            "{kind}"
        );
        other.publish(&Publish::new("l/x", "others").qos(2));
        let expected = [(1, vec![2]), (2, vec![1])];
        assert_eq!(copies(&mut client, 2), expected, "{kind}");
        client.publish(&Publish::new("l/y", "own").qos(2));
        client.expect_silence();
    }
}

#[test]
fn retain_flag_stays_if_any_match_asks_for_it() {
    for (kind, connect) in kinds() {
        if connect.version == Version::V3 {
            continue;
        }
        let tenant = Tenant::create();
        let mut client = tenant.connect(&connect);
        // Retained messages are not requested, because they would arrive as separate copies.
        subscribe(&mut client, Filter::new("k/#", 1).retain_handling(2), 1);
        client.publish(&Publish::new("k/x", "1").qos(1).retain());
        assert!(!client.receive().retain, "MQTT-3.3.1-12 {kind}");
        subscribe(
            &mut client,
            Filter::new("k/+", 1)
                .retain_as_published()
                .retain_handling(2),
            1,
        );
        client.publish(&Publish::new("k/x", "2").qos(1).retain());
        assert!(client.receive().retain, "MQTT-3.3.1-13 {kind}");
        client.publish(&Publish::new("k/x", "3").qos(1));
        assert!(!client.receive().retain, "{kind}");
        client.expect_silence();
    }
}
