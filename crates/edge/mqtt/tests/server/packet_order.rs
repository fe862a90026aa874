//! The packets of one client take effect in their order (guarantee C2).

use bifrust_model::Settings;
use bifrust_mqtt_codec::{
    Connect, Packet, Qos, RetainHandling, Subscribe, Subscription, SubscriptionOptions, Version,
};

use crate::client::{packet_id, publish, staying, unsubscribe};
use crate::node::{Client, Node};

/// Sends the packets at once while the disk stalls. Returns the payloads that the client gets.
fn payloads_after(node: &Node, client: &mut Client, packets: &[Packet]) -> Vec<String> {
    node.stall_disk(true);
    client.send_all(packets);
    node.stall_disk(false);
    client.send(&Packet::Pingreq);
    let mut payloads = Vec::new();
    loop {
        match client.read() {
            Packet::Publish(it) => payloads.push(String::from_utf8(it.payload.into()).unwrap()),
            Packet::Pingresp => return payloads,
            _ => {}
        }
    }
}

#[test]
fn a_change_of_subscriptions_waits_for_earlier_publishes_and_precedes_later_ones() {
    let subscribe = Packet::Subscribe(Subscribe {
        packet_id: packet_id(77),
        subscriptions: vec![Subscription {
            filter: "t".into(),
            options: SubscriptionOptions {
                retain_handling: RetainHandling::DoNotSend,
                ..SubscriptionOptions::with_qos(Qos::AtLeastOnce)
            },
        }],
        subscription_id: None,
        user_properties: Default::default(),
    });
    for connect in [Connect::new(Version::V5, "c"), staying(Version::V5, "c")] {
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
            let node = Node::with_one_shard(Settings::default());
            // The route exists, so a transient session can subscribe without the disk.
            node.client("other").subscribe("t", Qos::AtMostOnce);
            let (mut client, _) = node.connect(connect.clone());
            let retained = |id, payload| {
                let mut message = publish("t", qos, id, payload);
                message.retain = true;
                Packet::Publish(message)
            };
            let packets = [retained(1, "1"), subscribe.clone(), retained(2, "2")];
            assert_eq!(payloads_after(&node, &mut client, &packets), ["2"]);
            let packets = [retained(3, "3"), unsubscribe("t"), retained(4, "4")];
            assert_eq!(payloads_after(&node, &mut client, &packets), ["3"]);
        }
    }
}
