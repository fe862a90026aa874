//! The interface to all clients under test.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Broker, Carrier};

use crate::clients::matrix::Version;

/// Why a step failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The broker refused the connection with this code.
    Refused(u8),
    /// Any other reason.
    Other(String),
}

/// The result of a step.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl fmt::Display for Failure {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(code) => write!(to, "refused with {code:#04x}"),
            Self::Other(why) => to.write_str(why),
        }
    }
}

/// Fails for this reason.
pub(crate) fn fail<T>(why: impl Into<String>) -> Outcome<T> {
    Err(Failure::Other(why.into()))
}

/// Fails if the values are not equal, and reports both.
pub(crate) fn same<T: fmt::Debug + PartialEq>(found: &T, expected: &T) -> Outcome {
    if found == expected {
        return Ok(());
    }
    fail(format!("{found:?} instead of {expected:?}"))
}

/// A message to or from the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: u8,
    pub(crate) is_retained: bool,
    pub(crate) properties: Vec<(String, String)>,
}

impl Message {
    /// Creates a message of QoS 1.
    pub(crate) fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            topic: topic.into(),
            payload: payload.into(),
            qos: 1,
            ..Self::default()
        }
    }

    /// Sets the QoS.
    pub(crate) fn qos(mut self, qos: u8) -> Self {
        self.qos = qos;
        self
    }

    /// Makes the message a retained one.
    pub(crate) fn retained(mut self) -> Self {
        self.is_retained = true;
        self
    }

    /// The payload as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.payload).into_owned()
    }
}

/// The connection options of a client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) id: String,
    /// Whether the client has a persistent session, which it resumes.
    pub(crate) is_kept: bool,
    pub(crate) user: Option<(String, String)>,
    pub(crate) will: Option<Message>,
}

/// The broker that a client connects to, with transport and version.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) carrier: Carrier,
    pub(crate) version: Version,
    pub(crate) address: SocketAddr,
    /// The authority of the broker's certificate, as PEM.
    pub(crate) ca: PathBuf,
}

impl Place {
    /// The place of a broker that listens on every transport.
    pub(crate) fn at(broker: &Broker, carrier: Carrier, version: Version) -> Self {
        let address = match carrier {
            Carrier::Tcp => broker.tcp(),
            Carrier::Tls => broker.tls(),
            Carrier::Ws => broker.ws(),
            Carrier::Wss => broker.wss(),
        };
        Self {
            carrier,
            version,
            address,
            ca: broker.home().join("ca.pem"),
        }
    }
}

/// A program or library with MQTT clients.
pub(crate) trait Program {
    /// Connects a client.
    fn open(&self, place: &Place, options: &Options) -> Outcome<Box<dyn Client>>;
    /// Number of messages that a client publishes over one connection, which keeps their order.
    fn publishes_in_order(&self) -> usize {
        usize::MAX
    }
    /// Whether the client's DISCONNECT requests the will, as 5.0 allows.
    fn goes_with_will(&self, _place: &Place) -> bool {
        false
    }
}

/// A connected client.
pub(crate) trait Client {
    /// Whether the broker resumed a session; `None` if the client does not report it.
    fn is_present(&self) -> Option<bool>;
    /// Subscribes; fails if another QoS is granted.
    fn subscribe(&mut self, filter: &str, qos: u8) -> Outcome;
    /// Unsubscribes.
    fn unsubscribe(&mut self, filter: &str) -> Outcome;
    /// Publishes, and waits until the acknowledgement is complete.
    fn publish(&mut self, message: &Message) -> Outcome;
    /// The next message; `None` if there is none in time.
    fn receive_within(&mut self, patience: Duration) -> Outcome<Option<Message>>;
    /// Sends DISCONNECT and closes the connection.
    fn disconnect(self: Box<Self>) -> Outcome;
    /// Closes the connection without DISCONNECT, like a network failure.
    fn cut(self: Box<Self>) -> Outcome;
    /// Waits until the broker closes the connection.
    fn await_end(self: Box<Self>) -> Outcome;
}

impl dyn Client + '_ {
    /// The next message.
    pub(crate) fn receive(&mut self) -> Outcome<Message> {
        match self.receive_within(PATIENCE)? {
            Some(message) => Ok(message),
            None => fail("no message came"),
        }
    }

    /// Checks the payloads of the next messages.
    pub(crate) fn expect(&mut self, payloads: &[&str]) -> Outcome {
        for payload in payloads {
            same(&self.receive()?.text(), &(*payload).to_owned())?;
        }
        Ok(())
    }

    /// Subscribes to several filters; fails at the first one that is refused.
    pub(crate) fn subscribe_all(&mut self, filters: &[&str], qos: u8) -> Outcome {
        filters
            .iter()
            .try_for_each(|filter| self.subscribe(filter, qos))
    }
}
