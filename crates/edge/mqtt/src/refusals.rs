//! Log lines about refused CONNECT and PUBLISH packets. Operators search for them, so their words
//! and fields, which docs/operating/transports.md documents, must not change.

use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bifrust_mqtt_codec::ReasonCode;

use crate::line_limit::LineLimit;

/// Maximum number of lines per packet type within [`WINDOW_MS`], for the whole node.
const LINES_MAX: u32 = 20;
const WINDOW_MS: u64 = 10_000;
/// Maximum number of characters of a value that the client chose.
const VALUE_MAX: usize = 200;

/// The client as a line shows it. Before authentication these are the client's own claims.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sender<'a> {
    pub(crate) tenant: &'a str,
    pub(crate) user: &'a str,
    pub(crate) client: &'a str,
    pub(crate) peer: Option<SocketAddr>,
}

/// Writes the log lines of one node.
pub(crate) struct Refusals {
    connects: Mutex<LineLimit>,
    publishes: Mutex<LineLimit>,
}

impl Default for Refusals {
    fn default() -> Self {
        let limit = || Mutex::new(LineLimit::new(LINES_MAX, WINDOW_MS));
        Self {
            connects: limit(),
            publishes: limit(),
        }
    }
}

impl Refusals {
    pub(crate) fn connect(&self, now_ms: u64, sender: Sender<'_>, code: ReasonCode, reason: &str) {
        if !admit(&self.connects, "CONNECT", now_ms) {
            return;
        }
        tracing::info!(
            tenant = sender.tenant,
            user = &*short(sender.user),
            client = &*short(sender.client),
            peer = %Peer(sender.peer),
            code = %Code(code),
            reason = &*short(reason),
            "refused CONNECT"
        );
    }

    pub(crate) fn publish(
        &self,
        now_ms: u64,
        sender: Sender<'_>,
        topic: &str,
        code: ReasonCode,
        reason: &str,
    ) {
        if !admit(&self.publishes, "PUBLISH", now_ms) {
            return;
        }
        tracing::info!(
            tenant = sender.tenant,
            user = &*short(sender.user),
            client = &*short(sender.client),
            peer = %Peer(sender.peer),
            topic = &*short(topic),
            code = %Code(code),
            reason = &*short(reason),
            "refused PUBLISH"
        );
    }

    /// Logs the number of suppressed lines when a window is over.
    pub(crate) fn advance(&self, now_ms: u64) {
        advance(&mut lock(&self.connects), "CONNECT", now_ms);
        advance(&mut lock(&self.publishes), "PUBLISH", now_ms);
    }
}

fn lock(limit: &Mutex<LineLimit>) -> MutexGuard<'_, LineLimit> {
    limit.lock().unwrap_or_else(PoisonError::into_inner)
}

fn admit(limit: &Mutex<LineLimit>, packet: &str, now_ms: u64) -> bool {
    let mut limit = lock(limit);
    advance(&mut limit, packet, now_ms);
    limit.admit()
}

fn advance(limit: &mut LineLimit, packet: &str, now_ms: u64) {
    let left_out = limit.advance(now_ms);
    if left_out > 0 {
        tracing::info!(
            left_out,
            "refused {packet}; further refusals are not in the log, to limit its rate"
        );
    }
}

/// The beginning of a text that the client chose. The log escapes line breaks and control
/// characters in it.
pub(crate) fn short(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(VALUE_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}

/// An address, or an empty text.
struct Peer(Option<SocketAddr>);

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(peer) => write!(f, "{peer}"),
            None => Ok(()),
        }
    }
}

struct Code(ReasonCode);

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:02X}", self.0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_cut_between_characters() {
        assert_eq!(short("ä"), "ä");
        assert_eq!(short(&"ä".repeat(VALUE_MAX)), "ä".repeat(VALUE_MAX));
        let cut = short(&"ä".repeat(VALUE_MAX + 1)).into_owned();
        assert_eq!(cut, "ä".repeat(VALUE_MAX) + "...");
    }
}
