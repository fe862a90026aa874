//! What the kernel holds for a connection, and how to keep that small.

use super::{Kind, Transport};
use crate::buffers::{self, Buffers, ClosedSocket};
use crate::epoll::Epoll;
use crate::socket::Socket;

impl Transport {
    fn socket(&self) -> Option<&Socket> {
        match &self.kind {
            Kind::Tcp(socket) => Some(socket),
            Kind::Layered(layers) => Some(&layers.wire.stream),
            #[cfg(feature = "testing")]
            Kind::Memory(_) => None,
        }
    }

    /// What the kernel holds now; `None` if it does not tell.
    pub fn buffers(&self) -> Option<Buffers> {
        #[cfg(feature = "testing")]
        if let Kind::Memory(pipe) = &self.kind {
            return Some(pipe.buffers());
        }
        Buffers::of(self.socket()?.stream())
    }

    /// Whether the peer has reset the connection. It has then discarded what it had not read.
    pub fn is_reset(&self) -> bool {
        #[cfg(feature = "testing")]
        if let Kind::Memory(pipe) = &self.kind {
            return pipe.is_reset();
        }
        // The error of a reset is reported only once, but the socket stays without a peer.
        self.socket()
            .is_some_and(|socket| socket.stream().peer_addr().is_err())
    }

    /// The most bytes that one write takes, if the output is limited.
    pub fn output_limit(&self) -> Option<usize> {
        #[cfg(feature = "testing")]
        if let Kind::Memory(pipe) = &self.kind {
            return pipe.output_limit();
        }
        self.socket()?.output_limit()
    }

    /// Keeps the output that the network does not take yet at a few KiB, and all output in the socket at about `bytes`.
    /// `None` ends these limits.
    pub fn limit_output(&self, bytes: Option<usize>) {
        #[cfg(feature = "testing")]
        if let Kind::Memory(pipe) = &self.kind {
            return pipe.limit_output(bytes.is_some());
        }
        if let Some(socket) = self.socket() {
            socket.limit_output(bytes);
        }
    }

    /// Lets the socket take more than [`SHORT_QUEUE_BYTES`](buffers::SHORT_QUEUE_BYTES). Returns whether a write may find
    /// new room.
    pub fn lengthen_queue(&self) -> bool {
        self.socket().is_some_and(Socket::lengthen_queue)
    }

    /// Ends [that](Self::lengthen_queue), unless the socket still holds much.
    pub fn shorten_queue(&self) {
        if let Some(socket) = self.socket() {
            socket.shorten_queue();
        }
    }

    /// Whether the queue is [lengthened](Self::lengthen_queue).
    #[inline]
    pub fn has_long_queue(&self) -> bool {
        self.socket().is_some_and(Socket::has_long_queue)
    }

    /// Sets the time between unanswered probes of TCP keep-alive, and their number. `None` turns the probes off.
    pub fn set_probes(&self, probes: Option<(std::time::Duration, u32)>) {
        let Some(socket) = self.socket() else {
            return;
        };
        let socket = socket2::SockRef::from(socket.stream());
        let _ = match probes {
            Some((interval, count)) => {
                let probes = socket2::TcpKeepalive::new().with_interval(interval);
                socket.set_tcp_keepalive(&probes.with_retries(count))
            }
            None => socket.set_keepalive(false),
        }; // It fails only for a connection that has ended.
    }

    /// Fixes the size of the receive buffer.
    pub fn limit_input(&self, bytes: usize) {
        if let Some(socket) = self.socket() {
            buffers::limit_input(socket.stream(), bytes);
        }
    }

    /// Ends [that limit](Self::limit_input). `bytes` is the size that the buffer had before.
    pub fn restore_input(&self, bytes: usize) {
        if let Some(socket) = self.socket() {
            buffers::restore_input(socket.stream(), bytes);
        }
    }

    /// Closes the connection, and discards its output.
    pub fn reset(self) {
        #[cfg(feature = "testing")]
        if let Kind::Memory(pipe) = &self.kind {
            return pipe.reset();
        }
        if let Some(socket) = self.socket() {
            buffers::reset_on_close(socket.stream());
        }
    }

    /// Closes the connection. Returns its socket if that still has output.
    pub fn close(self, epoll: &Epoll) -> Option<ClosedSocket> {
        let socket = match self.kind {
            Kind::Tcp(socket) => socket,
            Kind::Layered(layers) => layers.wire.stream,
            #[cfg(feature = "testing")]
            Kind::Memory(_) => return None,
        };
        let socket = Some(socket).filter(|it| ClosedSocket::is_needed(it.stream()))?;
        ClosedSocket::keep(socket.deregister(epoll))
    }
}
