//! Devices that have a retained will "offline" and publish a retained "online" after each CONNACK, and the subscribers
//! that check the order of both (guarantee C10). Each payload ends with the number of the device's connection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::client::PATIENCE;
use crate::wire::{self, AckKind, PINGREQ};
use crate::{Broker, Client, Connect, Filter, Packet, Publish, Received, VERSIONS, Version, Will};

/// Number of devices that connect at the same time.
const WORKERS: usize = 25;

/// Pause before a device connects again after a failure.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// A Will Delay Interval and a session expiry that never end during a test, in seconds.
const LONG: u32 = 3_000;

/// One device. Its version of MQTT and its QoS follow from its number; each connection chooses its session and will.
pub struct Device {
    number: usize,
    /// The node of the present connection.
    pub node: usize,
    client: Option<Client>,
    /// Number of the present connection.
    connection: u32,
    /// Whether the present connection has a will that does not wait for the device's return.
    owes_will: bool,
    /// The connections whose wills all subscribers must get.
    wills: Vec<u32>,
    choices: fastrand::Rng,
}

impl Device {
    /// Devices that are not connected yet.
    pub fn several(count: usize, seed: u64) -> Vec<Self> {
        let device = |number| Self {
            number,
            node: 0,
            client: None,
            connection: 0,
            owes_will: false,
            wills: Vec::new(),
            choices: fastrand::Rng::with_seed(seed + number as u64),
        };
        (0..count).map(device).collect()
    }

    fn qos(&self) -> u8 {
        (self.number / 2 % 3) as u8
    }

    fn topic(&self) -> String {
        format!("status/{}/{}", self.qos(), self.number)
    }

    /// The CONNECT of the next connection, and whether its will is sent in any case.
    fn choose_connect(&mut self) -> (Connect, bool) {
        let (version, id) = (VERSIONS[self.number % 2], format!("plug {}", self.number));
        let connect = match (self.choices.u8(..5), version) {
            (0 | 1, _) => Connect::persistent(version, id),
            (2, Version::V5) => Connect::v5(id).expiry(LONG),
            _ => Connect::new(version, id),
        };
        let connect = connect.keep_alive(0);
        let will = Will::new(self.topic(), format!("offline {}", self.connection));
        let will = will.qos(self.qos()).retain();
        match (self.choices.u8(..6), version) {
            (0, _) => (connect, false),
            (1, Version::V5) => (connect.will(will.delay(LONG)), false),
            _ => (connect.will(will), true),
        }
    }

    /// Connects to one of these nodes and publishes "online". The old connection is cut just before, or is taken over.
    /// Returns whether it was taken over.
    fn reconnect(&mut self, nodes: &[(usize, SocketAddr)]) -> bool {
        let old = self.client.take().filter(|_| self.choices.u8(..5) > 0);
        let deadline = Instant::now() + 2 * PATIENCE;
        while self.client.is_none() {
            assert!(Instant::now() < deadline, "{} stays away", self.topic());
            if std::mem::take(&mut self.owes_will) {
                self.wills.push(self.connection);
            }
            self.connection += 1;
            let (node, address) = nodes[self.choices.usize(..nodes.len())];
            (self.node, self.client) = (node, self.try_connect(address));
            if self.client.is_none() {
                thread::sleep(AGAIN_AFTER);
            }
        }
        old.is_some()
    }

    /// `None` if the broker refuses or closes the connection, as it may while a node fails.
    fn try_connect(&mut self, address: SocketAddr) -> Option<Client> {
        let (connect, owes_will) = self.choose_connect();
        let mut client = Client::dial(address, connect.version);
        let Packet::Connack { code: 0, .. } = ask(&mut client, &connect.encode())? else {
            return None;
        };
        self.owes_will = owes_will;
        let online = Publish::new(self.topic(), format!("online {}", self.connection));
        let online = online.qos(self.qos()).retain().id(1);
        let mut bytes = online.encode(connect.version);
        if self.qos() == 0 {
            // Its acknowledgement follows the routing of the message before it.
            bytes.extend(Publish::new("end", "").qos(1).id(1).encode(connect.version));
        }
        let answer = ask(&mut client, &bytes)?;
        if self.qos() == 2 {
            ask(&mut client, &wire::ack(AckKind::Pubrel, 1))?;
        }
        matches!(answer, Packet::Ack(ack) if ack.code < 0x80).then_some(client)
    }

    /// Whether the connection answers a PINGREQ.
    pub fn is_connected(&mut self) -> bool {
        (self.client.as_mut()).is_some_and(|client| ask(client, PINGREQ).is_some())
    }
}

/// Sends bytes and returns the next packet; `None` if the connection ends instead.
fn ask(client: &mut Client, bytes: &[u8]) -> Option<Packet> {
    client.try_send(bytes).ok()?;
    match client.poll(Instant::now() + PATIENCE) {
        Received::Packet(Packet::Disconnect { .. }) | Received::Closed => None,
        Received::Packet(packet) => Some(packet),
        Received::TimedOut => panic!("the broker neither answers nor closes the connection"),
    }
}

/// Connects devices to these nodes, several at a time. Returns how many left their old connection open.
pub fn reconnect(broker: &Broker, nodes: &[usize], mut devices: Vec<&mut Device>) -> usize {
    let nodes: Vec<_> = (nodes.iter().map(|node| (*node, broker.tcp_of(*node)))).collect();
    let work = |part: &mut [&mut Device]| {
        let each = part.iter_mut().map(|device| device.reconnect(&nodes));
        each.map(usize::from).sum::<usize>()
    };
    let size = devices.len().div_ceil(WORKERS).max(1);
    thread::scope(|scope| {
        let parts = devices.chunks_mut(size);
        let workers: Vec<_> = parts.map(|part| scope.spawn(|| work(part))).collect();
        let counts = workers.into_iter().map(|one| one.join().expect("a worker"));
        counts.sum()
    })
}

/// The device, the state and the connection that a message is about.
fn parse(message: &Publish) -> (usize, bool, u32) {
    let device = message.topic.rsplit('/').next().expect("a level");
    let text = message.text();
    let (state, connection) = text.split_once(' ').expect("two words");
    let (device, connection) = (device.parse(), connection.parse());
    let is_online = state == "online";
    (
        device.expect("a number"),
        is_online,
        connection.expect("a number"),
    )
}

/// A subscriber to the live messages of the devices.
pub struct Watcher {
    /// The node of its connection.
    pub node: usize,
    client: Client,
    /// The lowest QoS of the devices that it watches.
    qos_min: u8,
    /// For each device: the connection that it had when the watcher subscribed.
    first: Vec<u32>,
    /// For each device: the latest connection that was announced as online.
    online: Vec<u32>,
    wills: BTreeSet<(usize, u32)>,
}

impl Watcher {
    /// Subscribes on this node. A persistent session leaves out the devices of QoS 0, for which C10 has a limit.
    pub fn new(broker: &Broker, node: usize, is_persistent: bool, devices: &[Device]) -> Self {
        let connect = Connect::v5(format!("watcher {node} {is_persistent}")).keep_alive(0);
        let connect = connect.expiry(if is_persistent { LONG } else { 0 });
        let mut client = Client::connect(broker.tcp_of(node), &connect);
        let qos_min = u8::from(is_persistent);
        let filter = |qos| Filter::new(format!("status/{qos}/+"), 1).retain_handling(2);
        let codes = client.subscribe_all(&(qos_min..=2).map(filter).collect::<Vec<_>>());
        assert!(codes.iter().all(|code| *code == 1), "{codes:?}");
        let first: Vec<_> = devices.iter().map(|device| device.connection).collect();
        Self {
            node,
            client,
            qos_min,
            online: first.clone(),
            first,
            wills: BTreeSet::new(),
        }
    }

    /// Reads until each device is online and each will has arrived, then whatever else is there. Fails if a will follows
    /// the "online" of a later connection, or if a connected device is "offline".
    pub fn check(&mut self, devices: &[Device]) {
        let qos_min = self.qos_min;
        for device in devices.iter().filter(|device| device.qos() >= qos_min) {
            while let Some(missing) = self.missing(device) {
                let is_read = self.read(devices, PATIENCE);
                let (topic, node) = (device.topic(), self.node);
                assert!(is_read, "node {node}: {missing:?} of {topic} is missing");
            }
        }
        while self.read(devices, Duration::from_millis(20)) {}
    }

    /// The payload of a message that has not arrived yet.
    fn missing(&self, device: &Device) -> Option<String> {
        let number = device.number;
        if self.online[number] != device.connection {
            return Some(format!("online {}", device.connection));
        }
        let mut wills = device.wills.iter().filter(|of| **of >= self.first[number]);
        let missing = wills.find(|of| !self.wills.contains(&(number, **of)));
        missing.map(|of| format!("offline {of}"))
    }

    /// Returns false if no message arrives in time.
    fn read(&mut self, devices: &[Device], patience: Duration) -> bool {
        let message = match self.client.poll(Instant::now() + patience) {
            Received::Packet(Packet::Publish(message)) => message,
            Received::TimedOut => return false,
            other => panic!("the watcher on node {} got {other:?}", self.node),
        };
        self.client.acknowledge(&message);
        let (device, is_online, connection) = parse(&message);
        let online = &mut self.online[device];
        if is_online {
            *online = connection.max(*online);
            return true;
        }
        assert!(
            *online <= connection && connection < devices[device].connection,
            "node {}: {} is \"offline {connection}\" after \"online {online}\"",
            self.node,
            message.topic
        );
        self.wills.insert((device, connection));
        true
    }
}

/// Checks that a new subscriber on this node finds each device online.
pub fn check_retained(broker: &Broker, node: usize, devices: &[Device]) {
    let mut reader = Client::connect(broker.tcp_of(node), &Connect::v5("reader"));
    reader.subscribe("status/#", 1);
    let mut missing: BTreeSet<_> = (0..devices.len()).collect();
    while !missing.is_empty() {
        let message = reader.receive();
        let (device, is_online, connection) = parse(&message);
        assert!(
            is_online && connection == devices[device].connection,
            "{} is {:?} during connection {}",
            message.topic,
            message.text(),
            devices[device].connection
        );
        missing.remove(&device);
    }
    reader.disconnect();
}
