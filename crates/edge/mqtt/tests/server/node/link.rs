//! A client's connection to a node in memory.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use bifrust_mqtt::memory::Socket;
use bifrust_mqtt_codec::{Connack, Packet};

use super::{Client, Parts, TICK_MS};

/// Each read and write lets the node do all that it can do, but lets no time pass. Dropping the link tells the node
/// nothing, like a client that loses power.
pub(crate) struct Link {
    pub(crate) socket: Socket,
    pub(super) parts: Rc<RefCell<Parts>>,
}

impl io::Write for Link {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes);
        self.parts.borrow_mut().settle();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl io::Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut parts = self.parts.borrow_mut();
        parts.settle();
        let bytes = self.socket.read(buffer.len());
        if bytes.is_empty() && !self.socket.has_ended() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        parts.received.extend(&bytes);
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

impl Client {
    pub(crate) fn read_connack(&mut self) -> Connack {
        match self.read() {
            Packet::Connack(connack) => connack,
            other => panic!("{other:?} instead of CONNACK"),
        }
    }

    /// Checks that the node has refused the CONNECT for the moment, which closes the connection without CONNACK.
    #[track_caller]
    pub(crate) fn expect_passing_refusal(&mut self) {
        assert_eq!(self.try_read(), None);
    }

    /// Reads a message without acknowledging it.
    pub(crate) fn read_publish(&mut self) -> bifrust_mqtt_codec::Publish {
        match self.read() {
            Packet::Publish(publish) => publish,
            other => panic!("{other:?} instead of PUBLISH"),
        }
    }

    /// The next packet, for which the node may need its timers. Lets time pass until it arrives, but at most `ms`.
    #[track_caller]
    pub(crate) fn read_within(&mut self, ms: u64) -> Packet {
        for _ in 0..ms / TICK_MS {
            match self.read_arrived() {
                Ok(packet) => return packet.expect("the connection is open"),
                Err(_) => self.stream.parts.borrow_mut().pass(TICK_MS),
            }
        }
        self.read()
    }

    /// Checks, without sending anything, that the connection is open and nothing has arrived.
    #[track_caller]
    pub(crate) fn expect_silence(&mut self) {
        let read = self.read_arrived();
        assert!(read.is_err(), "{read:?} instead of silence");
    }

    /// Sends packets, which the node reads only when another call lets it run.
    pub(crate) fn send_ahead(&self, packets: &[Packet]) {
        self.stream.socket.write(&self.encode(packets));
    }

    /// Closes the connection without DISCONNECT, which the node notices at once.
    pub(crate) fn close(self) {
        self.stream.socket.close();
        self.stream.parts.borrow_mut().settle();
    }

    /// Breaks the connection, which the node notices at once.
    pub(crate) fn reset(self) {
        self.stream.socket.reset();
        self.stream.parts.borrow_mut().settle();
    }
}
