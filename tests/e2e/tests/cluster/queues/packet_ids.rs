//! A queue has more messages than MQTT has packet identifiers.

use bifrust_e2e::{AckKind, Broker, Connect, Publish, Version, wire};

use super::start;

const MESSAGES: u32 = 66_000;
const BATCH: u16 = 100;

fn a_message_that_is_never_acknowledged_holds_up_no_later_one(nodes: usize) {
    let builder = Broker::builder().setting("SessionInboxSize", MESSAGES);
    let (broker, _) = start(builder, nodes);
    let connect = Connect::persistent(Version::V5, "reader").receive_maximum(1_000);
    let mut reader = broker.connect(&connect);
    reader.subscribe("long", 1);
    reader.disconnect();
    let mut writer = broker.connect(&Connect::v5("writer"));
    for first in (0..MESSAGES).step_by(BATCH.into()) {
        let publish = |at: u16| {
            let publish = Publish::new("long", (first + u32::from(at)).to_string());
            publish.qos(1).id(at + 1).encode(Version::V5)
        };
        writer.send(&Vec::from_iter((0..BATCH).flat_map(publish)));
        for id in 1..=BATCH {
            writer.expect_ack(AckKind::Puback, id);
        }
    }

    let mut reader = broker.connect(&connect);
    let ignored = reader.next_publish();
    let mut acks = Vec::new();
    for number in 1..MESSAGES {
        let publish = reader.next_publish();
        assert_eq!(publish.text(), number.to_string());
        assert_ne!(publish.id, ignored.id);
        acks.extend(wire::ack(AckKind::Puback, publish.id));
        if (number + 1) % 10 == 0 {
            reader.send(&std::mem::take(&mut acks));
        }
    }
    reader.ping();
    reader.disconnect();

    let mut reader = broker.connect(&connect);
    let again = reader.receive();
    assert_eq!((again.text(), again.id), (ignored.text(), ignored.id));
    reader.expect_silence();
}

#[test]
fn a_message_that_is_never_acknowledged_holds_up_no_later_one_on_one_node() {
    a_message_that_is_never_acknowledged_holds_up_no_later_one(1);
}

mod full {
    #[test]
    fn a_message_that_is_never_acknowledged_holds_up_no_later_one_on_three_nodes() {
        super::a_message_that_is_never_acknowledged_holds_up_no_later_one(3);
    }
}
