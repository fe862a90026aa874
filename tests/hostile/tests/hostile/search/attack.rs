//! Sends the packets and API requests of a plan.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bifrust_model::TopicFilter;
use bifrust_mqtt::memory::Socket;
use bifrust_mqtt::{Admin, Audience, Draft, Publisher, Watch};
use bifrust_mqtt_codec::{
    Packet, Publish, Qos, Subscribe, Subscription, SubscriptionOptions, Version,
};

use super::plan::{Plan, Shape};
use crate::client::{encoded, packet_id, publish, willing};
use crate::node::Node;
use crate::node::auth;

// Limits of one plan, which keep the search short.
const BYTES_MAX: usize = 32 << 20;
const SUBSCRIPTIONS_MAX: usize = 4_096;
const COPIES_MAX: usize = 60_000;

/// Levels in which the filters of [`Shape::Branching`] differ.
const BRANCHES: usize = 12;

pub(super) struct Attack<'a> {
    node: &'a Node,
    plan: &'a Plan,
    subscribers: Vec<Socket>,
    publishers: Vec<Socket>,
}

impl<'a> Attack<'a> {
    /// Returns the connections.
    pub(super) fn carry_out(node: &'a Node, plan: &'a Plan) -> Vec<Socket> {
        let mut attack = Self {
            node,
            plan,
            subscribers: Vec::new(),
            publishers: Vec::new(),
        };
        attack.subscribers = attack.connect("s", plan.subscribers);
        attack.publishers = attack.connect("p", plan.publishers);
        if plan.has_traces {
            (0..4).for_each(|id| attack.trace(id));
        }
        if !plan.is_late {
            attack.subscribe();
        }
        node.stall_disk(plan.is_disk_stalled);
        attack.publish();
        if plan.is_late {
            attack.subscribe();
        }
        attack.begin_large_packets();
        if plan.leaves {
            attack.subscribers.iter().for_each(Socket::reset);
        }
        attack.subscribers.append(&mut attack.publishers);
        attack.subscribers
    }

    fn connect(&self, role: &str, count: usize) -> Vec<Socket> {
        let plan = self.plan;
        let open = |n| {
            let id = format!("{role}{n:0>width$}", width = plan.client_id_bytes);
            let mut connect = willing(Version::V5, &id, &self.topic(0));
            connect.keep_alive = 0;
            connect.will = connect
                .will
                .filter(|_| plan.will_bytes > 0)
                .map(|mut will| {
                    will.payload = vec![0; plan.will_bytes].into();
                    will
                });
            connect.properties.session_expiry = plan.is_persistent.then_some(3_600);
            connect.properties.topic_alias_maximum = if plan.has_aliases { u16::MAX } else { 0 };
            let socket = self.node.socket(64 << 10);
            socket.write(&encoded(&Packet::Connect(Box::new(connect))));
            socket
        };
        let sockets: Vec<_> = (0..count).map(open).collect();
        self.run();
        assert!(
            sockets.iter().all(|it| it.read(4).get(3) == Some(&0)),
            "{plan:?}"
        );
        sockets
    }

    /// Lets the node work until the clients that read get nothing more.
    fn run(&self) {
        let subscribers = self.subscribers.iter().filter(|_| self.plan.reads);
        let readers = subscribers.chain(&self.publishers);
        self.node.pass(0);
        while readers
            .clone()
            .map(|it| it.read(usize::MAX).len())
            .sum::<usize>()
            > 0
        {
            self.node.pass(0);
        }
    }

    fn first_level(&self) -> String {
        "t".repeat(1 + self.plan.level_bytes)
    }

    fn topic(&self, n: usize) -> String {
        format!(
            "{}/{}{}",
            self.first_level(),
            "a/".repeat(BRANCHES),
            n % self.plan.topics
        )
    }

    fn filter(&self, n: usize) -> String {
        let level = |at| if n >> at & 1 == 1 { "+/" } else { "a/" };
        let rest = match self.plan.shape {
            Shape::Exact => format!("{}{n}", "a/".repeat(BRANCHES)),
            Shape::Deep if n > 0 => format!("{}/{}{}", n / 2, "+/".repeat(250), n % 2),
            Shape::Deep | Shape::Branching => (0..BRANCHES).map(level).chain(["#"]).collect(),
        };
        let group = if self.plan.is_shared { "$share/g/" } else { "" };
        format!("{group}{}/{rest}", self.first_level())
    }

    fn filters_each(&self) -> usize {
        self.plan
            .filters
            .min(SUBSCRIPTIONS_MAX / self.plan.subscribers)
    }

    fn subscribe(&self) {
        let options = SubscriptionOptions {
            no_local: !self.plan.is_shared,
            ..SubscriptionOptions::with_qos(self.plan.qos)
        };
        let subscription = |n| Subscription {
            filter: self.filter(n).into(),
            options,
        };
        let all: Vec<_> = (0..self.filters_each()).map(subscription).collect();
        for (some, id) in all.chunks(256).zip(1..) {
            let bytes = encoded(&Packet::Subscribe(Subscribe {
                packet_id: packet_id(id),
                subscriptions: some.to_vec(),
                subscription_id: Some(id.into()),
                user_properties: Default::default(),
            }));
            self.subscribers
                .iter()
                .for_each(|socket| socket.write(&bytes));
        }
        self.run();
    }

    fn publish(&self) {
        let plan = self.plan;
        let mut message = Publish {
            retain: plan.retain,
            payload: vec![b'x'; plan.payload_bytes].into(),
            ..publish("t", plan.qos, 1, "")
        };
        message.properties.forward = [0x26, 0, 0, 0, 0].repeat(plan.user_properties).into();
        let bytes = 1 + plan.payload_bytes + plan.level_bytes + message.properties.forward.len();
        let matching = if matches!(plan.shape, Shape::Branching) {
            self.filters_each()
        } else {
            1
        };
        // Groups and subscribers each get a copy; the filters of one subscriber only cost a search.
        let (copies, work) = match plan.is_shared {
            true => (matching.min(1_000), matching),
            false => (plan.subscribers, plan.subscribers.max(matching / 8)),
        };
        let most = (BYTES_MAX / bytes)
            .min(4 * BYTES_MAX / (bytes * copies))
            .min(COPIES_MAX / work);
        for n in 0..plan.messages.min(most) {
            let id = packet_id(1 + n as u16);
            message.topic = self.topic(n).into();
            message.packet_id = (plan.qos > Qos::AtMostOnce).then_some(id);
            message.properties.topic_alias = plan.has_aliases.then_some(id.get());
            match self.publishers.get(n % plan.publishers.max(1)) {
                Some(socket) => socket.write(&encoded(&Packet::Publish(message.clone()))),
                None => self.publish_by_api(&message),
            }
        }
        self.run();
    }

    fn publish_by_api(&self, message: &Publish) {
        let publisher = Publisher {
            services: &self.node.services,
            mailboxes: &self.node.mailboxes,
            tenant: self.node.services.registry.known(&auth::tenant()).unwrap(),
        };
        self.request(publisher.publish(Draft {
            topic: message.topic.to_string(),
            payload: message.payload.to_vec().into(),
            qos: bifrust_model::Qos::from_level(message.qos as u8).unwrap(),
            retain: message.retain,
            expiry_seconds: None,
            properties: message.properties.forward.to_vec().into(),
        }));
    }

    fn trace(&self, id: u64) {
        let watch = Watch {
            tenant: auth::tenant(),
            client: None,
            filter: Some(TopicFilter::new("#".into()).unwrap()),
            started_by: Audience::Tenant,
        };
        let (admin, diagnosis) = (
            Admin::of(&self.node.mailboxes),
            &self.node.services.diagnosis,
        );
        self.request(admin.start_trace(diagnosis, id, watch, Duration::from_secs(60)));
    }

    /// Makes a request of the API. The caller gives up if it waits for the disk.
    fn request(&self, request: impl Future) {
        let mut request = pin!(request);
        for _ in 0..4 {
            if request
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
            {
                return;
            }
            self.node.pass(0);
        }
    }

    fn begin_large_packets(&self) {
        let bytes = self.plan.incomplete_bytes;
        if bytes == 0 {
            return;
        }
        let packet = encoded(&Packet::Publish(publish(
            "t",
            Qos::AtMostOnce,
            0,
            &"x".repeat(bytes),
        )));
        let sockets = self.publishers.iter().chain(&self.subscribers);
        sockets
            .take(BYTES_MAX / bytes)
            .for_each(|socket| socket.write(&packet[..bytes]));
        self.run();
    }
}
