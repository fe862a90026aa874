//! One client connection. It has a slot in its shard, and runs when its socket is ready or when another
//! thread has sent it a message. This module has only its state; [`Client`](crate::client::Client) has the rules.

pub(crate) mod closing;
pub(crate) mod connecting;
pub(crate) mod encode;
pub(crate) mod ending;
pub(crate) mod receiver;
pub(crate) mod table;

use std::net::SocketAddr;
use std::num::{NonZeroU64, Wrapping};

use bifrust_mqtt_codec::Version;
use bifrust_planted::{charges::Fault, planted};
use bifrust_transport::{Out, Transport};
use bytes::BytesMut;

use crate::id::CounterId;
use crate::session::Session;
use crate::session::charge::Loan;
use crate::session::rate::{Rate, RateCheck};
use closing::Closing;
use connecting::Connecting;

/// The phase of a connection's life.
pub(crate) enum Phase {
    /// No CONNECT yet. The loan is for the bytes of a large CONNECT that have arrived.
    Fresh(Option<Box<Loan>>),
    /// The CONNECT is being processed.
    Connecting(Box<Connecting>),
    /// The client is connected.
    Serving(Box<Session>),
    /// The session has ended; services are being informed and the last bytes written.
    Closing(Box<Closing>),
}

impl Phase {
    pub(crate) fn session(&mut self) -> Option<&mut Session> {
        match self {
            Self::Serving(session) => Some(session),
            _ => None,
        }
    }

    /// The session whose publishes are still being delivered, also after its connection has ended.
    pub(crate) fn publisher(&mut self) -> Option<&mut Session> {
        match self {
            Self::Serving(session) => Some(session),
            Self::Closing(closing) => closing.leaving.as_mut().map(|it| &mut it.session),
            Self::Fresh(_) | Self::Connecting(_) => None,
        }
    }

    pub(crate) fn connecting(&mut self) -> Option<&mut Connecting> {
        match self {
            Self::Connecting(connecting) => Some(connecting),
            _ => None,
        }
    }

    pub(crate) fn closing(&mut self) -> Option<&mut Closing> {
        match self {
            Self::Closing(closing) => Some(closing),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        matches!(self, Self::Closing(_))
    }

    /// Whether the connection has ended and has not released its session yet.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self, Self::Closing(closing) if closing.leaving.is_some() || closing.release.is_some())
    }

    /// Whether the connection has a session, is getting one, or has yet to give it back.
    pub(crate) fn uses_session(&self) -> bool {
        match self {
            Self::Fresh(_) => false,
            Self::Connecting(connecting) => connecting.accepted().is_some(),
            Self::Serving(_) => true,
            Self::Closing(closing) => closing.waits_for_services(),
        }
    }
}

/// Why the connection is not read: a set of [`Pause`]s. The shard reads while it is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pauses(u16);

/// One reason not to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Pause {
    /// The CONNECT is being processed.
    Connect = 1,
    /// An earlier publish has to be routed first.
    Publish = 2,
    /// A SUBSCRIBE or UNSUBSCRIBE is being processed.
    Filters = 4,
    /// The number of unacknowledged publishes has reached its limit.
    Window = 8,
    /// Too many bytes are on their way to durable stores or to another shard.
    Store = 16,
    /// The outcome of a publish is unknown; the connection will be closed soon.
    Unknown = 32,
    /// The client does not read what the broker sends.
    Output = 64,
    /// The client exceeds its tenant's rate limit.
    Rate = 128,
    /// The connection waits for its quantum.
    Quantum = 256,
    /// The tenant exceeds a rate of its quotas.
    Quota = 512,
    /// The node is low on memory, and the next packet is a PUBLISH.
    Memory = 1024,
}

impl Pauses {
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn has(self, pause: Pause) -> bool {
        self.0 & pause as u16 != 0
    }

    /// Whether there is a reason that the client did not cause.
    pub(crate) fn has_ours(self) -> bool {
        self.0 & !(Pause::Output as u16) != 0
    }

    /// Whether reading may stay paused for long after all output is written.
    fn has_lasting(self) -> bool {
        self.0 & !(Pause::Output as u16 | Pause::Quantum as u16) != 0
    }
}

/// Whether the broker has caught up with the input of a client that it has paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Unread {
    /// No timer checks this.
    #[default]
    Unwatched,
    /// The socket has not been read to its end since the timer was started.
    Behind,
    CaughtUp,
}

/// What a connection has received. The numbers wrap around, because only their rise within seconds is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intake {
    pub(crate) publishes: Wrapping<u32>,
    pub(crate) bytes: Wrapping<u32>,
}

/// The state of a connection, apart from its session.
pub(crate) struct Connection {
    pub(crate) generation: u32,
    /// Index into the configured listeners.
    pub(crate) listener: u16,
    pub(crate) version: Version,
    /// `None` once the socket is closed.
    pub(crate) transport: Option<Transport>,
    pub(crate) out: Out,
    /// The size of `out` from which messages are queued.
    out_max_kib: u8,
    /// Received bytes that are not processed yet: an incomplete packet, or whole packets while
    /// paused.
    pub(crate) tail: BytesMut,
    /// Length of the incomplete packet in `tail`; 0 while unknown.
    pub(crate) tail_packet: u32,
    pub(crate) pauses: Pauses,
    pub(crate) unread: Unread,
    /// Whether `tail` may hold whole packets.
    pub(crate) is_held: bool,
    /// Whether input has arrived while [`Pause::Output`] kept it from being read.
    pub(crate) has_overdue_input: bool,
    pub(crate) is_dirty: bool,
    /// Whether the connection waits for its turn to write.
    pub(crate) waits_to_write: bool,
    /// Whether the connection waits for the shard's next pass of broadcasts.
    pub(crate) has_broadcast: bool,
    pub(crate) is_write_blocked: bool,
    /// Since when the socket has accepted no bytes; `None` if it accepts them.
    pub(crate) stalled_ms: Option<NonZeroU64>,
    /// Whether the stall has been reported.
    pub(crate) is_stalled: bool,
    /// Whether a timer checks for a stall.
    pub(crate) is_stall_timed: bool,
    /// The peer accepts no more bytes. What it sent before is still read, up to DISCONNECT.
    pub(crate) is_deaf: bool,
    /// Whether a timer checks the oldest waiting acknowledgement.
    pub(crate) is_publish_timed: bool,
    /// Whether a timer is set to repeat a request that a service refused.
    pub(crate) is_retrying: bool,
    /// The largest packet that the client may send, in bytes.
    pub(crate) packet_max: u32,
    /// Where the traffic is counted.
    pub(crate) counter: CounterId,
    /// Number of PUBLISH packets in `out` that are not counted there yet, by QoS. Each write counts them, and `out` is full
    /// long before it has 65,536 packets.
    pub(crate) uncounted: [u16; 3],
    pub(crate) intake: Intake,
    /// The negotiated keep alive in seconds; 0 turns it off.
    pub(crate) keep_alive: u16,
    /// When the client last sent a sign of life, on the shard's clock.
    pub(crate) heard_ms: u64,
    /// When reading stopped, or when the client became the only cause of the pause.
    pub(crate) paused_ms: u64,
    /// Bytes of an incomplete packet received since the last sign of life.
    pub(crate) partial: u16,
    /// Set if the tenant limits the client's rate.
    pub(crate) rate: Option<Box<Rate>>,
    pub(crate) rate_check: RateCheck,
    /// Whether the connection is in the shard's list of those to serve.
    pub(crate) is_woken: bool,
    /// Whether the connection is in the shard's list of those to close.
    pub(crate) is_marked_to_close: bool,
}

impl Connection {
    pub(crate) fn new(
        generation: u32,
        listener: usize,
        transport: Option<Transport>,
        packet_max: usize,
        now_ms: u64,
    ) -> Self {
        Self {
            generation,
            listener: u16::try_from(listener).unwrap_or(u16::MAX),
            version: Version::V311,
            transport,
            out: Out::default(),
            out_max_kib: (receiver::OUT_MAX >> 10) as u8,
            tail: BytesMut::new(),
            tail_packet: 0,
            pauses: Pauses::default(),
            unread: Unread::Unwatched,
            is_held: false,
            has_overdue_input: false,
            is_dirty: false,
            waits_to_write: false,
            has_broadcast: false,
            is_write_blocked: false,
            stalled_ms: None,
            is_stalled: false,
            is_stall_timed: false,
            is_deaf: false,
            is_publish_timed: false,
            is_retrying: false,
            packet_max: u32::try_from(packet_max).unwrap_or(u32::MAX),
            counter: CounterId::default(),
            uncounted: [0; 3],
            intake: Intake::default(),
            keep_alive: 0,
            heard_ms: now_ms,
            paused_ms: now_ms,
            partial: 0,
            rate: None,
            rate_check: RateCheck::default(),
            is_woken: false,
            is_marked_to_close: false,
        }
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.version == Version::V5
    }

    /// Whether received bytes may wait in the socket or in `tail`.
    pub(crate) fn has_input(&self) -> bool {
        let is_readable = |transport: &Transport| transport.readiness().is_readable();
        self.transport.as_ref().is_some_and(is_readable) || !self.tail.is_empty()
    }

    /// Whether the next message waits until the connection has been read. A series of large messages would otherwise pause
    /// reading without a break, and a PINGREQ would stay unanswered.
    #[inline]
    pub(crate) fn reads_first(&mut self) -> bool {
        if self.pauses.has(Pause::Output) && self.has_input() {
            self.has_overdue_input = true;
        }
        self.has_overdue_input && !self.pauses.has_lasting()
    }

    /// Bytes that wait to be written to the socket.
    #[inline]
    pub(crate) fn pending(&self) -> usize {
        if self.is_deaf {
            return 0;
        }
        self.out.len() + self.transport.as_ref().map_or(0, Transport::unwritten)
    }

    /// The memory of a session's connection that the estimates for connections and subscriptions leave out, in bytes.
    pub(crate) fn held_bytes(&self, session: &Session) -> usize {
        let tail = if planted(Fault::IncompletePacketsFree) {
            0
        } else {
            self.tail.capacity()
        };
        tail + self.pending() + session.held_bytes()
    }

    /// Counts PUBLISH packets that were added to `out`.
    #[inline]
    pub(crate) fn count_deliveries(&mut self, qos: bifrust_model::Qos, count: usize) {
        let uncounted = &mut self.uncounted[usize::from(qos.level())];
        *uncounted = uncounted.wrapping_add(count as u16);
    }

    pub(crate) fn pause(&mut self, pause: Pause, now_ms: u64) {
        if self.pauses.is_empty() {
            self.paused_ms = now_ms;
        }
        self.pauses.0 |= pause as u16;
    }

    /// Removes one reason for the pause. Returns true if that was the last; the caller must then wake the connection.
    #[inline]
    #[must_use]
    pub(crate) fn unpause(&mut self, pause: Pause, now_ms: u64) -> bool {
        if !self.pauses.has(pause) {
            return false;
        }
        self.pauses.0 &= !(pause as u16);
        if !self.pauses.has_ours() {
            // Time in which the broker did not read does not count as the client's silence.
            self.heard_ms += now_ms.saturating_sub(self.paused_ms.max(self.heard_ms));
            self.paused_ms = now_ms;
        }
        self.pauses.is_empty()
    }

    /// When the client last gave a sign of life, as far as the broker could notice one.
    pub(crate) fn alive_ms(&self, now_ms: u64) -> u64 {
        if self.pauses.is_empty() {
            return self.heard_ms;
        }
        let silent_until = self.rate.as_ref().map_or(0, |rate| rate.silent_until_ms);
        match self.stalled_ms {
            // Reading stopped because the client does not read. The bytes that it accepts prove
            // that it is alive.
            Some(stalled) if !self.pauses.has_ours() => self
                .heard_ms
                .max(self.paused_ms)
                .max(stalled.get())
                .max(silent_until),
            _ => self.heard_ms + now_ms.saturating_sub(self.paused_ms.max(self.heard_ms)),
        }
    }

    /// The client's address; `None` once the socket is closed.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.transport.as_ref().map(|transport| transport.peer)
    }
}

#[cfg(test)]
mod tests {
    use std::mem::size_of;

    use super::*;

    #[test]
    fn an_idle_connection_stays_small() {
        assert!(size_of::<table::Slot>() + size_of::<Session>() <= 448);
        assert!(size_of::<Option<Transport>>() <= 48);
        // The allocator has blocks of 192, 224 and 256 bytes.
        assert!(size_of::<table::Slot>() <= 224);
    }
}
