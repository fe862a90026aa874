//! The layers below MQTT on a client's side: URLs of brokers, TLS and WebSocket. The caller owns the socket.

pub mod tls;
mod transport;
mod url;

pub use transport::Transport;
pub use url::{Named, TLS_PORT, Url, authority};
