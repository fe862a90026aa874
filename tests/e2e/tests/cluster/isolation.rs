//! 100 tenants with the same client ids, topics, groups and retained topics on three nodes. Random operations through
//! MQTT and the API are compared with a model of each tenant. Every payload names its tenant, so a message or a change
//! that reaches another tenant differs from that tenant's model.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::api::encoded;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Packet, Publish, Received, Version, Will};
use fastrand::Rng;
use serde_json::{Value, json};

const TENANTS: usize = 100;
const NODES: usize = 3;

/// Threads that act at the same time, each for its share of the tenants.
const THREADS: usize = 4;

/// Operations per tenant, unless `BIFRUST_ISOLATION_STEPS` says otherwise.
const STEPS: u64 = 20;

/// The client ids, and whether their sessions are persistent.
const CLIENTS: [(&str, bool); 4] = [("a", false), ("b", false), ("p", true), ("q", true)];

/// Each filter with the only topic that it matches. Only transient clients join the group, so that a connected client
/// gets each of its messages at once.
const FILTERS: [(&str, &str); 3] = [("t", "t"), ("w/#", "w/x"), (GROUP, "s")];
const GROUP: &str = "$share/g/s";

#[test]
fn no_operation_of_a_tenant_affects_another() {
    let number = |name| Some(std::env::var(name).ok()?.parse().expect("a number"));
    let steps = number("BIFRUST_ISOLATION_STEPS").unwrap_or(STEPS);
    let seed = number("BIFRUST_ISOLATION_SEED").unwrap_or(20_261_222);
    println!("BIFRUST_ISOLATION_SEED={seed}");
    let broker = Broker::builder().nodes(NODES).start();
    let nodes = std::array::from_fn(|node| (broker.tcp_of(node), broker.api_of(node)));
    let mut tenants: Vec<_> = (0..TENANTS)
        .map(|number| Tenant::new(number, seed, nodes))
        .collect();
    let in_threads = |tenants: &mut [Tenant], rounds, act: fn(&mut Tenant)| {
        thread::scope(|scope| {
            for share in tenants.chunks_mut(TENANTS / THREADS) {
                scope.spawn(move || (0..rounds).for_each(|_| share.iter_mut().for_each(act)));
            }
        });
    };
    in_threads(&mut tenants, 1, Tenant::begin);
    in_threads(&mut tenants, steps, Tenant::step);
    in_threads(&mut tenants, 1, Tenant::finish);
    let received: u64 = tenants.iter().map(|tenant| tenant.received).sum();
    println!(
        "{} operations, {received} messages checked",
        steps * TENANTS as u64
    );
    assert!(received > steps * TENANTS as u64 / 4);
}

/// The model of a session, with its connection.
#[derive(Default)]
struct Session {
    connection: Option<Client>,
    filters: BTreeSet<&'static str>,
    /// Payloads that the client has yet to receive.
    queue: Vec<String>,
}

/// The model of a tenant.
struct Tenant {
    name: String,
    rng: Rng,
    /// The addresses of each node for MQTT and for HTTP.
    nodes: [(SocketAddr, SocketAddr); NODES],
    /// Publishes, and receives the wills. It has a user of its own and stays connected.
    writer: Option<Client>,
    sessions: BTreeMap<&'static str, Session>,
    retained: BTreeMap<&'static str, String>,
    published: u64,
    received: u64,
}

fn is_persistent(id: &str) -> bool {
    CLIENTS.contains(&(id, true))
}

impl Tenant {
    fn new(number: usize, seed: u64, nodes: [(SocketAddr, SocketAddr); NODES]) -> Self {
        Self {
            name: format!("t{number}"),
            rng: Rng::with_seed(seed.wrapping_add(number as u64)),
            nodes,
            writer: None,
            sessions: BTreeMap::new(),
            retained: BTreeMap::new(),
            published: 0,
            received: 0,
        }
    }

    fn begin(&mut self) {
        let mut writer = self.dial("writer", Connect::v5("writer"));
        writer.subscribe("will", 1);
        self.writer = Some(writer);
        for (id, _) in CLIENTS {
            self.connect(id);
            self.subscribe(id);
        }
    }

    fn step(&mut self) {
        let (id, _) = CLIENTS[self.rng.usize(..CLIENTS.len())];
        let session = self.sessions.get(id);
        let is_connected = session.map(|session| session.connection.is_some());
        match (self.rng.u8(..40), is_connected) {
            (0, _) => self.kick_all(),
            (1, _) => self.end_stored(),
            (2, _) => self.delete_retained(),
            (3..=5, _) => self.check_lists(),
            (6..=19, _) => self.publish(),
            (_, None) | (20..=29, Some(false)) => self.connect(id),
            (20..=24, Some(true)) => self.disconnect(id),
            (25..=36, Some(_)) => self.subscribe(id),
            (37..=38, Some(_)) => self.unsubscribe(id),
            (_, Some(_)) => self.end_session(id),
        }
        self.receive();
    }

    /// A message that has reached the wrong tenant comes before the last one.
    fn finish(&mut self) {
        self.check_lists();
        for (id, _) in CLIENTS {
            if self.connection(id).is_none() {
                self.connect(id);
                self.receive();
            }
            self.connection(id).expect("connected").subscribe("last", 1);
        }
        let last = Publish::new("last", &self.name).qos(1);
        self.writer().publish(&last);
        (self.sessions.values_mut()).for_each(|session| session.queue.push(last.text()));
        self.receive();
    }

    fn dial(&mut self, user: &str, connect: Connect) -> Client {
        let connect = connect.keep_alive(0).user(format!("{}/{user}", self.name));
        Client::connect(self.nodes[self.rng.usize(..NODES)].0, &connect)
    }

    fn api(&mut self) -> Api {
        Api::at(self.nodes[self.rng.usize(..NODES)].1)
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/tenants/{}/{rest}", self.name)
    }

    fn writer(&mut self) -> &mut Client {
        self.writer.as_mut().expect("the tenant has begun")
    }

    fn connection(&mut self, id: &str) -> Option<&mut Client> {
        self.sessions.get_mut(id)?.connection.as_mut()
    }

    fn connect(&mut self, id: &'static str) {
        let version = [Version::V3, Version::V5][self.rng.usize(..2)];
        let connect = if is_persistent(id) {
            Connect::persistent(Version::V5, id)
        } else {
            Connect::new(version, id)
        };
        let client = self.dial("ada", connect.will(Will::new("will", &self.name).qos(1)));
        assert_eq!(
            client.is_present,
            self.sessions.contains_key(id),
            "{} {id}",
            self.name
        );
        self.sessions.entry(id).or_default().connection = Some(client);
    }

    /// Takes the client's connection out of the model.
    fn leave(&mut self, id: &str) -> Option<Client> {
        let connection = self.sessions.get_mut(id)?.connection.take();
        if !is_persistent(id) {
            self.sessions.remove(id);
        }
        connection
    }

    fn expect_kicked(&mut self, id: &str) {
        if let Some(mut client) = self.leave(id) {
            client.expect_disconnect(0x98);
            assert_eq!(self.writer().receive().text(), self.name, "a will");
            self.received += 1;
        }
    }

    fn disconnect(&mut self, id: &str) {
        if self.rng.bool() {
            let path = self.path(&format!("clients/{id}/disconnect"));
            self.api().post(&path, &json!({})).ok();
            self.expect_kicked(id);
        } else {
            self.leave(id).expect("connected").disconnect();
            self.wait_stored();
        }
    }

    /// The broker closes a connection before it has stored its end.
    fn wait_stored(&mut self) {
        let stored = self
            .sessions
            .iter()
            .filter(|(_, it)| it.connection.is_none());
        let stored: Vec<_> = stored.map(|(id, _)| (*id).to_owned()).collect();
        let deadline = Instant::now() + PATIENCE;
        while self.list("clients?connected=false", &["client_id"]) != stored {
            assert!(Instant::now() < deadline, "{} lacks {stored:?}", self.name);
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn kick_all(&mut self) {
        let api = self.api().with_header("tenant_id", &self.name);
        api.with_header("user_id", "ada")
            .delete("/bifromq/kill")
            .ok();
        CLIENTS.iter().for_each(|(id, _)| self.expect_kicked(id));
        self.wait_stored();
    }

    fn end_session(&mut self, id: &str) {
        self.api().delete(&self.path(&format!("clients/{id}"))).ok();
        self.expect_kicked(id);
        self.sessions.remove(id);
    }

    fn end_stored(&mut self) {
        let answer = self.api().delete(&self.path("clients?idle_seconds=0")).ok();
        let ended = self
            .sessions
            .extract_if(.., |_, it| it.connection.is_none());
        assert_eq!(answer["ended"], ended.count(), "{}", self.name);
    }

    fn pick_filter(&mut self, id: &str) -> (&'static str, &'static str) {
        FILTERS[self
            .rng
            .usize(..FILTERS.len() - usize::from(is_persistent(id)))]
    }

    /// Persistent sessions ask for no retained messages, because they may get them again when they return.
    fn subscribe(&mut self, id: &str) {
        let (filter, topic) = self.pick_filter(id);
        let handling = if is_persistent(id) { 2 } else { 0 };
        let (api, is_own) = (self.api(), self.rng.bool());
        let path = self.path(&format!("clients/{id}/subscriptions"));
        let session = self.sessions.get_mut(id).expect("a session");
        let is_new = session.filters.insert(filter);
        if let Some(client) = session.connection.as_mut().filter(|_| is_own) {
            let wanted = Filter::new(filter, 1).retain_handling(handling);
            assert_eq!(client.subscribe_all(&[wanted]), [1]);
        } else {
            let new = json!({"filter": filter, "qos": 1, "retain_handling": handling});
            let status = if is_new { 201 } else { 200 };
            assert_eq!(api.post(&path, &new).status, status, "{path}");
        }
        if handling == 0 && filter != GROUP {
            session.queue.extend(self.retained.get(topic).cloned());
        }
    }

    fn unsubscribe(&mut self, id: &str) {
        let (filter, _) = self.pick_filter(id);
        let (api, is_own) = (self.api(), self.rng.bool());
        let path = self.path(&format!(
            "clients/{id}/subscriptions?filter={}",
            encoded(filter)
        ));
        let session = self.sessions.get_mut(id).expect("a session");
        let existed = session.filters.remove(filter);
        if let Some(client) = session.connection.as_mut().filter(|_| is_own) {
            client.unsubscribe(&[filter]);
        } else {
            let status = if existed { 204 } else { 404 };
            assert_eq!(api.delete(&path).status, status, "{path}");
        }
    }

    fn publish(&mut self) {
        let (filter, topic) = FILTERS[self.rng.usize(..FILTERS.len())];
        let has_receivers = self.sessions.values().any(|it| it.filters.contains(filter));
        if filter == GROUP && !has_receivers {
            return; // A member that has just left would pass the message to one that joins next.
        }
        self.published += 1;
        let (payload, retain) = (format!("{} {}", self.name, self.published), self.rng.bool());
        if self.rng.bool() {
            let message = json!({"topic": topic, "payload": payload, "qos": 1, "retain": retain});
            self.api().post(&self.path("messages"), &message).ok();
        } else {
            let message = Publish::new(topic, &payload).qos(1);
            assert!(self.writer().publish(&Publish { retain, ..message }) < 0x80);
        }
        if retain {
            self.retained.insert(topic, payload.clone());
        }
        if filter == GROUP {
            return self.receive_shared(&payload);
        }
        let receivers = self
            .sessions
            .values_mut()
            .filter(|it| it.filters.contains(filter));
        receivers.for_each(|session| session.queue.push(payload.clone()));
    }

    fn delete_retained(&mut self) {
        self.api().delete(&self.path("retained?all=true")).ok();
        self.retained.clear();
    }

    /// Connected clients receive what the model has queued for them.
    fn receive(&mut self) {
        for (id, session) in &mut self.sessions {
            let Some(client) = session.connection.as_mut() else {
                continue;
            };
            if !session.queue.is_empty() {
                let expected = std::mem::take(&mut session.queue);
                assert_eq!(
                    client.receive_texts(expected.len()),
                    expected,
                    "{} {id}",
                    self.name
                );
                client.ping(); // The broker has read the acknowledgements, so it repeats no message.
                self.received += expected.len() as u64;
            }
        }
    }

    fn receive_shared(&mut self, payload: &str) {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let members = self
                .sessions
                .values_mut()
                .filter(|it| it.filters.contains(GROUP));
            for client in members.filter_map(|session| session.connection.as_mut()) {
                match client.poll(Instant::now() + Duration::from_millis(2)) {
                    Received::Packet(Packet::Publish(message)) => {
                        assert_eq!(message.text(), payload);
                        client.acknowledge(&message);
                        client.ping();
                        self.received += 1;
                        return;
                    }
                    Received::TimedOut => {}
                    other => panic!("{other:?} instead of {payload}"),
                }
            }
        }
        panic!("no member got {payload}");
    }

    /// The items of a list, each as the values of these members.
    fn list(&mut self, rest: &str, members: &[&str]) -> Vec<String> {
        let text = |value: &Value| value.to_string().replace('"', "");
        let line = |item: &Value| {
            let values: Vec<_> = members.iter().map(|name| text(&item[name])).collect();
            values.join(" ")
        };
        self.api().list(&self.path(rest)).iter().map(line).collect()
    }

    fn check_lists(&mut self) {
        let (mut clients, mut subscriptions) = (Vec::new(), Vec::new());
        for (id, session) in &self.sessions {
            let (is_connected, queued) = (session.connection.is_some(), session.queue.len());
            clients.push(format!("{} {id} {is_connected} {queued}", self.name));
            subscriptions.extend(
                session
                    .filters
                    .iter()
                    .map(|filter| format!("{id} {filter}")),
            );
        }
        let members = ["tenant", "client_id", "connected", "queued_messages"];
        assert_eq!(self.list("clients?user=ada&limit=3", &members), clients);
        let listed = self.list("subscriptions?user=ada", &["client_id", "filter"]);
        assert_eq!(listed, subscriptions, "{}", self.name);
        let retained = self.retained.clone();
        let topics: Vec<_> = retained.keys().copied().collect();
        assert_eq!(self.list("retained", &["topic"]), topics, "{}", self.name);
        for (topic, payload) in retained {
            let path = self.path(&format!("retained/message?topic={}", encoded(topic)));
            assert_eq!(self.api().get(&path).ok()["payload"], payload);
        }
    }
}
