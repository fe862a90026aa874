//! Reads and writes the bytes of a connection, whatever protocols lie below MQTT. Sessions never
//! access a socket.
//!
//! ```text
//! socket -> PROXY header -> TLS -> WebSocket -> MQTT
//! ```
//!
//! Plain TCP has none of these layers and reads directly into the shard's buffer. The other layers
//! allocate memory only while there are bytes to decode. Tests and simulations use a connection in memory
//! instead of a socket, also without layers.

pub mod buffers;
mod certificate;
mod config;
pub mod epoll;
#[doc(hidden)]
#[cfg(feature = "testing")]
pub mod fuzz;
mod network;
mod out;
#[cfg(feature = "testing")]
pub mod pipe;
mod proxy;
mod readiness;
mod refusal;
mod socket;
mod tls;
mod transport;
mod wire;
mod ws;

pub use certificate::{ServerCertificate, read as read_certificate};
pub use config::{ListenerKind, Proxies, TransportConfig, WebSocketRules};
pub use network::{Network, NetworkError, canonical};
pub use out::Out;
pub use readiness::Readiness;
pub use refusal::{Refusal, Refused};
pub use tls::choice::{Choice, Chooser, Offered};
pub use tls::{Tls, TlsError, TlsMaterial};
pub use transport::{Read, Stream, Transport};
