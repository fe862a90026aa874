//! Listeners, connection shards and live sessions.
//!
//! ```text
//! listener -> acceptor -> shard mailbox -> connection (bytes <-> packets) -> session (rules)
//!                                                  |
//!    other shards <- mailboxes <- publish -> local subscriptions -> outbound queues -> flush
//!                                    |-> dist (match), inbox (persistent), retain
//! ```
//!
//! A shard is one event loop, which one worker thread runs at a time. It owns its connections and their
//! sessions; others reach them only through its mailbox. It never blocks and never accesses
//! a disk: services send their answers to the mailbox, with the slot of the connection and the slot's
//! generation. If another connection uses the slot by then, its generation differs and the answer is
//! ignored.
//!
//! [`start`] serves TCP sockets with worker threads. [`memory`] runs the same shards without sockets, threads and clocks.

mod barrier;
mod chain;
mod config;
mod connection;
mod diagnosis;
mod drain;
mod error;
mod exports;
mod fault;
mod flapping;
#[doc(hidden)]
pub mod fuzz;
mod line_limit;
mod listener;
mod mailbox;
mod management;
pub mod memory;
mod metrics;
mod others;
mod publisher;
mod refusals;
mod retained;
mod server;
mod services;
mod session;
mod shard;
mod subscriptions;
mod sys;
mod time;
mod waiter;
mod will;
mod workers;

pub use bifrust_transport::{
    ListenerKind, Network, NetworkError, Proxies, Tls, TlsError, TlsMaterial, WebSocketRules,
};
pub use chain::{Chain, ChainAnswer, Denial, Grant, Permissions};
pub use config::{CertificateTenant, Config, Listener, TcpKeepAlive};
pub use diagnosis::{Diagnosis, Entry, Step, TooManyTraces, Trace, TracePage, Trouble, Watch};
pub use drain::Drain;
pub use error::StartError;
pub use exports::{Activity, ActivitySink, Exports, Request, Span, SpanSink, TraceParent};
pub use mailbox::Mailboxes;
pub use management::{
    ConnectedClient, Kick, Selection, Stopping, SubscriptionChange, SubscriptionOutcome,
};
pub use metrics::Durations;
pub use others::{Handed, LiveSessions, OtherNodes};
pub use publisher::{Draft, Publisher, Unpublished};
pub use server::{Bound, Server, start};
pub use services::{Acls, Services};
pub use sys::{Figures, SysConfig, SysTopics};
pub use will::will_sender;
