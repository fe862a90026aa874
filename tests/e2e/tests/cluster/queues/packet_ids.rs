//! A queue has more messages than MQTT has packet identifiers.

use bifrust_e2e::{AckKind, Broker, Client, Connect, Publish, Version, wire};

use super::start;

const MESSAGES: u32 = 66_000;
const BATCH: u16 = 100;

/// Publishes the numbers below [`MESSAGES`] to the topic `long`.
fn publish_long(writer: &mut Client) {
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
}

fn a_message_that_is_never_acknowledged_holds_up_no_later_one(nodes: usize) {
    let builder = Broker::builder().setting("SessionInboxSize", MESSAGES);
    let (broker, _) = start(builder, nodes);
    let connect = Connect::persistent(Version::V5, "reader").receive_maximum(1_000);
    let mut reader = broker.connect(&connect);
    reader.subscribe("long", 1);
    reader.disconnect();
    publish_long(&mut broker.connect(&Connect::v5("writer")));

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
    use super::*;
    use crate::registry::{code, login, run, until};

    on_one_node_and_three!(held_messages_with_all_identifiers_hold_up_none_of_qos_2);

    fn held_messages_with_all_identifiers_hold_up_none_of_qos_2(nodes: usize) {
        const LIVE: u32 = 20;
        let (mut broker, api) = start(Broker::builder().strict(), nodes);
        run(&api, "tenant create acme", "");
        run(&api, "user add --user acme/writer --all-topics", "secret");
        let with_live = "user add --user acme/reader --subscribe live";
        let with_both = format!("{with_live} --subscribe long");
        run(&api, &with_both, "secret");
        let connect = Connect::persistent(Version::V5, "reader").receive_maximum(1_000);
        let connect = connect.keep_alive(0).user("acme/reader").password("secret");
        until("the node knows the users", || {
            code(broker.tcp_of(0), &connect) == 0
        });
        let mut reader = Client::connect(broker.tcp_of(0), &connect);
        reader.subscribe("long", 2);
        reader.subscribe("live", 2);
        reader.disconnect();
        let writer = login("writer", "acme/writer", "secret");
        let mut writer = Client::connect(broker.tcp_of(0), &writer);
        publish_long(&mut writer);
        for number in 0..LIVE {
            assert_eq!(
                writer.publish(&Publish::new("live", number.to_string()).qos(2)),
                0
            );
        }
        run(&api, &format!("{with_live} --keep-password"), "");
        until("the subscription is dormant", || {
            let all = api.list("/v1/tenants/acme/clients/reader/subscriptions");
            all.iter().any(|it| it["dormant"] == true)
        });

        let mut reader = Client::connect(broker.tcp_of(0), &connect);
        for number in 0..LIVE / 2 {
            assert_eq!(reader.receive().text(), number.to_string());
        }
        let open = reader.next_publish();
        broker.kill();
        broker.restart();
        let api = bifrust_e2e::Api::of(&broker);
        run(&api, &format!("{with_both} --keep-password"), "");
        // A held message with this identifier would be taken for a repetition.
        let mut reader = Client::connect(broker.tcp_of(0), &connect);
        let again = reader.receive();
        assert_eq!((again.text(), again.id), (open.text(), open.id));
        let (mut live, mut long) = (LIVE / 2 + 1, 0);
        while (live, long) != (LIVE, MESSAGES) {
            let publish = reader.receive();
            let next = if publish.qos == 2 {
                &mut live
            } else {
                &mut long
            };
            assert_eq!(publish.text(), next.to_string());
            *next += 1;
        }
        reader.expect_silence();
    }

    #[test]
    fn a_message_that_is_never_acknowledged_holds_up_no_later_one_on_three_nodes() {
        super::a_message_that_is_never_acknowledged_holds_up_no_later_one(3);
    }
}
