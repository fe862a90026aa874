//! The connection of a client that reads its socket at each step.

use std::net::Ipv4Addr;

use bifrust_mqtt::memory::Socket;
use bifrust_mqtt_codec::{self as codec, Packet, Version};
use bifrust_sim_kv::{Broken, Running, World};
use bytes::BytesMut;

use crate::program::Program;

pub(super) struct Link {
    socket: Socket,
    running: Running,
    version: Version,
    unread: BytesMut,
    /// Whether CONNACK has accepted the client.
    pub(super) is_accepted: bool,
}

impl Link {
    /// Connects to a random node, if one is ready. Most calls do nothing, as a client pauses between its attempts.
    pub(super) fn open(
        serving: &[&Program],
        mut connect: codec::Connect,
        world: &mut World,
    ) -> Option<Self> {
        let is_due = world.random().u8(0..4) == 0;
        let program = world.random().choice(serving).filter(|_| is_due)?;
        world.report(format!(
            "{} connects to node {}",
            connect.client_id, program.running.node
        ));
        connect.keep_alive = 0;
        let link = Self {
            socket: program
                .server
                .connect(0, (Ipv4Addr::LOCALHOST, 50_000).into(), 1 << 16),
            running: program.running,
            version: connect.version,
            unread: BytesMut::new(),
            is_accepted: false,
        };
        link.send(&Packet::Connect(Box::new(connect)));
        Some(link)
    }

    pub(super) fn send(&self, packet: &Packet) {
        let mut bytes = BytesMut::new();
        codec::encode(packet, self.version, &mut bytes).expect("clients send valid packets");
        self.socket.write(&bytes);
    }

    /// The packets that have arrived, and whether the connection has ended after them.
    pub(super) fn read(&mut self, world: &World) -> Result<(Vec<Packet>, bool), Broken> {
        self.unread.extend_from_slice(&self.socket.read(usize::MAX));
        let mut packets = Vec::new();
        while let Some(packet) = crate::packet::decode(self.version, &mut self.unread)
            .map_err(|why| ("packets are valid", why))?
        {
            packets.push(packet);
        }
        Ok((
            packets,
            self.socket.has_ended() || !world.is_running(self.running),
        ))
    }

    pub(super) fn close(&self) {
        self.socket.close();
    }

    /// Breaks the connection. What the client has not read is lost.
    pub(super) fn reset(&self) {
        self.socket.reset();
    }
}
