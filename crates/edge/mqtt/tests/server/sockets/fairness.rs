//! Several tenants on one shard.

use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{Packet, Qos, Version, encode};
use bytes::BytesMut;

use super::{Broker, Client};
use crate::client::publish;

fn of_tenant(broker: &Broker, tenant: &str, id: &str) -> Client {
    broker.client(Version::V311, &format!("{id} of {tenant}"))
}

#[test]
fn a_flooding_tenant_loses_no_messages_and_blocks_no_other_tenant() {
    let broker = Broker::with(Config::default(), 1);
    let mut counter = of_tenant(&broker, "flood", "counter");
    counter.subscribe("t", Qos::AtMostOnce);
    let flooders: Vec<_> = (0..8)
        .map(|i| {
            let mut client = of_tenant(&broker, "flood", &format!("f{i}"));
            std::thread::spawn(move || {
                let mut bytes = BytesMut::new();
                for _ in 0..5_000 {
                    let packet = Packet::Publish(publish("t", Qos::AtMostOnce, 0, "x"));
                    encode(&packet, Version::V311, &mut bytes).unwrap();
                }
                client.send_bytes(&bytes);
                client.expect_nothing();
            })
        })
        .collect();
    let mut single = of_tenant(&broker, "quiet", "single");
    single.subscribe("t", Qos::AtLeastOnce);
    for id in 1..=100 {
        single.publish("t", Qos::AtLeastOnce, id, "x");
        for _ in 0..2 {
            match single.read() {
                Packet::Puback(_) => {}
                Packet::Publish(publish) => {
                    let id = publish.packet_id.unwrap();
                    single.send(&Packet::Puback(bifrust_mqtt_codec::Ack::success(id)));
                }
                other => panic!("{other:?}"),
            }
        }
    }
    for flooder in flooders {
        flooder.join().unwrap();
    }
    for _ in 0..8 * 5_000 {
        counter.expect("t", "x");
    }
}
