use bifrust_model::{ClientId, Incarnation, NodeId, Qos, TenantNumber, Topic, TopicFilter};

use super::*;
use crate::publishes::Writer;

const TENANT: u64 = 7;

/// The publisher's node, the subscriber's, and a third one.
const SENDER: usize = 0;
const RECEIVER: usize = 1;
const WITNESS: usize = 2;

fn node(number: usize) -> NodeRef {
    NodeRef {
        id: NodeId(number as u128),
        incarnation: Incarnation(1),
    }
}

fn parcel(messages: &[(&str, Qos)]) -> Packed {
    let mut writer = Writer::behind(TenantNumber(TENANT), bytes::BytesMut::new());
    for &(topic, qos) in messages {
        let message = bifrust_model::Message {
            topic: Topic::new(topic.into()).unwrap(),
            payload: Bytes::from_static(b"payload"),
            qos,
            retain: false,
            stamp: Hlc(1),
            expiry_seconds: None,
            properties: Bytes::new(),
            publisher: ClientId::new("publisher").unwrap(),
        };
        writer.add(1, &message, None);
    }
    writer.finish()
}

/// Three nodes that agree on each other's status.
struct Nodes {
    debts: [Debts<u32>; 3],
    statuses: [NodeStatus; 3],
    /// A node whose control messages do not arrive, whatever its status.
    cut_off: Option<usize>,
    serves_clients: bool,
    now: Hlc,
    answers: Vec<(u32, bool)>,
    notices: Vec<Missed>,
}

impl Nodes {
    fn new() -> Self {
        Self {
            debts: [0, 1, 2].map(|number| Debts::new(node(number))),
            statuses: [NodeStatus::Present; 3],
            cut_off: None,
            serves_clients: true,
            now: Hlc::from_millis(1_000),
            answers: Vec::new(),
            notices: Vec::new(),
        }
    }

    fn send(&mut self, number: u32) -> Ticket {
        self.send_to("t", number)
    }

    fn send_to(&mut self, topic: &str, number: u32) -> Ticket {
        let packed = parcel(&[("qos0", Qos::AtMostOnce), (topic, Qos::AtLeastOnce)]);
        self.debts[SENDER].send(node(RECEIVER), &packed, number)
    }

    fn drop_parcel(&mut self, ticket: &Ticket) {
        self.debts[SENDER].handle_dropped(ticket, self.now);
    }

    /// Lets the present nodes act for a second. Returns the answers to publishers.
    fn run(&mut self) -> Vec<(u32, bool)> {
        let statuses = self.statuses;
        let present = || (0..3).filter(|at| statuses[*at] == NodeStatus::Present);
        for at in present().cycle().take(10) {
            self.now = Hlc::from_millis(self.now.millis() + 100);
            let witnesses: Vec<_> = present().filter(|other| *other != at).map(node).collect();
            self.debts[at].look(&View {
                now: self.now,
                status: &|node| statuses[node.id.0 as usize],
                witnesses: &witnesses,
                needs_witness: true,
                serves_clients: self.serves_clients,
            });
            self.perform(at);
        }
        std::mem::take(&mut self.answers)
    }

    fn perform(&mut self, at: usize) {
        for effect in self.debts[at].take_effects() {
            match effect {
                Effect::Answer(number, is_acknowledged) => {
                    self.answers.push((number, is_acknowledged))
                }
                Effect::EndSessions(missed) => {
                    assert_eq!(at, RECEIVER);
                    self.notices.push(missed);
                }
                Effect::Tell(telling, message) => {
                    let to = telling.to.id.0 as usize;
                    let arrives = self.cut_off.is_none_or(|it| it != at && it != to);
                    if arrives {
                        self.debts[to].handle_message(node(at), &message).unwrap();
                    }
                    self.debts[at].handle_told(telling, arrives);
                }
            }
        }
    }

    fn is_noticed(&self, tenant: u64, began: Hlc) -> bool {
        self.concerns(tenant, began, "t")
    }

    fn concerns(&self, tenant: u64, began: Hlc, filter: &str) -> bool {
        let filter = TopicFilter::new(filter.into()).unwrap();
        (self.notices.iter()).any(|missed| missed.concerns(TenantNumber(tenant), began, &filter))
    }

    /// Those of the filters whose subscribers lose their sessions.
    fn ended<'a>(&self, filters: &[&'a str]) -> Vec<&'a str> {
        let filters = filters.iter().copied();
        filters
            .filter(|it| self.concerns(TENANT, Hlc(1), it))
            .collect()
    }

    /// The receiver returns, and the sender is given up.
    fn lose_sender(&mut self) {
        (self.statuses[SENDER], self.statuses[RECEIVER]) = (NodeStatus::Gone, NodeStatus::Present);
        self.run();
    }
}

#[test]
fn a_witness_that_gets_the_clusters_time_late_spares_no_session() {
    let mut nodes = Nodes::new();
    let owed = Message::Owed(1, vec![(node(RECEIVER), Topics::all())]).encode();
    (nodes.debts[WITNESS].handle_message(node(SENDER), &owed)).unwrap();
    let began = Hlc::from_millis(3_600_000);
    (nodes.now, nodes.statuses[SENDER]) = (began, NodeStatus::Ended);
    nodes.run();
    assert!(nodes.is_noticed(TENANT, began));
}

#[test]
fn publishers_wait_for_a_node_that_is_present() {
    let mut nodes = Nodes::new();
    let ticket = nodes.send(1);
    assert_eq!(nodes.run(), []);
    nodes.debts[SENDER].handle_arrived(&ticket);
    assert_eq!(nodes.run(), [(1, true)]);
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_dropped_message_is_acknowledged_once_its_node_has_a_notice_for_the_tenant() {
    let mut nodes = Nodes::new();
    let ticket = nodes.send(1);
    nodes.drop_parcel(&ticket);
    assert_eq!(nodes.run(), [(1, true)]);
    assert!(nodes.is_noticed(TENANT, Hlc(1)));
    assert!(!nodes.is_noticed(TENANT + 1, Hlc(1)), "another tenant");
    assert!(!nodes.is_noticed(TENANT, nodes.now), "a later session");
}

#[test]
fn a_dropped_message_of_qos_0_needs_no_notice() {
    let mut nodes = Nodes::new();
    let ticket = nodes.debts[SENDER].send(node(RECEIVER), &parcel(&[("t", Qos::AtMostOnce)]), 1);
    nodes.drop_parcel(&ticket);
    assert_eq!(nodes.run(), [(1, true)]);
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_node_that_is_cut_off_acknowledges_nothing_and_so_ends_no_session_when_it_is_back() {
    let mut nodes = Nodes::new();
    nodes.cut_off = Some(SENDER);
    let ticket = nodes.send(1);
    nodes.drop_parcel(&ticket);
    let answers: Vec<_> = (0..5).flat_map(|_| nodes.run()).collect();
    assert_eq!(answers, [(1, false)]);
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    nodes.send(2);
    assert_eq!(nodes.run(), []);
    (nodes.cut_off, nodes.statuses[RECEIVER]) = (None, NodeStatus::Present);
    nodes.run();
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_node_that_has_closed_its_clients_gives_no_notice_of_their_unacknowledged_messages() {
    let mut nodes = Nodes::new();
    nodes.serves_clients = false;
    let ticket = nodes.send(1);
    nodes.drop_parcel(&ticket);
    assert_eq!(nodes.run(), [(1, false)]);
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_node_that_returns_and_gets_its_messages_keeps_its_sessions_also_when_the_sender_ends() {
    let mut nodes = Nodes::new();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    let first = nodes.send(1);
    assert_eq!(nodes.run(), [(1, true)]);
    let second = nodes.send(2);
    assert_eq!(
        nodes.debts[SENDER].take_effects(),
        [Effect::Answer(2, true)]
    );
    nodes.statuses[RECEIVER] = NodeStatus::Present;
    nodes.run();
    for ticket in [first, second] {
        nodes.debts[SENDER].handle_arrived(&ticket);
    }
    assert_eq!(nodes.run(), []);
    nodes.statuses[SENDER] = NodeStatus::Gone;
    nodes.run();
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_message_for_a_member_on_a_killed_node_moves_on_when_that_node_is_away() {
    let mut nodes = Nodes::new();
    nodes.cut_off = Some(RECEIVER);
    nodes.debts[SENDER].handle_returned(node(RECEIVER), 1, nodes.now);
    assert_eq!(nodes.run(), []);
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    assert_eq!(nodes.run(), [(1, true)]);
    (nodes.cut_off, nodes.statuses[RECEIVER]) = (None, NodeStatus::Present);
    nodes.run();
    assert!(!nodes.is_noticed(TENANT, Hlc(1)));
}

#[test]
fn a_node_that_returns_too_late_gets_a_notice() {
    let mut nodes = Nodes::new();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    let ticket = nodes.send(1);
    assert_eq!(nodes.run(), [(1, true)]);
    nodes.drop_parcel(&ticket);
    nodes.statuses[RECEIVER] = NodeStatus::Gone;
    assert_eq!((nodes.run(), nodes.notices.len()), (vec![], 0));
    nodes.statuses[RECEIVER] = NodeStatus::Present;
    nodes.run();
    assert!(nodes.is_noticed(TENANT, Hlc(1)));
}

#[test]
fn the_witness_gives_notice_if_the_sender_ends_with_acknowledged_messages() {
    let mut nodes = Nodes::new();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    nodes.send(1);
    assert_eq!(nodes.run(), [(1, true)]);
    (nodes.statuses[SENDER], nodes.statuses[RECEIVER]) = (NodeStatus::Away, NodeStatus::Present);
    let ended = nodes.now;
    nodes.run();
    assert_eq!(nodes.notices, [], "the sender may still deliver them");
    nodes.statuses[SENDER] = NodeStatus::Gone;
    nodes.run();
    assert!(nodes.is_noticed(TENANT, Hlc(1)) && !nodes.is_noticed(TENANT, ended));
    assert!(nodes.debts[WITNESS].debtors.is_empty());
}

#[test]
fn nothing_is_kept_of_a_node_that_was_started_again_or_is_gone_for_long() {
    for status in [NodeStatus::Ended, NodeStatus::Gone] {
        let mut nodes = Nodes::new();
        nodes.statuses[RECEIVER] = status;
        let ticket = nodes.send(1);
        nodes.drop_parcel(&ticket);
        assert_eq!(nodes.run(), [(1, true)]);
        nodes.now = Hlc::from_millis(nodes.now.millis() + REMEMBERED_MS);
        nodes.run();
        assert!(nodes.debts[SENDER].accounts.is_empty());
    }
}

#[test]
fn a_notice_ends_only_the_subscribers_of_dropped_messages() {
    for status in [NodeStatus::Present, NodeStatus::Away] {
        let mut nodes = Nodes::new();
        nodes.statuses[RECEIVER] = status;
        let (lost, arrived) = (nodes.send_to("a/1", 1), nodes.send_to("a/2", 2));
        nodes.run();
        nodes.drop_parcel(&lost);
        nodes.debts[SENDER].handle_arrived(&arrived);
        nodes.statuses[RECEIVER] = NodeStatus::Present;
        nodes.run();
        let ended = nodes.ended(&["a/1", "+/1", "#", "a/2", "qos0", "own/#"]);
        assert_eq!(ended, ["a/1", "+/1", "#"]);
    }
}

/// A node with a wrong MTU first blames the other end of its link, and is then excluded itself.
#[test]
fn a_witness_ends_only_the_subscribers_of_owed_messages() {
    let mut nodes = Nodes::new();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    for topic in ["first", "second"] {
        nodes.send_to(topic, 1);
        assert_eq!(nodes.run(), [(1, true)]);
    }
    let ticket = nodes.send_to("dropped", 2);
    nodes.drop_parcel(&ticket);
    assert_eq!(nodes.run(), [(2, true)]);
    nodes.lose_sender();
    let ended = nodes.ended(&["first", "second", "dropped", "own"]);
    assert_eq!(ended, ["first", "second", "dropped"]);
    assert!(!nodes.concerns(TENANT + 1, Hlc(1), "#"));
}

#[test]
fn a_message_is_not_acknowledged_before_a_witness_knows_its_topic() {
    let mut nodes = Nodes::new();
    (nodes.statuses[RECEIVER], nodes.cut_off) = (NodeStatus::Away, Some(WITNESS));
    nodes.send_to("listed", 1);
    assert_eq!(nodes.run(), []);
    nodes.send_to("late", 2);
    let ticket = nodes.send_to("dropped", 3);
    nodes.drop_parcel(&ticket);
    assert_eq!(nodes.run(), []);
    // The witness confirms only the first list.
    let (to, version) = (node(WITNESS), Some(1));
    nodes.debts[SENDER].handle_told(Telling { to, version }, true);
    nodes.send_to("later", 4);
    assert_eq!(nodes.run(), [(1, true)]);
    nodes.cut_off = None;
    assert_eq!(nodes.run(), [(3, true), (2, true), (4, true)]);
}

#[test]
fn a_witness_ends_no_session_for_a_paid_debt_or_a_message_of_a_group() {
    let mut nodes = Nodes::new();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    let paid = nodes.send(1);
    nodes.run();
    nodes.statuses[RECEIVER] = NodeStatus::Present;
    nodes.debts[SENDER].handle_arrived(&paid);
    nodes.run();
    nodes.statuses[RECEIVER] = NodeStatus::Away;
    nodes.debts[SENDER].handle_returned(node(RECEIVER), 2, nodes.now);
    assert_eq!(nodes.run(), [(2, true)]);
    nodes.lose_sender();
    assert_eq!(nodes.notices, []);
}

#[test]
fn a_dropped_message_that_a_later_one_has_overtaken_always_ends_the_sessions() {
    for serves_clients in [true, false] {
        let mut nodes = Nodes::new();
        (nodes.cut_off, nodes.serves_clients) = (Some(SENDER), serves_clients);
        let [first, second] = [1, 2].map(|number| nodes.send(number));
        nodes.drop_parcel(&first);
        nodes.debts[SENDER].handle_arrived(&second);
        let mut answers: Vec<_> = (0..6).flat_map(|_| nodes.run()).collect();
        nodes.cut_off = None;
        answers.extend(nodes.run());
        assert_eq!(answers, [(2, true), (1, serves_clients)]);
        assert!(nodes.is_noticed(TENANT, Hlc(1)));
    }
}
