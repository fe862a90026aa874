//! What the clients send, and what they do with the answers.

use std::thread;
use std::time::Duration;

use crate::chaos::publisher::Publisher;
use crate::chaos::subscriber::Subscriber;
use crate::client::Client;
use crate::wire::{self, Connect, Filter, Packet, Version};

pub(super) trait Role {
    fn connect(&self) -> &Connect;

    fn handle(&mut self, client: &mut Client, packet: Packet);

    /// Whether some request has no answer yet.
    fn has_requests(&self) -> bool {
        false
    }

    /// Sends new requests, after a pause.
    fn request(&mut self, _: &mut Client) {}

    /// Repeats the requests without an answer on a new connection, or sends the first ones.
    fn resume(&mut self, _: &mut Client) {}
}

impl Role for Subscriber {
    fn connect(&self) -> &Connect {
        &self.connect
    }

    fn handle(&mut self, client: &mut Client, packet: Packet) {
        self.take_packet(client, packet);
    }
}

impl Role for Publisher {
    fn connect(&self) -> &Connect {
        &self.connect
    }

    fn handle(&mut self, client: &mut Client, packet: Packet) {
        let Packet::Ack(ack) = packet else {
            panic!("{packet:?} to a publisher");
        };
        Self::handle(self, client, &ack).expect("the message is accepted");
    }

    fn has_requests(&self) -> bool {
        self.has_flights()
    }

    fn request(&mut self, client: &mut Client) {
        thread::sleep(Duration::from_millis(fastrand::u64(..200)));
        self.fill(client, fastrand::usize(1..=10));
    }

    fn resume(&mut self, client: &mut Client) {
        self.resend(client);
        self.fill(client, 1);
    }
}

/// A client that subscribes and unsubscribes in turn.
pub(super) struct Changer {
    connect: Connect,
    /// Number of answered requests.
    done: u64,
    has_request: bool,
}

impl Changer {
    pub(super) fn new(number: usize) -> Self {
        Self {
            connect: Connect::persistent(Version::V5, format!("changer {number}")),
            done: 0,
            has_request: false,
        }
    }
}

impl Role for Changer {
    fn connect(&self) -> &Connect {
        &self.connect
    }

    fn handle(&mut self, _: &mut Client, packet: Packet) {
        let (Packet::Suback { codes, .. } | Packet::Unsuback { codes, .. }) = &packet else {
            panic!("{packet:?} to a client without messages");
        };
        assert!(codes[0] < 0x80, "{packet:?}");
        self.done += 1;
        self.has_request = false;
    }

    fn has_requests(&self) -> bool {
        self.has_request
    }

    fn request(&mut self, client: &mut Client) {
        thread::sleep(Duration::from_millis(200));
        self.resume(client);
    }

    fn resume(&mut self, client: &mut Client) {
        let (id, filter) = (client.take_id(), format!("changing/{}", self.done / 2));
        let request = if self.done.is_multiple_of(2) {
            wire::subscribe(
                Version::V5,
                id,
                &[Filter::new(filter, 1)],
                &Default::default(),
            )
        } else {
            wire::unsubscribe(Version::V5, id, &[&filter])
        };
        self.has_request = true;
        let _ = client.try_send(&request);
    }
}
