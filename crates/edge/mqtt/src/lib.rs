//! Listeners, connection shards and live sessions.
//!
//! ```text
//! runtime   threads, listeners, clocks          memory   the same without them, for tests
//! admin     what operators and the broker itself ask for
//! shard     the event loop: decides what runs next
//! fanout    hands out clients; the only code that touches two connections
//! client    the rules of MQTT; sees one connection
//! context   time, timers, services, counters and lists of a shard
//! state     connection, session, subscriptions, mailbox, ...
//! ```
//!
//! Each module uses only those below it.
//!
//! A shard is one event loop, which one worker thread runs at a time. It owns its connections and their
//! sessions; others reach them only through its mailbox. It never blocks and never accesses
//! a disk: services send their answers to the mailbox, with the slot of the connection and the slot's
//! generation. If another connection uses the slot by then, its generation differs and the answer does
//! not reach it.
//!
//! [`start`] serves TCP sockets with worker threads. `memory`, with the feature `testing`, runs the same shards without sockets, threads and clocks.

mod admin;
mod admissions;
mod barrier;
mod chain;
mod client;
mod config;
mod connection;
mod context;
mod convert;
mod diagnosis;
mod drain;
mod edge;
mod error;
mod event_type;
mod exports;
mod fanout;
mod flapping;
#[doc(hidden)]
#[cfg(feature = "testing")]
pub mod fuzz;
mod habits;
mod hints;
mod hosts;
mod id;
mod join_rules;
mod keeper;
#[cfg(feature = "testing")]
mod late;
mod line_limit;
mod mailbox;
#[cfg(feature = "testing")]
pub mod memory;
mod metrics;
mod operator;
pub mod origin;
mod others;
mod pressure;
mod publication;
mod refusals;
mod reports;
mod runtime;
mod services;
mod session;
mod shard;
mod subscriptions;
mod time;
mod user_connections;
mod will;

pub use admin::create::{Uncreated, create_session, unserved_connection};
pub use admin::publisher::{Draft, Publisher, Unpublished};
pub use admin::stored::change_stored_subscription;
pub use admin::sys::{SysConfig, SysTopics};
pub use admin::{Addresses, Admin, ConnectedClient, Rates, Selection, Stopping};
pub use admissions::Admissions;
pub use bifrust_transport::{
    ListenerKind, Network, NetworkError, Offered, Proxies, Tls, TlsError, TlsMaterial,
    WebSocketRules, buffers,
};
pub use chain::{AuthChain, ChainAnswer, Denial, Grant, NO_RULE, Permissions, RoleVerdict};
pub use client::connect::user::{is_id_of_user, user_of_id};
pub use client::subscribe::add::refusal_of_filter;
pub use config::{CertificateTenant, Config, Listener, NoTenant, TcpKeepAlive};
pub use diagnosis::{
    Audience, Cause, Diagnosis, Entry, MemberWait, Remembered, STALLED_MEMBER, Step, TooManyTraces,
    Trace, TracePage, Trouble, Watch,
};
pub use drain::Drain;
pub use error::StartError;
pub use event_type::{DROPS, EventType, EventTypes};
pub use exports::{
    Activity, ActivitySink, Delivery, DeliveryStep, DeliveryTenants, Exports, Pushed, Request,
    Span, SpanSink, TraceParent,
};
pub use habits::{Habits, foreign_filter, foreign_topic};
pub use hints::CONTROL_CHARACTER_HINT;
pub use hosts::{GrantedHosts, HostTenants};
pub use join_rules::{JoinRule, JoinRules};
pub use mailbox::Mailboxes;
pub use metrics::{Durations, SLOW_LOGIN};
pub use operator::{Kick, SubscriptionChange, SubscriptionOutcome};
pub use others::{Figures, Handed, LiveSessions, OtherNodes, RoundNeed, take_parcel};
pub use pressure::{BufferBudget, MemoryPressure, MemoryUse, PausedPublishers, Restrictions};
pub use runtime::listener::first_reserved;
pub use runtime::{Bound, Server, start};
pub use services::{Acls, Bans, Services};
pub use user_connections::{CountEverywhere, UserConnections};
pub use will::will_sender;
