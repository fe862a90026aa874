//! `mosquitto_sub --retained-only` stops at the first live message. tests/cluster/queues/libraries.rs has the other
//! expectations of client libraries.

use std::time::Duration;

use bifrust_e2e::tools::mosquitto_sub;
use bifrust_e2e::{Broker, Carrier, Connect, Publish};

/// Live messages wait for retained ones only for a limited time.
mod timed {
    use bifrust_e2e::nodes;
    use bifrust_pauses::unless_paused;

    use super::*;

    const RETAINED: usize = 3000;

    fn a_dump_is_complete_beside_live_traffic(count: usize) {
        Carrier::none_is_asked_for();
        let broker = Broker::builder().nodes(count).start();
        if count > 1 {
            nodes::wait_for_voters(&broker);
        }
        let mut publisher = broker.connect(&Connect::v5("publisher"));
        for batch in 0..RETAINED / 500 {
            for number in 0..500 {
                let topic = format!("site/{batch}/{number}");
                publisher.send_publish(&Publish::new(topic, "kept").qos(1).retain());
            }
            (0..500).for_each(|_| assert!(publisher.next_ack().code < 0x80));
        }
        let dump = |options: &str| {
            let arguments = format!("--retained-only -t site/# {options}");
            let output = mosquitto_sub(broker.tcp(), &arguments);
            assert_eq!(output.code, 0, "{}", output.stderr);
            output.stdout.lines().count()
        };
        let live = Publish::new("site/live", "live");
        unless_paused(Duration::from_millis(500), || {
            let printed =
                broker
                    .connect(&Connect::v5(""))
                    .beside(&live, Duration::from_millis(2), || {
                        ["-V 311 -q 0", "-V 311 -q 1", "-V 5 -q 0", "-V 5 -q 1"].map(dump)
                    });
            assert_eq!(printed, [RETAINED; 4]);
        });
    }

    #[test]
    fn mosquitto_sub_dumps_all_retained_messages_of_one_node() {
        a_dump_is_complete_beside_live_traffic(1);
    }

    #[test]
    fn mosquitto_sub_dumps_all_retained_messages_of_three_nodes() {
        a_dump_is_complete_beside_live_traffic(3);
    }
}
