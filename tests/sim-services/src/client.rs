//! Clients: they publish, subscribe, acknowledge what they get, and move between nodes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bifrust_model::Qos;
use bifrust_sim_kv::{Broken, Running, World};

use crate::brokers::{Brokers, By, CLIENTS, PERSISTENT, is_transient};
use crate::packet::{Filter, GROUPS, Publish, Published, ToBroker, ToClient};
use crate::record::{PLACES, TOPICS};

mod take;
mod transient;

/// Time that a packet takes between a client and its broker.
const WAY: Duration = Duration::from_micros(300);

/// How long a client waits for an answer before it tries another node.
const PATIENCE: Duration = Duration::from_secs(6);

/// Longest time for which a node is cut off because a client connects to it. The client gives up before, and connects to
/// another node.
const CUT_OFF_MAX: Duration = Duration::from_secs(9);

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

pub(crate) struct Client {
    id: u8,
    link: Option<Link>,
    /// Number of connections so far.
    connections: u32,
    pub(crate) has_session: bool,
    published: u32,
    /// Publishes without their last acknowledgement, in order.
    open: VecDeque<Outgoing>,
    /// Identifiers of QoS 2 messages that were received and not released.
    received: BTreeSet<u16>,
    /// The SUBSCRIBE or UNSUBSCRIBE without an answer.
    request: Option<Request>,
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
            connections: 0,
            has_session: false,
            published: 0,
            open: VecDeque::new(),
            received: BTreeSet::new(),
            request: None,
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
        let is_quiet = now >= quiet;
        let is_narrow = crate::is_narrow(self.seed);
        let found = &mut self.clients[usize::from(client)];
        let Some(link) = found.link else {
            self.connect(world, client);
            return Ok(());
        };
        if !world.is_running(link.running) {
            return self.end_link(client, now);
        }
        if found.is_tired(now) {
            return self.vanish(world, client);
        }
        if !link.is_open || is_quiet {
            return Ok(());
        }
        // Then the first message after the standstill is one that follows a subscription.
        if is_narrow && world.is_paused(link.running.node) {
            return Ok(());
        }
        let is_calm = is_transient(client) && world.random().u8(0..CALMER) > 0;
        match world.random().u8(0..100) {
            0..40 | 97.. if is_calm => {}
            0..40 if found.open.len() < PUBLISHES_MAX => {
                let topic = world.random().u8(0..TOPICS);
                // A client that does not repeat a publish may leave a retained copy whose live ones never come.
                let may_retain = !is_transient(client);
                let has_retain = may_retain && world.random().u8(0..RETAINED_ONE_IN) == 0;
                let place = has_retain.then(|| world.random().u8(0..PLACES));
                self.publish(world, client, topic, place);
            }
            40..55 if found.request.is_none() => {
                let request = Request {
                    filter: self.any_filter(world, client),
                    subscribes: world.random().u8(0..5) > 1,
                    // At the end, they would make connections read their queues, which hides a message that was not
                    // pushed to them.
                    wants_retained: now < quiet - BUSY_END && world.random().bool(),
                    since: now,
                };
                self.clients[usize::from(client)].request = Some(request);
                if request.subscribes {
                    let wants_retained = request.wants_retained;
                    (self.record).subscribing(client, request.filter, wants_retained);
                } else {
                    self.record.unsubscribing(client, request.filter);
                }
                self.send_to_broker(world, client, request.packet());
            }
            97 | 98 => return self.vanish(world, client),
            99 => {
                self.send_to_broker(world, client, ToBroker::Disconnect);
                return self.end_link(client, now);
            }
            _ => {}
        }
        Ok(())
    }

    /// What a client subscribes to next. Only persistent sessions join groups.
    fn any_filter(&self, world: &mut World, client: u8) -> Filter {
        let may_join = crate::has_groups(self.seed) && !is_transient(client);
        if may_join && world.random().bool() {
            Filter::Group(world.random().u8(0..GROUPS))
        } else if may_join && crate::has_bursts(self.seed) {
            // Then messages of a topic often go to other ranges than the one before them.
            Filter::Topic(client % TOPICS)
        } else {
            Filter::Topic(world.random().u8(0..TOPICS))
        }
    }

    fn connect(&mut self, world: &mut World, client: u8) {
        let nodes = world.node_ids().len();
        let node = world.random().usize(0..nodes);
        let Some(running) = self.program_on(node).map(|program| program.running) else {
            return;
        };
        let found = &mut self.clients[usize::from(client)];
        found.connections += 1;
        // Different from the numbers of all other connections.
        let number = found.connections * u32::from(CLIENTS) + u32::from(client);
        found.link = Some(Link {
            running,
            number,
            is_open: false,
            since: world.now(),
        });
        self.count(|tally| tally.connects += 1);
        let has_time = world.now() + CUT_OFF_MAX < world.plan().calm;
        if crate::is_narrow(self.seed) && has_time && world.random().u8(0..30) == 0 {
            let soon = Duration::from_micros(world.random().u64(0..12_000));
            self.after(world, soon, By::Client, move |_, world| {
                let beyond = (CUT_OFF_MAX - PATIENCE).mul_f64(world.random().f64());
                world.cut_off(node, PATIENCE + beyond);
                Ok(())
            });
        }
        world.report(format!("client {client} connects to node {node}: {number}"));
        self.after(world, WAY, By::Process(running), move |brokers, world| {
            if brokers.is_draining(node, world.now()) {
                brokers.send_packet(world, client, number, ToClient::Closed);
            } else {
                brokers.open(running, client, number);
            }
            Ok(())
        });
    }

    /// The client loses its connection, and its broker notices later.
    fn vanish(&mut self, world: &mut World, client: u8) -> Result<(), Broken> {
        let Some(link) = self.clients[usize::from(client)].link else {
            return Ok(());
        };
        let Link {
            running, number, ..
        } = link;
        let later = Duration::from_millis(world.random().u64(0..3_000));
        self.after(world, later, By::Process(running), move |brokers, _| {
            brokers.lose(running, number, bifrust_inbox::Cause::Lost);
            Ok(())
        });
        self.end_link(client, world.now())
    }

    /// A subscription has just begun or ended: some clients publish to the topic at once.
    fn probe(&mut self, world: &mut World, topic: u8) {
        for client in 0..PERSISTENT {
            let found = &self.clients[usize::from(client)];
            let is_open = found.link.is_some_and(|link| link.is_open);
            let has_room = is_open && found.open.len() < WITH_PROBES_MAX;
            let is_quiet = world.now() >= world.plan().quiet;
            if has_room && !is_quiet && world.random().u8(0..3) == 0 {
                self.publish(world, client, topic, None);
            }
        }
    }

    fn publish(&mut self, world: &mut World, client: u8, topic: u8, place: Option<u8>) {
        let found = &mut self.clients[usize::from(client)];
        found.published += 1;
        let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][world.random().usize(0..2)];
        let publish = Publish {
            id: found.free_id(),
            message: Published {
                publisher: client,
                number: found.published,
            },
            topic,
            qos,
            place,
            is_repeated: false,
        };
        found.open.push_back(Outgoing {
            publish,
            is_received: false,
            since: world.now(),
        });
        self.record.begin(publish, world.now());
        self.send_to_broker(world, client, ToBroker::Publish(publish));
    }

    /// Sends a packet to the client's broker, if there is a connection.
    fn send_to_broker(&mut self, world: &mut World, client: u8, packet: ToBroker) {
        let Some(link) = self.clients[usize::from(client)].link else {
            return;
        };
        world.report(format!("client {client} sends {packet:?}"));
        let Link {
            running, number, ..
        } = link;
        let program = self.program(running);
        let connection = program.and_then(|program| program.connections.get_mut(&number));
        if let Some(connection) = connection {
            connection.arrived.push_back(packet);
            self.after(world, WAY, By::Process(running), move |brokers, world| {
                brokers.receive(world, running, number)
            });
        }
    }

    /// Sends a packet from a broker to the client of a connection.
    pub(crate) fn send_packet(
        &mut self,
        world: &mut World,
        client: u8,
        number: u32,
        packet: ToClient,
    ) {
        self.after(world, WAY, By::Client, move |brokers, world| {
            let link = brokers.clients[usize::from(client)].link;
            if link.is_some_and(|link| link.number == number) {
                brokers.take(world, client, packet)
            } else {
                Ok(())
            }
        });
    }
}
