//! The shortcut and the series are only faster: clients get the same packets without them.

use std::num::{NonZeroU16, NonZeroU32};

use bifrust_model::Settings;
use bifrust_mqtt::Config;
use bifrust_mqtt_codec::{
    Connect, Disconnect, Packet, Qos, ReasonCode, Subscribe, Subscription, SubscriptionOptions,
    Version, encode,
};
use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::client::{ack, packet_id, publish, unsubscribe};
use crate::node::{Client, Node};

/// Clients that do what the script says. Those with even numbers have one shard, the others the other.
const ACTORS: usize = 4;

/// Further subscribers of [`WIDE`]: enough in each shard to make its messages broadcasts.
const AUDIENCE: usize = 64;

const WIDE: &str = "wide";

/// Milliseconds after which every pass of broadcasts is written.
const PASS_MS: u64 = 30;

/// What a client asks for in its CONNECT.
#[derive(Clone, Debug)]
struct Terms {
    version: Version,
    receive_max: Option<NonZeroU16>,
    packet_max: Option<NonZeroU32>,
    alias_max: u16,
    is_persistent: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Publish {
        topic: &'static str,
        qos: Qos,
        retain: bool,
        bytes: usize,
        times: usize,
    },
    Subscribe {
        filter: &'static str,
        qos: Qos,
        no_local: bool,
        id: Option<u32>,
    },
    /// Joins a group without other members, whose choice could depend on their loads.
    Join(&'static str, Qos),
    Unsubscribe(&'static str),
    Ping,
    Disconnect,
}

/// Actions that reach the shards in the same turn.
#[derive(Clone, Debug)]
struct Round {
    /// The tenant's highest QoS from now on.
    maximum_qos: u32,
    actions: Vec<(usize, Action)>,
    /// Whether the actors then answer what they have received.
    is_answered: bool,
}

/// What a client has received. The answers in an exchange are a sequence of their own: MQTT does not order them relative
/// to the messages, and a series may let them go first.
#[derive(Debug, Default, PartialEq)]
struct Received {
    packets: Vec<Packet>,
    answers: Vec<Packet>,
}

struct Actor {
    client: Client,
    version: Version,
    published: u16,
    to_answer: Vec<Packet>,
    received: Received,
}

impl Actor {
    fn connect(node: &Node, number: usize, terms: &Terms) -> Self {
        let mut connect = Connect::new(terms.version, format!("client {number}"));
        connect.keep_alive = 0;
        connect.clean_start = !terms.is_persistent;
        if terms.version == Version::V5 {
            let properties = &mut connect.properties;
            properties.receive_maximum = terms.receive_max;
            properties.maximum_packet_size = terms.packet_max;
            properties.topic_alias_maximum = terms.alias_max;
            properties.session_expiry = terms.is_persistent.then_some(60);
        }
        Self {
            client: node.connect(connect).0,
            version: terms.version,
            published: 0,
            to_answer: Vec::new(),
            received: Received::default(),
        }
    }

    /// Sends a packet without giving the node a turn.
    fn send(&self, packet: &Packet) {
        let mut bytes = BytesMut::new();
        encode(packet, self.version, &mut bytes).unwrap();
        self.client.stream.socket.write(&bytes);
    }

    fn subscribe(&self, filter: String, options: SubscriptionOptions, id: Option<u32>) {
        let filter = filter.into();
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: packet_id(u16::MAX),
            subscriptions: vec![Subscription { filter, options }],
            subscription_id: id,
            user_properties: Default::default(),
        }));
    }

    fn act(&mut self, number: usize, action: &Action) {
        let is_v5 = self.version == Version::V5;
        match *action {
            Action::Publish {
                topic,
                qos,
                retain,
                bytes,
                times,
            } => {
                for _ in 0..times {
                    self.published += 1;
                    let payload = format!("{number} {:<bytes$}", self.published);
                    let mut message = publish(topic, qos, self.published, &payload);
                    message.retain = retain;
                    self.send(&Packet::Publish(message));
                }
            }
            Action::Subscribe {
                filter,
                qos,
                no_local,
                id,
            } => {
                let mut options = SubscriptionOptions::with_qos(qos);
                options.no_local = no_local && is_v5;
                self.subscribe(filter.to_owned(), options, id.filter(|_| is_v5));
            }
            Action::Join(topic, qos) => {
                let options = SubscriptionOptions::with_qos(qos);
                self.subscribe(format!("$share/{number}/{topic}"), options, None);
            }
            Action::Unsubscribe(filter) => self.send(&unsubscribe(filter)),
            Action::Ping => self.send(&Packet::Pingreq),
            Action::Disconnect => {
                let disconnect = Disconnect::with_reason(ReasonCode::NORMAL_DISCONNECTION);
                self.send(&Packet::Disconnect(disconnect));
            }
        }
    }

    fn read(&mut self) {
        while let Ok(Some(packet)) = self.client.read_arrived() {
            let answer = match &packet {
                Packet::Publish(message) => message.packet_id.map(|id| match message.qos {
                    Qos::ExactlyOnce => Packet::Pubrec(ack(id.get())),
                    _ => Packet::Puback(ack(id.get())),
                }),
                Packet::Pubrec(it) => Some(Packet::Pubrel(ack(it.packet_id.get()))),
                Packet::Pubrel(it) => Some(Packet::Pubcomp(ack(it.packet_id.get()))),
                _ => None,
            };
            self.to_answer.extend(answer);
            match packet {
                Packet::Puback(_) | Packet::Pubrec(_) | Packet::Pubrel(_) | Packet::Pubcomp(_) => {
                    self.received.answers.push(packet);
                }
                _ => self.received.packets.push(packet),
            }
        }
    }

    fn answer(&mut self) {
        // Messages first, because their place among the answers differs.
        self.to_answer
            .sort_by_key(|it| !matches!(it, Packet::Puback(_) | Packet::Pubrec(_)));
        std::mem::take(&mut self.to_answer)
            .iter()
            .for_each(|it| self.send(it));
    }
}

/// Plays a script. Returns what each client has received.
fn play(terms: &[Terms], rounds: &[Round], has_fast_paths: bool) -> Vec<Received> {
    let node = Node::with(Config::default(), 0);
    if !has_fast_paths {
        node.turn_off_fast_paths();
    }
    let settings = |maximum_qos| {
        Settings::default().with(|it| {
            it.maximum_qos = maximum_qos;
            it.receiving_maximum = 6;
        })
    };
    node.set(settings(2));
    let transient = |number: usize| Terms {
        is_persistent: false,
        ..terms[number % ACTORS].clone()
    };
    let all = terms.iter().cloned().chain((0..AUDIENCE).map(transient));
    let mut clients: Vec<_> = (all.enumerate())
        .map(|(number, terms)| Actor::connect(&node, number, &terms))
        .collect();
    // The actors 2 and 3 are the only subscribers of a topic each, as the shortcut needs it.
    for (number, client) in clients.iter().enumerate() {
        let filters: &[_] = match number {
            2 => &["a", WIDE],
            3 => &["b"],
            _ => &[WIDE],
        };
        for filter in filters {
            client.subscribe(
                (*filter).to_owned(),
                SubscriptionOptions::with_qos(Qos::AtLeastOnce),
                None,
            );
        }
    }
    node.pass(PASS_MS);
    for round in rounds {
        node.set(settings(round.maximum_qos));
        for (number, action) in &round.actions {
            clients[*number].act(*number, action);
        }
        node.pass(PASS_MS);
        clients.iter_mut().for_each(Actor::read);
        if round.is_answered {
            clients.iter_mut().for_each(Actor::answer);
            node.pass(PASS_MS);
        }
    }
    clients.iter_mut().for_each(Actor::read);
    clients.into_iter().map(|client| client.received).collect()
}

fn terms() -> impl Strategy<Value = Terms> {
    let version = prop_oneof![1 => Just(Version::V311), 3 => Just(Version::V5)];
    let rarely = || prop::bool::weighted(0.15);
    (
        version,
        prop::option::weighted(0.4, 1..6_u16),
        rarely(),
        rarely(),
        rarely(),
    )
        .prop_map(
            |(version, receive_max, is_small, has_aliases, is_persistent)| Terms {
                version,
                receive_max: receive_max.and_then(NonZeroU16::new),
                packet_max: NonZeroU32::new(100).filter(|_| is_small),
                alias_max: u16::from(has_aliases),
                is_persistent,
            },
        )
}

fn action() -> impl Strategy<Value = Action> {
    let topic = || prop_oneof![2 => Just("a"), 1 => Just("b"), 3 => Just(WIDE)];
    let qos = || prop_oneof![3 => Just(Qos::AtMostOnce), 4 => Just(Qos::AtLeastOnce), 1 => Just(Qos::ExactlyOnce)];
    let filter = || prop_oneof![4 => topic(), 1 => Just("+")];
    let rarely = || prop::bool::weighted(0.1);
    let bytes = prop_oneof![12 => Just(1), 3 => 85..100_usize, 1 => Just(9_000)];
    prop_oneof![
        40 => (topic(), qos(), rarely(), bytes, 1..6_usize).prop_map(
            |(topic, qos, retain, bytes, times)| Action::Publish { topic, qos, retain, bytes, times }
        ),
        4 => (filter(), qos(), any::<bool>(), prop::option::of(1..3_u32)).prop_map(
            |(filter, qos, no_local, id)| Action::Subscribe { filter, qos, no_local, id }
        ),
        1 => (topic(), qos()).prop_map(|(topic, qos)| Action::Join(topic, qos)),
        2 => filter().prop_map(Action::Unsubscribe),
        6 => Just(Action::Ping),
        1 => Just(Action::Disconnect),
    ]
}

fn round() -> impl Strategy<Value = Round> {
    let maximum_qos = prop_oneof![20 => Just(2), 1 => Just(0)];
    (
        maximum_qos,
        vec((0..ACTORS, action()), 1..8),
        prop::bool::weighted(0.7),
    )
        .prop_map(|(maximum_qos, actions, is_answered)| Round {
            maximum_qos,
            actions,
            is_answered,
        })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn fast_paths_change_no_packet(terms in vec(terms(), ACTORS), rounds in vec(round(), 4..12)) {
        let (fast, full) = (play(&terms, &rounds, true), play(&terms, &rounds, false));
        for (number, (fast, full)) in fast.iter().zip(&full).enumerate() {
            prop_assert_eq!(fast, full, "client {}", number);
        }
    }
}
