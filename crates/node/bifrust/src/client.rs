//! A small blocking MQTT client for `pub` and `sub`.
//!
//! ```text
//! reader thread: socket -> packets -> channel -> main thread -> socket
//!                          stdin, signals --^
//! ```
//!
//! The channel is bounded: if the terminal is slow, the broker must wait, and memory stays limited.

mod again;
mod dial;
mod reader;
mod target;

use std::fmt;
use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use bifrust_client_transport::Transport;
use bifrust_mqtt_codec::{Ack, Connack, Connect, Disconnect, Packet, PacketId, encode};
use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};

use crate::endpoint::Route;
use crate::escape::printable;
use crate::exit;

pub(crate) use self::again::Again;
use self::again::Pauses;
use self::dial::Accepted;
pub(crate) use self::target::{Target, parse_qos};

/// Maximum time to connect and receive CONNACK.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time for the broker to close the connection after DISCONNECT.
const CLOSED_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of inputs that wait for the main thread.
const INPUTS_MAX: usize = 256;

/// An event that wakes the main thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// A packet from the broker.
    Packet(Packet),
    /// The connection has ended; the reason, unless the broker simply closed it.
    Ended(Option<String>),
    /// The broker sent bytes that are not MQTT; the connection is no longer read.
    Invalid(String),
    /// A line from stdin, without its line break.
    Line(Vec<u8>),
    /// The end of stdin.
    NoMoreLines,
    /// The user interrupted the program.
    Interrupted,
}

impl Input {
    /// Whether this is the last input of a connection.
    fn is_end(&self) -> bool {
        matches!(self, Self::Ended(_) | Self::Invalid(_))
    }
}

/// The connection was lost, or the broker refused it temporarily: connecting again may help.
#[derive(Debug)]
pub(crate) struct Lost(String);

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A client that a broker has accepted.
pub(crate) struct Client {
    route: Route,
    connect: Connect,
    link: Link,
    out: BytesMut,
    inputs: Receiver<Input>,
    sender: SyncSender<Input>,
    last_id: u16,
    pauses: Pauses,
}

/// The client's current connection.
struct Link {
    stream: TcpStream,
    /// `None` for plain TCP. Only the main thread writes, so that TLS records are sent in order.
    transport: Option<Arc<Mutex<Transport>>>,
    keep_alive: Option<Duration>,
    since: Instant,
    last_sent: Instant,
    pinged: Option<Instant>,
    /// Whether the reader's last input was taken.
    is_over: bool,
    connack: Connack,
}

impl Link {
    fn start(accepted: Accepted, keep_alive: u16, packets: SyncSender<Input>) -> io::Result<Self> {
        let Accepted {
            stream,
            transport,
            reader,
            connack,
        } = accepted;
        let properties = connack.properties.as_ref();
        let of_server = properties.and_then(|properties| properties.server_keep_alive);
        let keep_alive = Some(of_server.unwrap_or(keep_alive)).filter(|seconds| *seconds > 0);
        std::thread::Builder::new()
            .name("reader".to_owned())
            .spawn(move || reader.run(&packets))?;
        let now = Instant::now();
        Ok(Self {
            stream,
            transport,
            keep_alive: keep_alive.map(|seconds| Duration::from_secs(seconds.into())),
            since: now,
            last_sent: now,
            pinged: None,
            is_over: false,
            connack,
        })
    }

    /// Closes both directions. Data that has already arrived is still read.
    fn hang_up(&self) {
        let _ = self.stream.shutdown(Shutdown::Both); // fails if the connection has already ended
    }
}

impl Client {
    /// Connects and waits until the broker accepts, at the latest until `deadline`.
    pub(crate) fn connect(target: &Target, deadline: Option<Instant>) -> anyhow::Result<Self> {
        let connect = target.connect()?;
        let route = target.endpoint.route()?;
        let accepted = dial::dial(&route, &connect, time_left(deadline));
        let accepted = accepted.map_err(|error| match deadline {
            Some(at) if at <= Instant::now() => error.context(exit::TimeIsUp),
            _ => error,
        })?;
        let (sender, inputs) = sync_channel(INPUTS_MAX);
        Ok(Self {
            link: Link::start(accepted, connect.keep_alive, sender.clone())?,
            route,
            connect,
            out: BytesMut::new(),
            inputs,
            sender,
            last_id: 0,
            pauses: Pauses::default(),
        })
    }

    /// A sender for other threads, which wakes the main thread.
    pub(crate) fn sender(&self) -> SyncSender<Input> {
        self.sender.clone()
    }

    /// Number of QoS 1 and 2 messages that the broker accepts before it acknowledges one.
    pub(crate) fn window(&self) -> usize {
        let properties = self.link.connack.properties.as_ref();
        properties
            .and_then(|properties| properties.receive_maximum)
            .map_or(u16::MAX, std::num::NonZeroU16::get)
            .into()
    }

    pub(crate) fn next_id(&mut self) -> PacketId {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if let Some(id) = PacketId::new(self.last_id) {
                return id;
            }
        }
    }

    /// Sends a packet; fails if the connection is lost.
    pub(crate) fn send(&mut self, packet: &Packet) -> anyhow::Result<()> {
        self.encode(packet)?;
        self.write().context("cannot send")
    }

    /// Sends a packet. If the connection is lost, [`next`](Self::next) reports that after all
    /// earlier input.
    pub(crate) fn answer(&mut self, packet: &Packet) -> anyhow::Result<()> {
        self.encode(packet)?;
        if self.write().is_err() {
            self.link.hang_up();
        }
        Ok(())
    }

    fn encode(&mut self, packet: &Packet) -> anyhow::Result<()> {
        self.out.clear();
        Ok(encode(packet, self.connect.version, &mut self.out)?)
    }

    fn write(&mut self) -> anyhow::Result<()> {
        let link = &mut self.link;
        write(&mut link.stream, link.transport.as_deref(), &self.out)?;
        link.last_sent = Instant::now();
        Ok(())
    }

    /// The next input; `None` if there is none until `deadline`. Sends PINGREQ when it is due.
    pub(crate) fn next(&mut self, deadline: Option<Instant>) -> anyhow::Result<Option<Input>> {
        loop {
            // The deadline also ends a loop that always has input.
            let now = Instant::now();
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Ok(None);
            }
            let link = &self.link;
            let ping_at = link.keep_alive.map(|after| match link.pinged {
                Some(pinged) => pinged + after,
                None => link.last_sent + after,
            });
            if link.pinged.is_none() && ping_at.is_some_and(|at| at <= now) {
                self.answer(&Packet::Pingreq)?;
                self.link.pinged = Some(now);
                continue;
            }
            let wake_at = [ping_at, deadline].into_iter().flatten().min();
            let received = match wake_at {
                Some(at) => {
                    let left = at.saturating_duration_since(Instant::now());
                    self.inputs.recv_timeout(left)
                }
                None => self
                    .inputs
                    .recv()
                    .map_err(|_| RecvTimeoutError::Disconnected),
            };
            match received {
                Ok(Input::Packet(Packet::Pingresp)) => self.link.pinged = None,
                Ok(Input::Packet(Packet::Disconnect(disconnect))) => {
                    return Err(disconnected(&disconnect));
                }
                Ok(Input::Ended(why)) => {
                    self.link.is_over = true;
                    return Err(lost(match why {
                        Some(why) => format!("the connection failed: {why}"),
                        None => "the broker closed the connection".to_owned(),
                    }));
                }
                Ok(Input::Invalid(why)) => bail!("the connection failed: {why}"),
                Ok(input) => return Ok(Some(input)),
                // Impossible: the client itself holds a sender.
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
                Err(RecvTimeoutError::Timeout) => {
                    let is_late = ping_at.is_some_and(|at| at <= Instant::now());
                    if self.link.pinged.is_some() && is_late {
                        return Err(lost("the broker does not answer PINGREQ".to_owned()));
                    }
                }
            }
        }
    }

    /// Disconnects; the broker does not send the will.
    pub(crate) fn disconnect(mut self) -> anyhow::Result<()> {
        self.send(&Packet::Disconnect(Disconnect::default()))?;
        if let Some(transport) = &self.link.transport {
            let mut wire = BytesMut::new();
            let mut transport = lock(transport);
            transport.close();
            transport.output(&mut wire)?;
            sent(self.link.stream.write_all(&wire))?;
        }
        // Fails if the broker has already closed the connection, which is fine.
        let _ = self.link.stream.shutdown(Shutdown::Write);
        // Closing a socket with unread data resets the connection, and the broker may lose what it
        // has not read yet, such as acknowledgements and the DISCONNECT.
        let until = Instant::now() + CLOSED_WITHIN;
        let next = || {
            let left = until.saturating_duration_since(Instant::now());
            self.inputs.recv_timeout(left).ok()
        };
        while next().is_some_and(|input| !input.is_end()) {}
        Ok(())
    }
}

/// The reason of a negative acknowledgement in words; `None` if it is positive.
pub(crate) fn refusal(ack: &Ack) -> Option<String> {
    let text = ack
        .properties
        .as_ref()
        .and_then(|properties| properties.reason_string.as_deref());
    ack.reason
        .is_error()
        .then(|| reason(ack.reason.0, ack.reason.name(), text))
}

fn lost(told: String) -> anyhow::Error {
    anyhow::Error::msg(Lost(told))
}

fn disconnected(disconnect: &Disconnect) -> anyhow::Error {
    let properties = disconnect.properties.as_ref();
    let text = properties.and_then(|properties| properties.reason_string.as_deref());
    let code = disconnect.reason;
    let told = format!(
        "the broker disconnected: {}",
        reason(code.0, code.name(), text)
    );
    if again::is_for_a_while(code) {
        lost(told)
    } else {
        anyhow!(told)
    }
}

/// The time left for connecting.
fn time_left(deadline: Option<Instant>) -> Duration {
    let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
    // A socket timeout of 0 would mean no limit.
    let least = Duration::from_millis(1);
    left.map_or(CONNECT_WITHIN, |left| left.clamp(least, CONNECT_WITHIN))
}

/// A reason code in words.
pub(crate) fn reason(code: u8, name: &str, text: Option<&str>) -> String {
    match text {
        Some(text) => format!("{name} (0x{code:02x}): {}", printable(text)),
        None => format!("{name} (0x{code:02x})"),
    }
}

/// Writes all bytes. The transport is not locked meanwhile: a broker that reads only after we have
/// read would block both sides for ever.
fn write(
    stream: &mut TcpStream,
    transport: Option<&Mutex<Transport>>,
    plain: &[u8],
) -> anyhow::Result<()> {
    let Some(transport) = transport else {
        return sent(stream.write_all(plain));
    };
    let mut wire = BytesMut::new();
    {
        let mut transport = lock(transport);
        transport.send(plain)?;
        transport.output(&mut wire)?;
    }
    sent(stream.write_all(&wire))
}

/// Converts an error to text, because a broken pipe would be taken for a closed stdout, which is no
/// failure.
pub(crate) fn sent(written: std::io::Result<()>) -> anyhow::Result<()> {
    written.map_err(|error| anyhow!("the connection failed: {error}"))
}

fn lock(transport: &Mutex<Transport>) -> MutexGuard<'_, Transport> {
    transport.lock()
}
