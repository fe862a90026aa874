//! The clients. Their pings are spread evenly over the keep alive, and each wait counts from when the ping was due.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use bifrust_mqtt::memory::Socket;
use bifrust_mqtt_codec::{
    Connect, Packet, PacketId, Qos, Subscribe, Subscription, SubscriptionOptions, Version, Will,
    encode,
};
use bytes::BytesMut;

use crate::Error;
use crate::node::Node;

pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Clients that connect at the same time.
const CONNECTING_MAX: usize = 512;

/// Pings in each step of a time that is skipped.
const PINGS_PER_STEP: u32 = 128;

/// How long a phase may take.
const PATIENCE: Duration = Duration::from_secs(600);

const PINGREQ: [u8; 2] = [0xc0, 0];
const PINGRESP: [u8; 2] = [0xd0, 0];

/// The end of a SUBACK of MQTT 3.1.1 that grants QoS 1 to packet 1.
const SUBACK: [u8; 5] = [0x90, 3, 0, 1, 1];

pub(crate) struct Crowd {
    pub(crate) node: Node,
    /// The clients that have subscribed.
    sockets: Vec<Socket>,
    /// The time between two pings of all clients.
    ping_every: Duration,
    next_ping: (usize, Duration),
    /// Clients that wait for PINGRESP, and since when.
    pinging: Vec<(usize, Duration)>,
    longest_wait: Duration,
    may_end: bool,
    started: Instant,
    skipped: Duration,
}

impl Crowd {
    pub(crate) fn new(node: Node) -> Self {
        Self {
            node,
            sockets: Vec::new(),
            ping_every: KEEP_ALIVE,
            next_ping: (0, Duration::ZERO),
            pinging: Vec::new(),
            longest_wait: Duration::ZERO,
            may_end: false,
            started: Instant::now(),
            skipped: Duration::ZERO,
        }
    }

    /// The time of the shards and clients.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed() + self.skipped
    }

    pub(crate) fn take_longest_wait(&mut self) -> Duration {
        let waiting = self.pinging.iter().map(|(_, since)| self.now() - *since);
        let waiting = waiting.max().unwrap_or_default();
        std::mem::take(&mut self.longest_wait).max(waiting)
    }

    /// From now on the node may disconnect clients.
    pub(crate) fn expect_endings(&mut self) {
        self.may_end = true;
    }

    pub(crate) fn connect(&mut self, clients: usize) -> Result<(), Error> {
        self.sockets.reserve_exact(clients);
        self.ping_every = KEEP_ALIVE / u32::try_from(clients)?;
        self.next_ping = (0, self.now() + Duration::from_secs(1));
        let (mut connecting, mut numbers) = (Vec::new(), 0..clients);
        while self.sockets.len() < clients {
            for number in numbers.by_ref().take(CONNECTING_MAX - connecting.len()) {
                let peer = (Ipv4Addr::LOCALHOST, 50_000).into();
                let socket = self.node.server.connect(0, peer, 4096);
                socket.write(&greeting(number)?);
                connecting.push(socket);
            }
            self.turn()?;
            self.wait();
            let is_in = |socket: &mut Socket| socket.read(64).ends_with(&SUBACK);
            self.sockets.extend(connecting.extract_if(.., is_in));
            if connecting.iter().any(Socket::has_ended) {
                return Err("a client was refused".into());
            }
        }
        Ok(())
    }

    /// Runs in real time, for work that waits for the services.
    pub(crate) fn run_until(&mut self, is_over: impl Fn(&Self) -> bool) -> Result<(), Error> {
        self.repeat(Self::wait, is_over)
    }

    /// Skips the time in which the shards have no work.
    pub(crate) fn skip_until(&mut self, is_over: impl Fn(&Self) -> bool) -> Result<(), Error> {
        self.repeat(Self::skip, is_over)
    }

    fn repeat(
        &mut self,
        idle: fn(&mut Self),
        is_over: impl Fn(&Self) -> bool,
    ) -> Result<(), Error> {
        let begun = Instant::now();
        while !is_over(self) {
            if begun.elapsed() > PATIENCE {
                return Err(format!("a phase has not ended after {PATIENCE:?}").into());
            }
            idle(self);
            self.turn()?;
        }
        Ok(())
    }

    fn wait(&mut self) {
        if self.node.server.next_turn() > self.now() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn skip(&mut self) {
        let (now, turn) = (self.now(), self.node.server.next_turn());
        if turn > now && self.pinging.is_empty() {
            self.send_pings(now);
            if self.pinging.is_empty() {
                // The pings of the step are sent at its end, and wait from then on.
                let end = turn.min(now + self.ping_every * PINGS_PER_STEP);
                self.skipped += end - now;
                self.send_pings(end);
                self.pinging.iter_mut().for_each(|(_, since)| *since = end);
            }
        }
    }

    fn send_pings(&mut self, now: Duration) {
        while let (client, due) = self.next_ping
            && due <= now
            && let Some(socket) = self.sockets.get(client)
        {
            socket.write(&PINGREQ);
            self.pinging.push((client, due));
            self.next_ping = ((client + 1) % self.sockets.len(), due + self.ping_every);
        }
    }

    /// Sends the pings that are due, gives the shards a turn, and reads the answers.
    pub(crate) fn turn(&mut self) -> Result<(), Error> {
        self.send_pings(self.now());
        self.node.server.turn(self.now());
        let (now, mut has_any_ended) = (self.now(), false);
        self.pinging.retain(|(client, since)| {
            let socket = &self.sockets[*client];
            if socket.read(64).starts_with(&PINGRESP) {
                self.longest_wait = self.longest_wait.max(now.saturating_sub(*since));
                return false;
            }
            let has_ended = socket.has_ended();
            has_any_ended |= has_ended;
            !has_ended
        });
        if has_any_ended && !self.may_end {
            return Err("the node has disconnected a client".into());
        }
        Ok(())
    }
}

/// CONNECT and SUBSCRIBE of a client.
fn greeting(number: usize) -> Result<BytesMut, Error> {
    // Not in the order of their arrival, as on a real node.
    let name = format!("device-{:08x}", (number as u32).wrapping_mul(0x9e37_79b1));
    let mut connect = Connect::new(Version::V311, name.clone());
    connect.keep_alive = u16::try_from(KEEP_ALIVE.as_secs())?;
    connect.will = Some(Box::new(Will {
        topic: format!("status/{name}").into(),
        payload: "offline".into(),
        qos: Qos::AtLeastOnce,
        retain: false,
        delay: 0,
        message_expiry: None,
        forward: Default::default(),
    }));
    let subscribe = Subscribe {
        packet_id: PacketId::from(NonZeroU16::MIN),
        subscriptions: vec![Subscription {
            filter: format!("commands/{name}").into(),
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        }],
        subscription_id: None,
        user_properties: Default::default(),
    };
    let mut bytes = BytesMut::new();
    for packet in [
        Packet::Connect(connect.into()),
        Packet::Subscribe(subscribe),
    ] {
        encode(&packet, Version::V311, &mut bytes)?;
    }
    Ok(bytes)
}
