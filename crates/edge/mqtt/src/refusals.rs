//! Log lines about refused connections and packets, and advice about what clients do. Operators search for them, so
//! their words and fields, which docs/operating/transports.md documents, must not change.

use std::borrow::Cow;
use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::net::SocketAddr;

use bifrust_model::ClientInfo;
use bifrust_mqtt_codec::ReasonCode;
use parking_lot::Mutex;

use crate::line_limit::LineLimit;

/// Maximum number of lines per packet type within [`WINDOW_MS`], for the whole node.
const LINES_MAX: u32 = 50;
const WINDOW_MS: u64 = 10_000;
/// The window of advice, which a working client causes again and again.
const ADVICE_WINDOW_MS: u64 = 60_000;
/// Maximum number of lines in a window for one cause, and for one client with that cause. So a client that loops hides no
/// other refusal, even if it takes a new client id each time.
const CAUSE_LINES_MAX: u32 = 20;
const CLIENT_LINES_MAX: u32 = 2;
const ADVICE_LINES_MAX: u32 = 3;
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

impl<'a> Sender<'a> {
    pub(crate) fn of(client: &'a ClientInfo) -> Self {
        Self {
            tenant: client.tenant.as_str(),
            user: client.user.as_deref().unwrap_or_default(),
            client: client.client.as_str(),
            peer: client.peer,
        }
    }
}

/// Writes the log lines of one node.
pub(crate) struct Refusals {
    connects: Mutex<LineLimit>,
    publishes: Mutex<LineLimit>,
    connections: Mutex<LineLimit>,
    packets: Mutex<LineLimit>,
    filters: Mutex<LineLimit>,
    advice: Mutex<LineLimit>,
}

impl Default for Refusals {
    fn default() -> Self {
        let limit = || Mutex::new(LineLimit::new(LINES_MAX, WINDOW_MS));
        Self {
            connects: limit(),
            publishes: limit(),
            connections: limit(),
            packets: limit(),
            filters: limit(),
            advice: Mutex::new(LineLimit::new(LINES_MAX, ADVICE_WINDOW_MS)),
        }
    }
}

impl Refusals {
    pub(crate) fn connect(&self, now_ms: u64, sender: Sender<'_>, code: ReasonCode, reason: &str) {
        if !admit(&self.connects, "CONNECT", now_ms, sender, reason) {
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
        if !admit(&self.publishes, "PUBLISH", now_ms, sender, code.0) {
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

    /// A connection has ended before its CONNECT was read, for example in the TLS handshake.
    pub(crate) fn connection(&self, now_ms: u64, peer: Option<SocketAddr>, reason: &str) {
        let sender = Sender {
            peer,
            ..Sender::default()
        };
        if admit(&self.connections, "connection", now_ms, sender, reason) {
            tracing::info!(peer = %Peer(peer), reason = &*short(reason), "refused connection");
        }
    }

    /// A connected client has sent a packet that is malformed, not allowed or too large.
    pub(crate) fn packet(&self, now_ms: u64, sender: Sender<'_>, reason: &str) {
        if admit(&self.packets, "packet", now_ms, sender, reason) {
            tracing::info!(
                tenant = sender.tenant,
                user = &*short(sender.user),
                client = &*short(sender.client),
                peer = %Peer(sender.peer),
                reason = &*short(reason),
                "refused packet"
            );
        }
    }

    /// A filter of a SUBSCRIBE was refused. `limit` names the setting or quota that has caused that.
    #[cold]
    pub(crate) fn filter(
        &self,
        now_ms: u64,
        sender: Sender<'_>,
        filter: &str,
        code: ReasonCode,
        reason: &str,
        limit: Option<&str>,
    ) {
        if admit(&self.filters, "SUBSCRIBE", now_ms, sender, code.0) {
            let reason = limit.map_or_else(|| reason.to_owned(), |it| format!("{reason} ({it})"));
            tracing::info!(
                tenant = sender.tenant,
                user = &*short(sender.user),
                client = &*short(sender.client),
                peer = %Peer(sender.peer),
                filter = &*short(filter),
                code = %Code(code),
                reason = reason.as_str(),
                "refused SUBSCRIBE"
            );
        }
    }

    /// A client does something that is allowed, but may not have the effect that its owner expects.
    #[cold]
    pub(crate) fn advise(&self, now_ms: u64, sender: Sender<'_>, topic: &str, advice: &str) {
        let mut limit = self.advice.lock();
        limit.advance(now_ms);
        if limit.admit_of([(key_of(advice), ADVICE_LINES_MAX)]) {
            drop(limit);
            let (client, topic) = (short(sender.client), short(topic));
            tracing::warn!(
                tenant = sender.tenant,
                client = &*client,
                topic = &*topic,
                "{advice}"
            );
        }
    }

    /// Logs the number of suppressed lines when a window is over.
    pub(crate) fn advance(&self, now_ms: u64) {
        advance(&mut self.connects.lock(), "CONNECT", now_ms);
        advance(&mut self.publishes.lock(), "PUBLISH", now_ms);
        advance(&mut self.connections.lock(), "connection", now_ms);
        advance(&mut self.packets.lock(), "packet", now_ms);
        advance(&mut self.filters.lock(), "SUBSCRIBE", now_ms);
    }
}

fn admit(
    limit: &Mutex<LineLimit>,
    packet: &str,
    now_ms: u64,
    sender: Sender<'_>,
    cause: impl Hash,
) -> bool {
    let cause = key_of((cause, sender.tenant, sender.user));
    let client = key_of((cause, sender.client, sender.peer.map(|it| it.ip())));
    let mut limit = limit.lock();
    advance(&mut limit, packet, now_ms);
    limit.admit_of([(cause, CAUSE_LINES_MAX), (client, CLIENT_LINES_MAX)])
}

fn key_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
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
