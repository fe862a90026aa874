//! Clients: they publish, subscribe, acknowledge what they get, and move between nodes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bifrust_mqtt_codec::{Qos, Version};
use bifrust_sim_kv::{Broken, Running, World};

use crate::absences::{has_standstills, is_in_outage};
use crate::brokers::{Brokers, By, PERSISTENT, is_transient, version};
use crate::packet::{
    FIRST_MIXED, Filter, GROUPS, PLACES, Publish, Published, STATUS, TOPICS, ToBroker,
};
use crate::record::End;

mod connect;
mod slow;
pub(crate) mod stored;
mod take;

/// How long a client waits for an answer before it tries another node.
const PATIENCE: Duration = Duration::from_secs(6);

/// Clients are as busy as before for this long before they publish their last messages, because there are faults then.
pub(crate) const BUSY_END: Duration = Duration::from_secs(1);

/// Publishes that a client has under way at most, and with those that follow the subscriptions of others.
const PUBLISHES_MAX: usize = 4;
const WITH_PROBES_MAX: usize = 8;

/// Clients with transient sessions publish and disconnect one in this many times as often as others: messages on their
/// way to such a session are lost with it.
const CALMER: u8 = 8;

/// One in this many publishes has RETAIN.
const RETAINED_ONE_IN: u8 = 8;

/// The clients that subscribe to wills. Not all do: a will makes a connection read its queue, which hides a message that
/// was not pushed to it.
const WATCHERS: [u8; 4] = [5, 6, 9, 10];

pub(crate) struct Client {
    id: u8,
    link: Option<Link>,
    /// Whether the broker has confirmed the session: with Session Present, or by answering a request that changes it.
    pub(crate) has_session: bool,
    /// Whether its session has subscribed to wills.
    watches: bool,
    published: u32,
    /// Publishes without their last acknowledgement, in order.
    open: VecDeque<Outgoing>,
    /// Identifiers of the publishes on this connection that have no PUBACK or PUBREC, in order.
    unanswered: VecDeque<u16>,
    /// Identifiers of QoS 2 messages that were received and not released.
    received: BTreeSet<u16>,
    /// The SUBSCRIBE or UNSUBSCRIBE without an answer.
    request: Option<Request>,
    absence: stored::Absence,
    /// Set while the client has stopped acknowledging: the packets that it owes on this connection.
    held: Option<Vec<ToBroker>>,
}

#[derive(Clone, Copy)]
struct Link {
    running: Running,
    number: u32,
    is_open: bool,
    since: Duration,
}

struct Outgoing {
    publish: Publish,
    /// Whether PUBREC has arrived.
    is_received: bool,
    since: Duration,
}

#[derive(Clone, Copy)]
struct Request {
    filter: Filter,
    subscribes: bool,
    wants_retained: bool,
    since: Duration,
}

impl Request {
    fn packet(&self) -> ToBroker {
        if self.subscribes {
            ToBroker::Subscribe {
                filter: self.filter,
                wants_retained: self.wants_retained,
            }
        } else {
            ToBroker::Unsubscribe(self.filter)
        }
    }
}

impl Client {
    pub(crate) fn new(id: u8) -> Self {
        Self {
            id,
            link: None,
            watches: false,
            unanswered: VecDeque::new(),
            has_session: false,
            published: 0,
            open: VecDeque::new(),
            received: BTreeSet::new(),
            request: None,
            absence: stored::Absence::default(),
            held: None,
        }
    }

    /// Checks that the client waits for nothing long after the last fault.
    pub(crate) fn check_end(&self, now: Duration) -> Result<(), Broken> {
        let waits = self.open.front().map(|open| open.since);
        let waits = waits.or_else(|| self.request.map(|request| request.since));
        if self.link.is_none_or(|link| !link.is_open) || waits.is_some() {
            let what = format!(
                "client {} waits since {waits:.3?} at {now:.3?}, its connection is {:?}",
                self.id,
                self.link.map(|link| (link.running, link.is_open))
            );
            return Err(("healing", what));
        }
        Ok(())
    }

    /// Whether the client waits for a CONNACK of this process.
    pub(crate) fn is_connecting_to(&self, running: Running) -> bool {
        (self.link).is_some_and(|link| link.running == running && !link.is_open)
    }

    fn is_tired(&self, now: Duration) -> bool {
        let open = self.open.front().map(|open| open.since);
        let request = self.request.map(|request| request.since);
        let connect = (self.link.filter(|link| !link.is_open)).map(|link| link.since);
        let all = [open, request, connect];
        // What was begun on an earlier connection has been repeated on this one.
        let begun = self.link.map_or(Duration::ZERO, |link| link.since);
        let mut all = all.into_iter().flatten();
        all.any(|since| now > since.max(begun) + PATIENCE)
    }

    /// A packet identifier that is free.
    fn free_id(&self) -> u16 {
        let is_free = |id: &u16| self.open.iter().all(|open| open.publish.id != *id);
        (1..).find(is_free).unwrap_or(u16::MAX)
    }
}

impl Brokers {
    /// A client does the next thing.
    pub(crate) fn act(&mut self, world: &mut World, client: u8) -> Result<(), Broken> {
        let now = world.now();
        let (calm, quiet) = (world.plan().calm, world.plan().quiet);
        // Between the faults, few messages suffice to see what they have left behind.
        let is_slow = (calm..quiet - BUSY_END).contains(&now);
        let pause = Duration::from_millis(world.random().u64(5..120));
        let pause = if is_slow { 4 * pause } else { pause };
        self.after(world, pause, By::Client, move |brokers, world| {
            brokers.act(world, client)
        });
        let found = &self.clients[usize::from(client)];
        let Some(link) = found.link else {
            if now >= found.absence.until {
                self.connect(world, client);
            }
            return Ok(());
        };
        if !world.is_running(link.running) {
            return self.end_link(world, client, End::Lost, Duration::ZERO);
        }
        if found.is_tired(now) {
            return self.vanish(world, client);
        }
        if link.is_open && self.is_steady(client, now) {
            return Ok(());
        }
        let may_watch = !found.watches && found.request.is_none();
        if link.is_open && !is_transient(client) && self.take_last_message(world) {
            // With QoS 2, a repetition is not stored and pushed again.
            let last = self.draft(client, 0, Qos::ExactlyOnce);
            self.publish(world, last);
        }
        if !link.is_open || now >= quiet {
            return Ok(());
        }
        // Then the first message after the standstill is one that follows a subscription.
        let waits = crate::is_narrow(self.seed) || has_standstills(self.seed);
        if waits && world.is_paused(link.running.node) {
            return Ok(());
        }
        if !is_transient(client) && is_in_outage(world, self.seed) {
            self.trickle(world, client);
            return Ok(());
        }
        if WATCHERS.contains(&client) && may_watch {
            // The queue of a persistent session could hold the retained messages for any time.
            let wants_retained = is_transient(client);
            self.request(world, client, Filter::Topic(STATUS), Some(wants_retained));
            return Ok(());
        }
        if self.slow_down(world, client)? {
            return Ok(());
        }
        self.act_at_random(world, client)
    }

    /// Publishes to one topic a few times a second, so that the deadlines of these messages surround the end of an outage.
    fn trickle(&mut self, world: &mut World, client: u8) {
        let has_room = self.clients[usize::from(client)].open.len() < WITH_PROBES_MAX;
        if has_room && world.random().u8(0..6) == 0 {
            let publish = self.draft(client, client % TOPICS, Qos::AtLeastOnce);
            self.publish(world, publish);
        }
    }

    fn act_at_random(&mut self, world: &mut World, client: u8) -> Result<(), Broken> {
        let found = &self.clients[usize::from(client)];
        let (has_room, is_v5) = (
            found.open.len() < PUBLISHES_MAX,
            version(client) == Version::V5,
        );
        let (now, calm, quiet) = (world.now(), world.plan().calm, world.plan().quiet);
        let is_calm = is_transient(client) && world.random().u8(0..CALMER) > 0;
        let topic = world.random().u8(0..TOPICS);
        match world.random().u8(0..100) {
            0..40 | 97.. if is_calm => {}
            0..40 if has_room => {
                let mut publish = self.draft(client, topic, any_qos(world));
                // A client that does not repeat a publish may leave a retained copy whose live ones never come.
                if !is_transient(client) && world.random().u8(0..RETAINED_ONE_IN) == 0 {
                    publish.place = Some(world.random().u8(0..PLACES));
                }
                // MQTT 3 cannot refuse a publish.
                publish.is_forbidden = is_v5 && now < calm && world.random().u8(0..64) == 0;
                self.publish(world, publish);
            }
            40..55 if found.request.is_none() => {
                let filter = self.any_filter(world, client, topic);
                // At the end, they would make connections read their queues, which hides a message that was not pushed
                // to them. MQTT 3 always asks for them.
                let wants_retained = !is_v5 || now < quiet - BUSY_END && world.random().bool();
                let subscribes = world.random().u8(0..5) > 1;
                self.request(world, client, filter, subscribes.then_some(wants_retained));
            }
            55 if has_room => {
                for _ in 0..world.random().u8(1..4) {
                    let publish = self.draft(client, topic, Qos::AtMostOnce);
                    self.publish(world, publish);
                }
            }
            97 | 98 => return self.vanish(world, client),
            99 => return self.disconnect(world, client),
            _ => {}
        }
        Ok(())
    }

    /// What a client subscribes to next. Members of groups need MQTT 5, to tell by which subscription a message came.
    fn any_filter(&self, world: &mut World, client: u8, topic: u8) -> Filter {
        let may_join = crate::has_groups(self.seed) && version(client) == Version::V5;
        if may_join && world.random().bool() {
            let first = if is_transient(client) { FIRST_MIXED } else { 0 };
            Filter::Group(world.random().u8(first..GROUPS))
        } else if crate::has_bursts(self.seed) && !is_transient(client) {
            // Then messages of a topic often go to other ranges than the one before them.
            Filter::Topic(client % TOPICS)
        } else {
            Filter::Topic(topic)
        }
    }

    /// Sends SUBSCRIBE, with or without the wish for retained messages, or UNSUBSCRIBE for `None`.
    fn request(&mut self, world: &mut World, client: u8, filter: Filter, retained: Option<bool>) {
        let request = Request {
            filter,
            subscribes: retained.is_some(),
            wants_retained: retained == Some(true),
            since: world.now(),
        };
        let found = &mut self.clients[usize::from(client)];
        found.request = Some(request);
        found.absence.is_overtaken = true;
        match retained {
            Some(wants_retained) => self.record.subscribing(client, filter, wants_retained),
            None => self.record.unsubscribing(client, filter),
        }
        self.send_to_broker(world, client, request.packet());
    }

    /// A subscription has just begun or ended: some clients publish to the topic at once.
    fn probe(&mut self, world: &mut World, topic: u8) {
        for client in 0..PERSISTENT {
            let found = &self.clients[usize::from(client)];
            let is_open = (found.link)
                .is_some_and(|link| link.is_open && !self.is_too_early(world, link.running.node));
            let has_room = is_open && found.open.len() < WITH_PROBES_MAX;
            let is_quiet = world.now() >= world.plan().quiet;
            let is_steady = self.is_steady(client, world.now());
            if has_room && !is_quiet && !is_steady && world.random().u8(0..3) == 0 {
                self.publish_any(world, client, topic);
            }
        }
    }

    /// The next publish of a client, without RETAIN.
    fn draft(&mut self, client: u8, topic: u8, qos: Qos) -> Publish {
        let found = &mut self.clients[usize::from(client)];
        found.published += 1;
        Publish {
            id: if qos == Qos::AtMostOnce {
                0
            } else {
                found.free_id()
            },
            message: Published {
                publisher: client,
                number: found.published,
            },
            topic,
            qos,
            place: None,
            is_forbidden: false,
            is_repeated: false,
        }
    }

    fn publish_any(&mut self, world: &mut World, client: u8, topic: u8) {
        let publish = self.draft(client, topic, any_qos(world));
        self.publish(world, publish);
    }

    fn publish(&mut self, world: &mut World, publish: Publish) {
        let client = publish.message.publisher;
        let found = &mut self.clients[usize::from(client)];
        let Some(link) = found.link else {
            return;
        };
        if publish.qos != Qos::AtMostOnce {
            found.open.push_back(Outgoing {
                publish,
                is_received: false,
                since: world.now(),
            });
        }
        self.record.begin(publish, link.number, world.now());
        self.send_to_broker(world, client, ToBroker::Publish(publish));
    }

    /// Sends a packet to the client's broker, if there is a connection.
    fn send_to_broker(&mut self, world: &mut World, client: u8, packet: ToBroker) {
        let found = &mut self.clients[usize::from(client)];
        let Some(link) = found.link else {
            return;
        };
        if let ToBroker::Publish(publish) = packet
            && publish.qos != Qos::AtMostOnce
        {
            found.unanswered.push_back(publish.id);
        }
        self.send(world, link.number, packet);
    }
}

/// A QoS with acknowledgements.
fn any_qos(world: &mut World) -> Qos {
    [Qos::AtLeastOnce, Qos::ExactlyOnce][world.random().usize(0..2)]
}
