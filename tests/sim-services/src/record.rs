//! What clients did and got, and what must hold for it. The names in brackets are those in docs/reference/guarantees.md.
//!
//! | name | what |
//! |---|---|
//! | acknowledged messages arrive | a message that was published after a SUBACK and acknowledged reaches the subscriber, and so does a will that was sent (C1, C2, C9) |
//! | refused messages do not arrive | no subscriber gets a message that was refused (C1) |
//! | UNSUBACK takes effect | a message that was published after an UNSUBACK does not arrive (C2) |
//! | exactly once | no session gets a QoS 2 message or a will twice (C5), and no session gets any message twice that neither its publisher nor the broker has repeated |
//! | messages reach nodes that answer | messages for transient sessions on other nodes are dropped only while there are faults, and each drop is reported (C1, C7) |
//! | order is kept | a subscriber gets the messages of a publisher to a topic in order; a transient one or a member of a group, if each was sent once; with QoS 0, those of one connection (C6) |
//! | acknowledgements keep the order | PUBACK and PUBREC come in the order of the publishes (C6) |
//! | one member gets it | of each group, one member gets an acknowledged message; another one only gets a QoS 1 message that its publisher has repeated, or that has moved with QoS 1 (C1, C5) |
//! | shared payloads have holders | each queued message finds its payload in its own range, and no payload is stored without such a message (C1) |
//! | drops of groups are reported | a group with transient members loses a message only with an event, or with a process (C7) |
//! | ordered groups keep the member | the messages of a publisher go to the same member while none joins, leaves, connects or disconnects (C6) |
//! | sessions stay | a client finds its session on every node (C4, C9) |
//! | a session has one connection | without faults, the older connection is closed before the newer one gets CONNACK (C4) |
//! | the newest connection keeps the session | a CONNECT that had its claim long before does not take the session back (C4) |
//! | sessions belong to their users | another user never gets a stored session, whatever fails meanwhile (C4, C8) |
//! | operators change only sessions without a connection | a change of a stored session fails if its client has returned since the operator read the session (C4) |
//! | only what is permitted happens | a wrong password never gets in, and a publish is neither acknowledged nor delivered if its permission is refused, fails or never comes (C8) |
//! | refusals are reported | each reason code that refuses a CONNECT or a PUBLISH, or ends a connection, has an event (C7) |
//! | a tenant has one number | all nodes give a tenant the same number, and no other tenant has it, not even one that a rollback has lost |
//! | wills are sent when they are due | a connection that is lost has its will; not so after a DISCONNECT without faults, or if the client is back within the delay (C10) |
//! | no will is sent for a client that is being served | no node begins to send the will of a connection that both its client and its running broker keep open (C10) |
//! | wills precede later publishes | a subscriber gets a will before the "online" of the client's later connections, and the will does not replace it as the retained message (C10) |
//! | a will is sent by one node | while a node that has sent a will runs, no other node sends it, unless it has not reached that for 15 s or the client has waited for the will on another node |
//! | a will is sent once | a will that is sent again has the same key, by which sessions know it |
//! | retained messages arrive | a subscriber that asks for retained messages gets the last one of each topic, or a newer one (C3) |
//! | retained messages keep their place | after a live message, no older retained one of its topic arrives on the same connection (C3) |
//! | live messages arrive once | a message that was published after the SUBACK does not arrive as a retained one, too (C3) |
//! | excluded nodes close their clients | no node serves clients whose connections another one counts as lost because of its links |
//! | nodes have one time | the times of nodes that serve clients differ by at most 2 s, whatever their wall clocks show |
//! | packets are valid | all that a broker writes can be decoded |
//! | healing | soon after the last fault, everything has an answer |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_mqtt_codec::Qos;
use bifrust_sim_kv::Broken;

use crate::brokers::{CLIENTS, is_transient};
use crate::packet::{Filter, Publish, Published, STATUS};

mod groups;
mod reports;
mod retained;
mod rollback;
mod stored;
mod takeovers;
mod transient;
mod wills;

pub(crate) use wills::End;

#[derive(Default)]
pub(crate) struct Record {
    messages: BTreeMap<Published, Sent>,
    /// Messages without an outcome.
    open: BTreeSet<Published>,
    interests: BTreeMap<(u8, Filter), Interest>,
    wills: wills::Known,
    claims: takeovers::Claims,
    /// First deliveries by subscriber, number of its ended sessions, publisher, subscription and QoS.
    orders: BTreeMap<(u8, u32, u8, Filter, Qos), Vec<Published>>,
    /// Number of sessions of a client that have ended, or may have.
    ended_sessions: BTreeMap<u8, u32>,
    changes: Vec<groups::Change>,
    /// The latest connection of each client, in each group.
    seats: BTreeMap<(u8, Filter), groups::Seat>,
    /// Number of deliveries from groups.
    group_deliveries: u64,
    stalls: Vec<groups::Stall>,
    retained: retained::Known,
    /// When processes have ended.
    ended_processes: Vec<Duration>,
    /// When a node last stopped waiting for a process that was down for 15 s, although that process was still running.
    given_up_at: Option<Duration>,
    /// Number of events that no client has seen the reason code of yet, by connection and code.
    reported: BTreeMap<(u32, u8), u32>,
    /// Number of events about dropped messages, by group.
    group_drops: BTreeMap<Filter, usize>,
}

struct Sent {
    topic: u8,
    qos: Qos,
    /// Which of the topic's retained messages it replaces.
    place: Option<u8>,
    is_forbidden: bool,
    /// The connection on which it was sent first.
    connection: u32,
    since: Duration,
    /// When it was acknowledged.
    until: Option<Duration>,
    /// How often the client has sent it.
    attempts: u32,
    /// Whether it was acknowledged while it waited for a node that stood still. Others may have overtaken it.
    has_waited: bool,
    /// Whether the broker has refused an attempt. A client that missed the answer repeats it behind later messages.
    was_refused: bool,
    /// Whether it was first sent before a rollback. It then never gets an outcome.
    is_excused: bool,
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
        // A will has the stamp of the time when it became due, which no client knows. `wills.rs` checks them.
        (self.retained).ask(client, topic, wants_retained && topic != STATUS);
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

    pub(crate) fn begin(&mut self, publish: Publish, connection: u32, now: Duration) {
        let filter = Filter::Topic(publish.topic);
        let sent = Sent {
            topic: publish.topic,
            qos: publish.qos,
            place: publish.place,
            is_forbidden: publish.is_forbidden,
            connection,
            since: now,
            until: None,
            attempts: 1,
            has_waited: false,
            was_refused: false,
            is_excused: false,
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
        if let Some(sent) = self.messages.get_mut(&message).filter(|it| !it.is_excused) {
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

    /// A client has got a message, by whatever subscription.
    pub(crate) fn check_permitted(&self, client: u8, message: Published) -> Result<(), Broken> {
        if (self.messages.get(&message)).is_some_and(|sent| sent.is_forbidden) {
            let what = format!("client {client} got {message:?}, which had no permission");
            return Err(("only what is permitted happens", what));
        }
        Ok(())
    }

    /// A client has got a message that it did not have yet, as far as it can tell.
    pub(crate) fn deliver(
        &mut self,
        client: u8,
        message: Published,
        qos: Qos,
        is_repeated: bool,
    ) -> Result<(), Broken> {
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
        if sent.is_excused {
            return Ok(());
        }
        if sent.got.insert(client) {
            let topic = Filter::Topic(sent.topic);
            if !message.is_will() {
                self.note_order(client, topic, message, qos);
            }
            if topic == Filter::Topic(STATUS) {
                self.order_status(client, message)?;
            }
        } else if (qos == Qos::ExactlyOnce || message.is_will() && !is_repeated)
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

    /// Number of wills that had to arrive before the publishes of later connections.
    pub(crate) fn ordered_wills(&self) -> u64 {
        self.wills.ordered
    }

    /// Number of acknowledged messages.
    pub(crate) fn acknowledged(&self) -> u64 {
        let is_acknowledged = |sent: &&Sent| sent.outcome == Some(Outcome::Acknowledged);
        self.messages.values().filter(is_acknowledged).count() as u64
    }

    pub(crate) fn check_end(&self, calm: Duration, now: Duration) -> Result<(), Broken> {
        self.check_retained()?;
        self.check_groups(calm)?;
        self.check_wills(now)?;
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
        self.check_orders()
    }

    fn check_orders(&self) -> Result<(), Broken> {
        for ((client, _, _, filter, qos), messages) in &self.orders {
            let is_plain = |message: &&Published| {
                let sent = &self.messages[message];
                let is_once = sent.attempts == 1 && !sent.has_waited;
                let is_stored = matches!(filter, Filter::Topic(_))
                    && !is_transient(*client)
                    && !sent.was_refused
                    && sent.due.contains(client);
                (is_once || is_stored) && sent.outcome == Some(Outcome::Acknowledged)
                    || *qos == Qos::AtMostOnce
            };
            let plain: Vec<_> = messages.iter().filter(is_plain).collect();
            // Without an acknowledgement, a client cannot tell when a node that stood still handles a publish.
            let is_swapped = |pair: &&[&Published]| {
                let connection = |at: usize| self.messages[pair[at]].connection;
                pair[0] > pair[1] && (*qos != Qos::AtMostOnce || connection(0) == connection(1))
            };
            if let Some(pair) = plain.windows(2).find(is_swapped) {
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
