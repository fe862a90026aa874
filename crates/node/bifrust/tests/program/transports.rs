//! Each transport carries messages in both directions.

use bifrust_e2e::authority::Authority;
use bifrust_e2e::{Broker, Carrier, Client, Connect, Publish, Version};
use tempfile::TempDir;

/// Sends a message of each QoS from an MQTT 3.1.1 client to an MQTT 5 client.
fn exchange(carrier: Carrier) {
    let folder = TempDir::new().expect("a folder");
    let issued = Authority::of_servers().of_localhost();
    let (cert, key) = issued.write(folder.path(), "server");
    let config = format!(
        "[listen]\ntls = \"127.0.0.1:0\"\nwss = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n"
    );
    let broker = Broker::builder().config(config).start();
    let address = match carrier {
        Carrier::Tcp => broker.tcp(),
        Carrier::Tls => broker.tls(),
        Carrier::Ws => broker.ws(),
        Carrier::Wss => broker.wss(),
    };
    let connect = |version, id| {
        let mut client = Client::over(carrier.dial(address), version);
        assert_eq!(client.greet(&Connect::new(version, id)), 0);
        client
    };
    let mut subscriber = connect(Version::V5, "subscriber");
    subscriber.subscribe("sensors/+", 2);
    let mut publisher = connect(Version::V3, "publisher");
    // Several TLS records long, and too long for the short lengths of WebSocket frames.
    let payload: Vec<u8> = (0..=u8::MAX).cycle().take(100_000).collect();
    for qos in 0..=2 {
        let sent = Publish::new("sensors/hall", &payload).qos(qos);
        assert_eq!(publisher.publish(&sent), 0);
        let received = subscriber.receive();
        assert_eq!((&*received.topic, received.qos), ("sensors/hall", qos));
        assert!(received.payload == payload, "another payload at QoS {qos}");
    }
}

#[test]
fn messages_pass_over_tcp() {
    exchange(Carrier::Tcp);
}

#[test]
fn messages_pass_over_tls() {
    exchange(Carrier::Tls);
}

#[test]
fn messages_pass_over_websocket() {
    exchange(Carrier::Ws);
}

#[test]
fn messages_pass_over_websocket_with_tls() {
    exchange(Carrier::Wss);
}
