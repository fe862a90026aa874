//! The user properties by which a CONNACK with Session Present 0 says that the broker has kept subscriptions and a queue.

/// The session has lost messages.
pub const MARKED: (&str, &str) = ("bifrust-session", "marked");

/// The session has lost nothing, but the client may have missed the CONNACK that has begun it.
pub const KEPT: (&str, &str) = ("bifrust-session", "kept");
