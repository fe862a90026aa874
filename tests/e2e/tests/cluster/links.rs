//! Links between nodes that are broken although all nodes stay members, while clients on all nodes keep publishing and
//! subscribing. `BIFRUST_SICK_SECONDS` works as in `fitness`.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bifrust_e2e::chaos::nonstop::run_with;
use bifrust_e2e::chaos::{Loss, Plan, anonymous};
use bifrust_e2e::network::Network;
use bifrust_e2e::nodes::{status, wait_for, wait_for_voters};
use bifrust_e2e::{Api, Broker, Client, Connect, Packet, Publish};
use serde_json::Value;

use crate::fitness::{fault_lasts, limit, node, nodes};

const SERVER_BUSY: u8 = 0x89;

fn health(node: &Broker) -> String {
    let told = node.run_cli(&["health", "--api", &node.api().to_string()]);
    told.stdout + &told.stderr
}

/// `fault` gets the node with the highest id, which has to step down if only one of its links is broken, and the others.
fn sicken(fault: fn(&Network, usize, [usize; 2])) {
    let plan = Plan::of_cluster(1, Loss::Connection, 1);
    let network = plan.network.clone().expect("a network");
    let mut sickened = None;
    let report = run_with(&plan, |broker, clients| {
        wait_for(broker, limit(30), "a lead on each node", |seen| {
            nodes(seen).all(|node| node["leads"] != 0)
        });
        let ids = [0, 1, 2].map(|number| status(broker.node(number))["node"].take());
        let sick = (0..3)
            .max_by_key(|number| ids[*number].as_str())
            .expect("a node");
        let (id, others) = (&ids[sick], [(sick + 1) % 3, (sick + 2) % 3]);
        println!("node {sick} is sick");
        clients.sicken(sick);
        fault(&network, sick, others);
        let began = sickened.insert((sick, Instant::now())).1;
        for other in others {
            wait_for(broker.node(other), limit(10), "the report", |seen| {
                node(seen, id)["unfit"] == "broken_links" && seen["may_fail"] == 0
            });
        }
        println!("reported after {:.1?}", began.elapsed());
        assert!(began.elapsed() <= limit(10));
        while !health(broker.node(sick)).contains("cut off") {
            assert!(began.elapsed() < limit(13), "{}", broker.log());
            sleep(Duration::from_millis(250));
        }
        assert!(health(broker.node(sick)).contains("its links to other nodes are broken"));
        sleep(
            fault_lasts()
                .unwrap_or_default()
                .saturating_sub(began.elapsed()),
        );
        for other in others {
            assert_eq!(health(broker.node(other)), "ready\n", "{}", broker.log());
        }

        network.heal();
        let healed = Instant::now();
        wait_for(broker.node(sick), limit(30), "the recovery", |seen| {
            nodes(seen).all(|node| node["unfit"].is_null())
                && node(seen, id)["leads"] != 0
                && seen["may_fail"] == 1
        });
        println!("it leads again after {:.1?}", healed.elapsed());
        clients.serve(broker);
        sleep(Duration::from_secs(2));
    });
    report.assert_exact();
    let (sick, began) = sickened.expect("the fault has begun");
    let [(node, closed)] = report.ended_sessions[..] else {
        panic!(
            "only the sick node may end its session: {:?}",
            report.ended_sessions
        );
    };
    println!("it closed its clients after {:.1?}", closed - began);
    assert!(node == sick && closed - began <= limit(12));
    report.assert_waits(limit(8));
}

#[test]
fn a_node_whose_tcp_is_blocked_closes_its_clients() {
    sicken(|network, sick, others| network.block_tcp(sick, &others));
}

#[test]
fn of_two_nodes_without_a_link_one_closes_its_clients() {
    sicken(|network, sick, others| network.split(&[&[sick], &[others[0]]]));
}

/// Three nodes on a network; their ids; and their numbers, that of the lowest id first. That node would win a tie.
fn start_by_id(home: &Path) -> (Network, Broker, [Value; 3], [usize; 3]) {
    let network = Network::new(4);
    network.enter(3);
    let builder = Broker::builder().nodes(3).on(&network).real_waits();
    let broker = builder.strict().config(anonymous(home)).start();
    wait_for_voters(&broker);
    wait_for(&broker, limit(30), "a lead on each node", |seen| {
        nodes(seen).all(|node| node["leads"] != 0)
    });
    let ids = [0, 1, 2].map(|number| status(broker.node(number))["node"].take());
    let mut numbers = [0, 1, 2];
    numbers.sort_by_key(|number| ids[*number].as_str());
    (network, broker, ids, numbers)
}

#[test]
fn a_node_that_loses_large_packets_closes_its_clients_and_the_others_suspect_the_mtu() {
    let home = tempfile::tempdir().expect("a folder");
    let (network, broker, ids, [sick, first, second]) = start_by_id(home.path());
    let mut subscriber = Client::connect(broker.tcp_of(sick), &Connect::v5("subscriber"));
    subscriber.subscribe("t", 1);
    let mut publisher = Client::connect(broker.tcp_of(second), &Connect::v5("publisher"));
    network.lose_large_packets(sick, &[first, second]);
    let large = Publish::new("t", "x".repeat(3_000)).qos(1);
    assert_eq!(publisher.publish(&large), 0);
    for other in [first, second] {
        wait_for(broker.node(other), limit(15), "hint and leads", |seen| {
            let leads = |number: usize| node(seen, &ids[number])["leads"].as_u64();
            let sick = node(seen, &ids[sick]);
            sick["unfit"] == "broken_links"
                && sick["link"] == "large_packets_lost"
                && leads(first)
                    .zip(leads(second))
                    .is_some_and(|(a, b)| a + b >= 4)
        });
    }
    let packet = subscriber.next_packet();
    assert!(
        matches!(packet, Packet::Disconnect { code, .. } if code == SERVER_BUSY),
        "{packet:?}"
    );
    assert_eq!(publisher.publish(&large), 0);
    assert!(broker.log().contains("check the MTU"));

    // The replicas of the sick node get no entries any more.
    for number in [sick, first] {
        wait_for(broker.node(number), limit(15), "a stuck replica", |seen| {
            let mut stuck = seen["stuck_replicas"].as_array().into_iter().flatten();
            stuck.any(|replica| replica["node"] == ids[sick])
        });
    }
    let id = ids[sick].as_str().expect("an id");
    let seen = status(broker.node(first));
    let name = node(&seen, &ids[sick])["name"].as_str().expect("a name");
    let named = format!("on node {id} ({name}) cannot follow the log");
    let api = broker.api_of(first).to_string();
    for (command, code) in [("status", 0), ("check", 1)] {
        let told = (broker.node(first)).run_cli(&["cluster", command, "--api", &api]);
        assert!(
            told.code == code && told.stdout.contains(&named),
            "{told:?}"
        );
    }
    let metrics_of = |number| {
        network.enter(number);
        Api::at(broker.api_of(number)).get("/metrics").text()
    };
    let hint = "\nbifrust_cluster_faulty_links{fault=\"large_packets_lost\"} 1\n";
    assert!(metrics_of(first).contains(hint));
    assert!(!metrics_of(sick).contains("\nbifrust_kv_stuck_replicas 0\n"));
}

/// The message waits in the memory of the publisher's node, which then fails.
#[test]
fn a_transient_session_ends_if_an_acknowledged_message_was_lost_while_its_node_stood_still() {
    let mut broker = Broker::builder().real_waits().nodes(3).start();
    wait_for(&broker, limit(30), "three copies", |seen| {
        seen["may_fail"] == 1
    });
    let subscriber = |name, qos| {
        let mut client = Client::connect(broker.tcp_of(1), &Connect::v5(name));
        client.subscribe("t", qos);
        client
    };
    let (mut subscriber, mut indifferent) =
        (subscriber("subscriber", 1), subscriber("indifferent", 0));
    let mut bystander = Client::connect(broker.tcp_of(1), &Connect::v5("bystander"));
    bystander.subscribe("other", 1);
    let mut publisher = Client::connect(broker.tcp_of(2), &Connect::v5("publisher"));
    broker.pause_nodes(&[1]);
    // From then on, the publisher's node sends nothing until it has an answer.
    assert_eq!(publisher.publish(&Publish::new("t", "first").qos(1)), 0);
    sleep(Duration::from_secs(2));
    assert_eq!(publisher.publish(&Publish::new("t", "lost").qos(1)), 0);
    broker.kill_nodes(&[2]);
    broker.continue_nodes(&[1]);
    broker.restart_nodes(&[2]).expect("it starts");
    // The first message is in the node's socket, and is delivered if it is not too old by now.
    let mut packet = subscriber.next_packet();
    if matches!(&packet, Packet::Publish(publish) if publish.text() == "first") {
        packet = subscriber.next_packet();
    }
    assert!(
        matches!(packet, Packet::Disconnect { code, .. } if code == SERVER_BUSY),
        "{packet:?}"
    );
    subscriber.expect_closed();
    indifferent.ping();
    bystander.ping();
}

/// The others find the node down meanwhile. It keeps its clients, because it stands still for less than 12 s.
#[test]
fn messages_of_a_group_wait_for_its_only_member_while_its_node_stands_still() {
    let mut broker = Broker::builder().real_waits().nodes(3).start();
    wait_for(&broker, limit(30), "three copies", |seen| {
        seen["may_fail"] == 1
    });
    let mut member = Client::connect(broker.tcp_of(1), &Connect::v5("member"));
    member.subscribe("$share/g/t", 2);
    let mut publisher = Client::connect(broker.tcp_of(2), &Connect::v5("publisher"));
    let mut publish =
        |text, qos| assert_eq!(publisher.publish(&Publish::new("t", text).qos(qos)), 0);
    broker.pause_nodes(&[1]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            sleep(Duration::from_secs(7));
            broker.continue_nodes(&[1]);
        });
        publish("a", 2);
        sleep(Duration::from_secs(2));
        publish("b", 1);
        publish("c", 2);
    });
    let mut texts = [(); 3].map(|()| member.receive().text());
    texts.sort();
    assert_eq!(texts, ["a", "b", "c"]);
    publish("last", 2);
    assert_eq!(member.receive().text(), "last");
}

mod full {
    use super::*;

    #[test]
    fn of_two_nodes_with_a_link_in_one_direction_one_closes_its_clients() {
        sicken(|network, sick, others| network.cut_one_way(others[0], sick));
    }

    #[test]
    fn a_node_that_loses_30_percent_of_its_packets_closes_its_clients() {
        sicken(|network, sick, others| network.lose_between(sick, &others, 30));
    }

    #[test]
    fn a_node_that_loses_10_percent_of_its_packets_steps_down_and_all_clients_stay() {
        let home = tempfile::tempdir().expect("a folder");
        let (network, broker, ids, [sick, first, second]) = start_by_id(home.path());
        let mut clients = [sick, first, second].map(|number| {
            Client::connect(broker.tcp_of(number), &Connect::v5(format!("c{number}")))
        });
        network.lose_between(sick, &[first, second], 10);
        wait_for(broker.node(first), limit(30), "the hand-over", |seen| {
            let sick = node(seen, &ids[sick]);
            sick["unfit"] == "lossy_links" && sick["link"] == "lossy" && sick["leads"] == 0
        });
        // A node with broken links would close its clients 4 s after it has stepped down.
        sleep(fault_lasts().unwrap_or(Duration::from_secs(5)));
        clients.iter_mut().for_each(Client::ping);
    }
}
