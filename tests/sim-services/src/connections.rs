//! The connections between clients and brokers: bytes in both directions, which take time.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bifrust_mqtt::memory::Socket;
use bifrust_sim_kv::{Broken, Running, World};
use bytes::BytesMut;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::brokers::{Brokers, By};
use crate::packet::{Connect, ToBroker, ToClient, User, take_packet};

/// Time that bytes take between a client and its broker.
const WAY: Duration = Duration::from_micros(300);

/// Maximum time from the arrival of work to the turn of the shards, in microseconds.
const TURN_US_MAX: u64 = 200;

/// Bytes that a broker can write before it has to wait. A few sockets take less than a packet or two.
const ROOM: usize = 1 << 16;
const SMALL_ROOM: usize = 24;

/// All connections that one side has not closed yet, by their numbers. The number is also the client's port.
#[derive(Default)]
pub(crate) struct Connections {
    all: BTreeMap<u32, Connection>,
    opened: u32,
}

struct Connection {
    client: u8,
    user: User,
    running: Running,
    /// `None` until the broker has accepted it.
    socket: Option<Socket>,
    room: usize,
    /// Bytes on their way to the broker.
    sent: BytesMut,
    /// The beginning of a packet that the broker is writing.
    written: BytesMut,
    /// Whether the broker has given it a session.
    has_session: bool,
    is_closed_by_broker: bool,
    is_closed_by_client: bool,
}

impl Connection {
    fn is_served(&self) -> bool {
        let is_closed = self.is_closed_by_broker || self.is_closed_by_client;
        // A small socket may not have had room for the end yet.
        self.has_session && !is_closed && self.room == ROOM
    }
}

impl Connections {
    /// An earlier connection of a client that its broker still serves.
    pub(crate) fn served_before(&self, client: u8, number: u32) -> Option<u32> {
        let mut earlier = self.all.range(..number);
        let served = earlier.find(|(_, it)| it.client == client && it.is_served());
        served.map(|(number, _)| *number)
    }

    /// The process that serves a connection, unless one side has closed it.
    pub(crate) fn server_of(&self, number: u32) -> Option<Running> {
        let connection = self.all.get(&number).filter(|it| it.is_served());
        connection.map(|it| it.running)
    }

    /// Forgets the connections of a process that has ended.
    pub(crate) fn end_process(&mut self, running: Running) {
        self.all.retain(|_, it| it.running != running);
    }
}

impl Brokers {
    /// Opens a connection with the id of a client and sends CONNECT. Returns the number of the connection.
    pub(crate) fn open(
        &mut self,
        world: &mut World,
        running: Running,
        client: u8,
        connect: Connect,
    ) -> u32 {
        self.connections.opened += 1;
        let number = self.connections.opened;
        let is_small = world.random().u8(0..8) == 0;
        let connection = Connection {
            client,
            user: connect.user,
            running,
            socket: None,
            room: if is_small { SMALL_ROOM } else { ROOM },
            sent: BytesMut::new(),
            written: BytesMut::new(),
            has_session: false,
            is_closed_by_broker: false,
            is_closed_by_client: false,
        };
        self.connections.all.insert(number, connection);
        let node = running.node;
        world.report(format!("client {client} connects to node {node}: {number}"));
        self.send(world, number, ToBroker::Connect(connect));
        number
    }

    /// Sends a packet to the broker. Packets that a client sends at once arrive together, and a few arrive in two parts.
    pub(crate) fn send(&mut self, world: &mut World, number: u32, packet: ToBroker) {
        let Some(connection) = self.connections.all.get_mut(&number) else {
            return;
        };
        let (client, by) = (connection.client, By::Process(connection.running));
        world.report(format!("client {client} sends {packet:?}"));
        let is_first = connection.sent.is_empty();
        packet.encode(client, number, &mut connection.sent);
        if !is_first {
            return;
        }
        if world.random().u8(0..16) == 0 {
            let part = world.random().usize(1..connection.sent.len());
            self.after(world, WAY / 2, by, move |brokers, world| {
                brokers.arrive(world, number, part);
                Ok(())
            });
        }
        self.after(world, WAY, by, move |brokers, world| {
            brokers.arrive(world, number, usize::MAX);
            Ok(())
        });
    }

    /// Up to `count` bytes of a client arrive at its broker.
    fn arrive(&mut self, world: &World, number: u32, count: usize) {
        let Some(connection) = self.connections.all.get_mut(&number) else {
            return;
        };
        let Some(program) = &mut self.programs[connection.running.node] else {
            return;
        };
        let socket = connection.socket.get_or_insert_with(|| {
            let port = u16::try_from(number).expect("a seed has fewer connections than ports");
            let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            program.server.connect(0, peer, connection.room)
        });
        let bytes = connection.sent.split_to(count.min(connection.sent.len()));
        if !bytes.is_empty() {
            socket.write(&bytes);
            self.digest(world, number, &bytes);
        }
    }

    /// Adds bytes with their time and their connection to the hash of all bytes.
    fn digest(&self, world: &World, number: u32, bytes: &[u8]) {
        let place = world.now().as_nanos() << 32 | u128::from(number);
        self.count(|summary| {
            let seed = xxh3_64_with_seed(&place.to_le_bytes(), summary.bytes);
            summary.bytes = xxh3_64_with_seed(bytes, seed);
        });
    }

    /// The broker learns after `delay` that the client has closed the connection, or has lost it.
    pub(crate) fn close(&mut self, world: &mut World, number: u32, delay: Duration) {
        let Some(connection) = self.connections.all.get(&number) else {
            return;
        };
        let by = By::Process(connection.running);
        self.after(world, WAY + delay, by, move |brokers, world| {
            brokers.arrive(world, number, usize::MAX);
            let Some(connection) = brokers.connections.all.get_mut(&number) else {
                return Ok(());
            };
            connection.is_closed_by_client = true;
            match &mut connection.socket {
                Some(socket) if !delay.is_zero() && world.random().bool() => socket.reset(),
                Some(socket) => socket.close(),
                None => {}
            }
            if connection.is_closed_by_broker {
                brokers.connections.all.remove(&number);
            }
            Ok(())
        });
    }

    /// Schedules a turn of the shards of a process, if they have something to do.
    pub(crate) fn plan_turn(&mut self, world: &mut World, running: Running) {
        let Some(program) = self.program(running) else {
            return;
        };
        if program.has_turn || program.server.next_turn() > world.now() + program.skipped {
            return;
        }
        program.has_turn = true;
        let soon = Duration::from_micros(world.random().u64(1..TURN_US_MAX));
        self.after(world, soon, By::Process(running), move |brokers, world| {
            brokers.turn(world, running)
        });
    }

    /// Runs the shards of a process, and sends the clients what they have written.
    fn turn(&mut self, world: &mut World, running: Running) -> Result<(), Broken> {
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        program.has_turn = false;
        program.server.turn(world.now() + program.skipped);
        let all = self.connections.all.iter();
        let open = all.filter(|(_, it)| it.running == running && !it.is_closed_by_broker);
        let numbers: Vec<_> = open.map(|(number, _)| *number).collect();
        (numbers.into_iter()).try_for_each(|number| self.read(world, number))
    }

    fn read(&mut self, world: &mut World, number: u32) -> Result<(), Broken> {
        let Some(connection) = self.connections.all.get_mut(&number) else {
            return Ok(());
        };
        let Some(socket) = &mut connection.socket else {
            return Ok(());
        };
        let bytes = socket.read(usize::MAX);
        connection.is_closed_by_broker = socket.has_ended();
        if bytes.is_empty() && !connection.is_closed_by_broker {
            return Ok(());
        }
        let (client, user) = (connection.client, connection.user);
        connection.written.extend_from_slice(&bytes);
        let malformed = |why| ("packets are valid", format!("connection {number}: {why}"));
        let mut packets = Vec::new();
        while let Some(packet) = take_packet(client, &mut connection.written).map_err(malformed)? {
            connection.has_session |= matches!(packet, ToClient::Connack { .. });
            packets.push(packet);
        }
        if connection.is_closed_by_broker {
            packets.push(ToClient::Closed);
            self.record.change_member(client, None, world.now());
            if connection.is_closed_by_client {
                self.connections.all.remove(&number);
            }
        }
        self.digest(world, number, &bytes);
        self.after(world, WAY, By::Client, move |brokers, world| {
            packets.into_iter().try_for_each(|packet| match user {
                User::Owner => brokers.take(world, client, number, packet),
                _ => brokers.take_as_intruder(world, (client, user), number, packet),
            })
        });
        Ok(())
    }
}
