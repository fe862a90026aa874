//! The resulting rights of a user, and what a change does to rights.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Direction;

/// What a user may do by its own rules, its roles and the default roles together.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UserRights {
    /// The rules for publishing, and then those for subscribing.
    pub items: Vec<TopicRight>,
    /// Rules that probably do not mean what their author intended.
    pub warnings: Vec<String>,
}

/// One rule that applies to a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopicRight {
    pub direction: Direction,
    /// A topic filter. It stands for those of its topics that no narrower rule names.
    pub filter: String,
    /// Whether the user may use these topics. For a conditional rule: whether the rule allows them.
    pub allowed: bool,
    /// Where the rule comes from, for people: `role sensors: deny publish firmware/#`.
    pub source: String,
    /// Whether the rule itself says the opposite of `allowed`.
    pub overridden: bool,
    /// Whether the rule depends on the client id, the network, QoS, RETAIN or the exact filter.
    pub conditional: bool,
}

/// What a change would do to users and their clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RightsEffect {
    /// The topics that users lose, and then those that they gain. At most 50, those with the most users first.
    pub topics: Vec<TopicEffect>,
    /// The number of users that lose any topic.
    pub losing_users: u64,
    /// The number of users that gain any topic.
    pub gaining_users: u64,
    /// The number of subscriptions that would stop delivering.
    pub subscriptions: u64,
    /// The number of messages in the queues of the sessions that have those subscriptions and stay.
    pub queued_messages: u64,
    /// The number of persistent sessions that would end, because their user is removed.
    pub ended_sessions: u64,
    /// The number of queued messages that would be deleted with those sessions.
    pub deleted_messages: u64,
    /// Doubtful rules, and what the numbers leave out.
    pub warnings: Vec<String>,
    /// The topics and numbers as sentences for people.
    pub summary: Vec<String>,
    /// Whether a person should agree first: users lose something or gain all topics, or the numbers are incomplete.
    pub needs_confirmation: bool,
}

/// Topics that some users gain or lose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct TopicEffect {
    pub tenant: String,
    pub direction: Direction,
    /// The topic filter of a rule. It stands for those of its topics that no narrower rule names.
    pub filter: String,
    /// False if the users lose the topics.
    pub gained: bool,
    /// Whether only some topics of the filter change.
    pub partly: bool,
    pub users: u64,
}
