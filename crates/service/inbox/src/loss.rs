//! What persistent sessions lose, for the node's diagnosis. Events report the same, but name no client.

use std::fmt::Arguments;

use bifrust_model::{ClientId, EventKind, TenantName, TopicFilter};

use crate::EndedConnection;

/// Messages that sessions did not get, or a session that ended without a connection.
#[derive(Clone, Copy, Debug)]
pub struct Loss<'a> {
    /// The tenant of the session.
    pub tenant: &'a TenantName,
    /// The client of the session; `None` if the loss concerns several.
    pub client: Option<&'a ClientId>,
    /// The group that has lost the messages, if the loss concerns no single member.
    pub group: Option<&'a TopicFilter>,
    /// The kind of the event that reports it, if there is one.
    pub kind: Option<EventKind>,
    /// The topic of the message, if it is known.
    pub topic: Option<&'a str>,
    /// What happened, as a sentence.
    pub why: Arguments<'a>,
    /// What was lost.
    pub lost: Lost<'a>,
}

/// What a [`Loss`] has lost.
#[derive(Clone, Copy, Debug)]
pub enum Lost<'a> {
    /// Messages. A message counts once for each session that did not get it.
    Messages {
        /// The label `reason` under which `bifrust_messages_dropped` counts them.
        reason: &'static str,
        /// Their number.
        count: u64,
    },
    /// A session, with the record of its last connection. Its messages are reported separately.
    Session(Option<&'a EndedConnection>),
    /// The membership of an ended session in this group. The group's queue may end with the session.
    Membership(&'a TopicFilter),
}

/// Is told of each loss. It must be quick: a full queue causes one with each message.
pub type LossObserver = Box<dyn Fn(Loss<'_>) + Send + Sync>;
