//! Clients that a balancer redirects: at CONNECT, while connected, and when the server stops.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bifrust_model::{ClientInfo, EventKind};
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Connack, Connect, Packet, Qos, ReasonCode, Version};
use bifrust_plugin_api::{Balancer, Redirect};

use crate::client::staying;
use crate::node::{Client, Node, Setup, TICK_MS};

/// Redirects clients whose identifier begins with `moved`, while there is another server.
#[derive(Default)]
struct Elsewhere(ArcSwapOption<Redirect>);

impl Balancer for Elsewhere {
    fn redirect(&self, client: &ClientInfo) -> Option<Redirect> {
        let is_concerned = client.client.as_str().starts_with("moved");
        let redirect = self.0.load_full().filter(|_| is_concerned)?;
        Some(Redirect::clone(&redirect))
    }
}

impl Elsewhere {
    fn send_to(&self, reference: Option<&str>, is_permanent: bool) {
        let reference = reference.map(str::to_owned);
        self.0.store(Some(Arc::new(Redirect {
            is_permanent,
            reference,
        })));
    }
}

/// A node that asks its balancer about all connected clients at each tick.
fn balanced() -> (Node, Arc<Elsewhere>) {
    let elsewhere = Arc::new(Elsewhere::default());
    let config = Config {
        redirect_check: Duration::from_millis(1),
        ..Config::default()
    };
    let node = Node::of(Setup {
        config,
        balancer: elsewhere.clone(),
        ..Setup::default()
    });
    (node, elsewhere)
}

/// The reason and Server Reference of CONNACK. Checks that the connection ends after it.
fn refused(node: &Node, version: Version) -> (u8, Option<String>) {
    let (mut client, connack) = node.connect(Connect::new(version, "moved".to_owned()));
    assert!(client.try_read().is_none(), "nothing behind a refusal");
    assert!(!connack.session_present);
    let code = match version {
        Version::V5 => connack.reason.0,
        Version::V31 | Version::V311 => connack.reason.to_v3_connack(),
    };
    (code, reference(&connack))
}

fn reference(connack: &Connack) -> Option<String> {
    let properties = connack.properties.as_ref()?;
    properties
        .server_reference
        .as_ref()
        .map(ToString::to_string)
}

/// The reason and Server Reference of DISCONNECT. Checks that the connection ends after it.
fn ended(client: &mut Client) -> (u8, Option<String>) {
    let told = match client.read() {
        Packet::Disconnect(disconnect) => {
            let reference = disconnect.properties.and_then(|p| p.server_reference);
            (disconnect.reason.0, reference.map(|text| text.to_string()))
        }
        other => panic!("{other:?} instead of DISCONNECT"),
    };
    assert!(client.try_read().is_none());
    told
}

#[test]
fn at_connect_the_reference_is_told_with_its_code() {
    let (node, elsewhere) = balanced();
    let there = || Some("b.example:1883".to_owned());
    elsewhere.send_to(Some("b.example:1883"), false);
    assert_eq!(refused(&node, Version::V5), (0x9C, there()));
    elsewhere.send_to(Some("b.example:1883"), true);
    assert_eq!(refused(&node, Version::V5), (0x9D, there()));
    for version in [Version::V31, Version::V311] {
        assert_eq!(refused(&node, version), (3, None));
    }
    assert_eq!(node.count(EventKind::ServerRedirected), 4);
    // Other clients stay connected.
    node.client("stays").expect_nothing();
}

#[test]
fn without_an_address_no_client_is_told_to_use_another_server() {
    let (node, elsewhere) = balanced();
    for reference in [None, Some("")] {
        elsewhere.send_to(reference, false);
        // MQTT-3.2.2-8: CONNACK has no reason code 0x8B.
        assert_eq!(refused(&node, Version::V5), (0x88, None));
        assert_eq!(refused(&node, Version::V311), (3, None));
    }
    // A text that is too long for its length field cannot be an address.
    elsewhere.send_to(Some(&"x".repeat(65_536)), false);
    assert_eq!(refused(&node, Version::V5), (0x88, None));
}

#[test]
fn a_connected_client_is_told_and_its_session_waits_for_it() {
    let (node, elsewhere) = balanced();
    for (reference, is_permanent, code) in [
        (Some("b:1883"), false, 0x9C),
        (Some("b:1883"), true, 0x9D),
        (None, false, 0x8B),
    ] {
        let (mut client, _) = node.connect(staying(Version::V5, "moved"));
        client.subscribe("t", Qos::AtLeastOnce);
        let mut older = node.client_of(Version::V311, "moved too");
        let mut other = node.client("stays");
        elsewhere.send_to(reference, is_permanent);
        node.pass(TICK_MS);
        assert_eq!(ended(&mut client), (code, reference.map(str::to_owned)));
        assert!(older.try_read().is_none(), "v3 is closed");
        other.publish_acked("t", Qos::AtLeastOnce, 1, "kept");
        elsewhere.0.store(None);
        let (mut client, connack) = node.connect(staying(Version::V5, "moved"));
        assert!(connack.session_present);
        client.expect("t", "kept");
    }
}

#[test]
fn a_reference_is_left_out_with_the_packet_if_the_client_takes_none_that_large() {
    let (node, elsewhere) = balanced();
    let mut connect = staying(Version::V5, "moved");
    connect.properties.maximum_packet_size = std::num::NonZeroU32::new(100);
    let (mut client, _) = node.connect(connect);
    elsewhere.send_to(Some(&"x".repeat(200)), false);
    node.pass(TICK_MS);
    assert!(client.try_read().is_none(), "MQTT-3.1.2-24");
}

#[test]
fn a_server_that_stops_says_where_to_go_if_it_knows() {
    let (node, elsewhere) = balanced();
    let mut stays = node.client("stays");
    let mut moved = node.client("moved");
    elsewhere.send_to(Some("b:1883"), false);
    node.stop(Duration::from_secs(1));
    assert_eq!(ended(&mut moved), (0x9C, Some("b:1883".to_owned())));
    let reason = ReasonCode::SERVER_SHUTTING_DOWN;
    assert_eq!(stays.read_end(), Some(reason));
}
