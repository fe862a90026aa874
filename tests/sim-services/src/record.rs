//! What clients did and got, and what must hold for it. The names in brackets are those in docs/guarantees.md.
//!
//! | name | what |
//! |---|---|
//! | acknowledged messages arrive | a message that was published after a SUBACK and acknowledged reaches the subscriber (C1, C2, C9) |
//! | refused messages do not arrive | no subscriber gets a message that was refused (C1) |
//! | UNSUBACK takes effect | a message that was published after an UNSUBACK does not arrive (C2) |
//! | exactly once | no persistent session gets a QoS 2 message twice (C5), and no session gets any message twice that neither its publisher nor the broker has repeated |
//! | messages reach nodes that answer | messages for transient sessions on other nodes are dropped only while there are faults, and each drop is reported (C1, C7) |
//! | order is kept | a subscriber gets the messages of a publisher to a topic in order; a transient one or a member of a group, if each was sent once (C6) |
//! | one member gets it | of each group, one member gets an acknowledged message; another one only gets a QoS 1 message that its publisher has repeated (C1, C5) |
//! | ordered groups keep the member | the messages of a publisher go to the same member while none joins, leaves, connects or disconnects (C6) |
//! | sessions stay | a client finds its session on every node (C4, C9) |
//! | sessions belong to their users | another user never gets a stored session, whatever fails meanwhile (C4, C8) |
//! | a tenant has one number | all nodes give a tenant the same number, and no other tenant has it |
//! | a will is sent by one node | while a node that has sent a will runs, no other node sends it, unless it has not reached that for 15 s |
//! | a will is sent once | a will that is sent again has the same key, by which sessions know it |
//! | retained messages arrive | a subscriber that asks for retained messages gets the last one of each topic, or a newer one (C3) |
//! | retained messages keep their place | after a live message, no older retained one of its topic arrives on the same connection (C3) |
//! | live messages arrive once | a message that was published after the SUBACK does not arrive as a retained one, too (C3) |
//! | healing | soon after the last fault, everything has an answer |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_dist::RoutingKey;
use bifrust_model::Qos;
use bifrust_sim_kv::{Broken, Running};

use crate::brokers::{CLIENTS, is_transient};
use crate::neighbours::GRACE;
use crate::packet::{Filter, Publish, Published, WILLS};

mod groups;
mod retained;
mod transient;

/// Number of topics.
pub(crate) const TOPICS: u8 = 4;

/// Number of retained messages per topic.
pub(crate) const PLACES: u8 = 8;

#[derive(Default)]
pub(crate) struct Record {
    messages: BTreeMap<Published, Sent>,
    /// Messages without an outcome.
    open: BTreeSet<Published>,
    interests: BTreeMap<(u8, Filter), Interest>,
    /// The processes that have sent wills, when, and the keys of the wills.
    wills: BTreeMap<Published, (Running, Duration, RoutingKey)>,
    /// When a process has last reached a node.
    reached: BTreeMap<(Running, usize), Duration>,
    /// First deliveries by subscriber, number of its ended sessions, publisher, subscription and QoS.
    orders: BTreeMap<(u8, u32, u8, Filter, Qos), Vec<Published>>,
    /// Number of transient sessions of a client that have ended.
    ended_sessions: BTreeMap<u8, u32>,
    changes: Vec<groups::Change>,
    retained: retained::Known,
}

struct Sent {
    topic: u8,
    qos: Qos,
    /// Which of the topic's retained messages it replaces.
    place: Option<u8>,
    since: Duration,
    /// When it was acknowledged.
    until: Option<Duration>,
    /// How often the client has sent it.
    attempts: u32,
    /// Whether it was acknowledged while it waited for a node that stood still. Others may have overtaken it.
    has_waited: bool,
    /// Whether the broker has refused an attempt. A client that missed the answer repeats it behind later messages.
    was_refused: bool,
    outcome: Option<Outcome>,
    /// Clients that must get it.
    due: BTreeSet<u8>,
    /// Clients that must not get it.
    barred: BTreeSet<u8>,
    /// Clients that have got it.
    got: BTreeSet<u8>,
    /// What the groups of its topic do with it.
    shares: BTreeMap<Filter, groups::Share>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Acknowledged,
    Refused,
}

/// What a client knows of its subscription to a topic.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Interest {
    #[default]
    None,
    /// A request has no answer, or has failed.
    Unknown,
    Held,
}

impl Record {
    fn set(&mut self, client: u8, filter: Filter, interest: Interest) {
        self.interests.insert((client, filter), interest);
    }

    /// The messages of a topic that are under way.
    fn open(&mut self, topic: u8) -> impl Iterator<Item = &mut Sent> {
        let open = &self.open;
        let messages = self.messages.iter_mut();
        let messages = messages.filter(move |(message, _)| open.contains(message));
        messages
            .map(|one| one.1)
            .filter(move |sent| sent.topic == topic)
    }

    pub(crate) fn subscribing(&mut self, client: u8, filter: Filter, wants_retained: bool) {
        // A repeated SUBSCRIBE loses nothing.
        if self.interests.get(&(client, filter)) != Some(&Interest::Held) {
            self.set(client, filter, Interest::Unknown);
        }
        let Filter::Topic(topic) = filter else {
            return self.joining(client, filter);
        };
        self.retained.ask(client, topic, wants_retained);
        if is_transient(client) {
            // Messages from before may still wait for its node.
            self.messages.values_mut().for_each(|sent| {
                sent.barred.remove(&client);
            });
        }
        for sent in self.open(topic) {
            sent.barred.remove(&client);
        }
    }

    pub(crate) fn subscribed(
        &mut self,
        client: u8,
        filter: Filter,
        is_granted: bool,
        now: Duration,
    ) {
        if is_granted {
            self.set(client, filter, Interest::Held);
        }
        match filter {
            Filter::Topic(topic) if is_granted => self.retained.granted(client, topic, now),
            Filter::Topic(topic) => self.retained.ask(client, topic, false),
            Filter::Group(_) => self.change_member(client, Some(filter), now),
        }
    }

    /// The client has another connection.
    pub(crate) fn reconnected(&mut self, client: u8) {
        self.retained.reconnected(client);
    }

    pub(crate) fn unsubscribing(&mut self, client: u8, filter: Filter) {
        self.set(client, filter, Interest::Unknown);
        let Filter::Topic(topic) = filter else {
            return self.leaving(client, filter);
        };
        self.retained.ask(client, topic, false);
        for sent in self.open(topic) {
            sent.due.remove(&client);
        }
        if is_transient(client) {
            // An acknowledged message that waits for the client's node finds no subscription there.
            let waiting = self.messages.values_mut();
            for sent in waiting.filter(|sent| sent.has_waited && sent.topic == topic) {
                sent.due.remove(&client);
            }
        }
    }

    pub(crate) fn unsubscribed(&mut self, client: u8, filter: Filter, now: Duration) {
        self.set(client, filter, Interest::None);
        if let Filter::Group(_) = filter {
            self.change_member(client, Some(filter), now);
        }
    }

    /// The clients with this interest in a filter.
    fn with(&self, filter: Filter, interest: Interest) -> BTreeSet<u8> {
        let clients = (0..CLIENTS).filter(|client| {
            let found = self.interests.get(&(*client, filter));
            found.copied().unwrap_or_default() == interest
        });
        clients.collect()
    }

    pub(crate) fn begin(&mut self, publish: Publish, now: Duration) {
        let filter = Filter::Topic(publish.topic);
        let sent = Sent {
            topic: publish.topic,
            qos: publish.qos,
            place: publish.place,
            since: now,
            until: None,
            attempts: 1,
            has_waited: false,
            was_refused: false,
            outcome: None,
            due: self.with(filter, Interest::Held),
            barred: self.with(filter, Interest::None),
            got: BTreeSet::new(),
            shares: self.shares(publish.topic),
        };
        self.messages.insert(publish.message, sent);
        self.open.insert(publish.message);
    }

    pub(crate) fn repeat(&mut self, message: Published) {
        if let Some(sent) = self.messages.get_mut(&message) {
            sent.attempts += 1;
        }
    }

    pub(crate) fn acknowledge(&mut self, message: Published, now: Duration) {
        self.open.remove(&message);
        if let Some(sent) = self.messages.get_mut(&message) {
            sent.outcome = Some(Outcome::Acknowledged);
            sent.until = Some(now);
        }
    }

    pub(crate) fn refuse(&mut self, message: Published) -> Result<(), Broken> {
        self.open.remove(&message);
        let Some(sent) = self.messages.get_mut(&message) else {
            return Ok(());
        };
        sent.outcome = Some(Outcome::Refused);
        let of_groups = sent.shares.values().flat_map(|share| &share.got);
        match sent.got.iter().chain(of_groups).next() {
            Some(client) if sent.attempts == 1 => Err(refused(message, *client)),
            _ => Ok(()),
        }
    }

    /// The broker has refused a message; its client may never hear that.
    pub(crate) fn refuse_attempt(&mut self, message: Published) {
        if let Some(sent) = self.messages.get_mut(&message) {
            sent.was_refused = true;
        }
    }

    /// A client has got a message that it did not have yet, as far as it can tell.
    pub(crate) fn deliver(
        &mut self,
        client: u8,
        message: Published,
        qos: Qos,
        is_repeated: bool,
    ) -> Result<(), Broken> {
        if message.publisher >= WILLS {
            return Ok(());
        }
        let Some(sent) = self.messages.get_mut(&message) else {
            let what = format!("client {client} got {message:?}, which no client has published");
            return Err(("the simulator", what));
        };
        // An earlier copy may be handled long after a later one was acknowledged, by a node that stood still.
        if sent.barred.contains(&client) && sent.attempts == 1 {
            let what = format!("client {client} got {message:?}, which it did not subscribe to");
            return Err(("UNSUBACK takes effect", what));
        }
        if sent.outcome == Some(Outcome::Refused) && sent.attempts == 1 {
            return Err(refused(message, client));
        }
        self.retained.note_live(client, message, sent);
        if sent.got.insert(client) {
            let topic = Filter::Topic(sent.topic);
            self.note_order(client, topic, message, qos);
        } else if qos == Qos::ExactlyOnce && !is_transient(client)
            || sent.attempts == 1 && !is_repeated
        {
            let what = format!("client {client} got {message:?} twice");
            return Err(("exactly once", what));
        }
        Ok(())
    }

    fn note_order(&mut self, client: u8, filter: Filter, message: Published, qos: Qos) {
        let session = self.ended_sessions.get(&client).copied();
        let order = (
            client,
            session.unwrap_or_default(),
            message.publisher,
            filter,
            qos,
        );
        self.orders.entry(order).or_default().push(message);
    }

    /// A process has reached a node.
    pub(crate) fn reach(&mut self, from: Running, node: usize, now: Duration) {
        self.reached.insert((from, node), now);
    }

    /// A process sends a will. Returns the other one that has sent it before, unless that has truly been out of reach
    /// for so long that it counts as lost. What the nodes believe does not matter here.
    pub(crate) fn send_will(
        &mut self,
        will: Published,
        by: Running,
        key: RoutingKey,
        now: Duration,
    ) -> Result<Option<Running>, Broken> {
        let Some((earlier, sent, former)) = self.wills.insert(will, (by, now, key)) else {
            return Ok(None);
        };
        if former != key {
            let what = format!("{will:?} is sent as {key:?} after {former:?}");
            return Err(("a will is sent once", what));
        }
        let reached = self.reached.get(&(earlier, by.node)).copied();
        let is_lost = now >= reached.unwrap_or_default().max(sent) + GRACE;
        Ok(Some(earlier).filter(|earlier| *earlier != by && !is_lost))
    }

    /// Number of acknowledged messages.
    pub(crate) fn acknowledged(&self) -> u64 {
        let is_acknowledged = |sent: &&Sent| sent.outcome == Some(Outcome::Acknowledged);
        self.messages.values().filter(is_acknowledged).count() as u64
    }

    pub(crate) fn check_end(&self) -> Result<(), Broken> {
        self.check_retained()?;
        self.check_groups()?;
        for (message, sent) in &self.messages {
            let is_acknowledged = sent.outcome == Some(Outcome::Acknowledged);
            let mut missing = sent.due.difference(&sent.got);
            if let Some(client) = missing.next().filter(|_| is_acknowledged) {
                let what = format!(
                    "client {client} never got {message:?} of topic {} with {:?}",
                    sent.topic, sent.qos
                );
                return Err(("acknowledged messages arrive", what));
            }
        }
        for ((client, _, _, filter, _), messages) in &self.orders {
            let is_plain = |message: &&Published| {
                let sent = &self.messages[message];
                let is_once = sent.attempts == 1 && !sent.has_waited;
                let is_stored = matches!(filter, Filter::Topic(_))
                    && !is_transient(*client)
                    && !sent.was_refused
                    && sent.due.contains(client);
                (is_once || is_stored) && sent.outcome == Some(Outcome::Acknowledged)
            };
            let plain: Vec<_> = messages.iter().filter(is_plain).collect();
            if let Some(pair) = plain.windows(2).find(|pair| pair[0] > pair[1]) {
                let what = format!("client {client} got {:?} before {:?}", pair[0], pair[1]);
                return Err(("order is kept", what));
            }
        }
        Ok(())
    }
}

fn refused(message: Published, client: u8) -> Broken {
    let what = format!("client {client} got {message:?}, which was refused");
    ("refused messages do not arrive", what)
}
