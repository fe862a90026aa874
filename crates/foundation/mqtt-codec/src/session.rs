//! The user properties by which a CONNACK describes a persistent session. With the first two, the broker has kept
//! subscriptions and a queue despite Session Present 0.

/// The session has lost messages.
pub const MARKED: (&str, &str) = ("bifrust-session", "marked");

/// The session has lost nothing, but the client may have missed the CONNACK that has begun it.
pub const KEPT: (&str, &str) = ("bifrust-session", "kept");

/// The session drops messages at a limit of its tenant, and nobody tells the client then. Session Present can have any value.
pub const LIMITED: (&str, &str) = ("bifrust-session", "limited");
