//! Finds the last connection of a client, and puts its end into words.
//!
//! A persistent session stores that connection. For other clients, the node that had it remembers it in memory.

use std::future::ready;
use std::time::Duration;

use bifrust_inbox::{EndReason, EndedConnection};
use bifrust_kv::Clock;
use bifrust_management::broker::Broker;
use bifrust_management::clients::wall_ms;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::{EventKind, TenantName};
use bifrust_mqtt::Diagnosis;
use bifrust_mqtt_codec::ReasonCode;
use serde::{Deserialize, Serialize};

use super::advice;
use super::history::{History, Whose};
use crate::types::{Happening, LastDisconnect, Trouble};
use crate::v1::entry::time;

/// The node that had a connection may be dead, and only adds a detail to the answer.
const HISTORY_WITHIN: Duration = Duration::from_millis(500);

/// The name of a reason in the API, its words, and the event whose advice fits it.
fn words(reason: EndReason) -> (&'static str, &'static str, Option<EventKind>) {
    use EventKind as Kind;
    match reason {
        EndReason::Disconnect => ("disconnect", "the client sent a normal DISCONNECT", None),
        EndReason::DisconnectWithWill => (
            "disconnect_with_will",
            "the client sent DISCONNECT with an error or with the request to publish its will",
            None,
        ),
        EndReason::ConnectionLost => (
            "connection_lost",
            "the network connection ended without DISCONNECT",
            Some(Kind::ClientChannelError),
        ),
        EndReason::KeepAliveTimeout => (
            "keep_alive_timeout",
            "the client sent no packet for 1.5 times its keep alive",
            Some(Kind::Idle),
        ),
        EndReason::TakenOver => (
            "taken_over",
            "a newer connection with the same client id took over",
            Some(Kind::Kicked),
        ),
        EndReason::Kicked => (
            "kicked",
            "an operator disconnected the client",
            Some(Kind::Kicked),
        ),
        EndReason::Redirected => (
            "redirected",
            "the broker told the client to use another node",
            Some(Kind::ServerRedirected),
        ),
        EndReason::NodeStopped => ("node_stopped", "the client's node was stopped", None),
        EndReason::NodeFailed => (
            "node_failed",
            "the client's node crashed or was cut off from the cluster",
            None,
        ),
        EndReason::ProtocolError => (
            "protocol_error",
            "the client broke a rule of MQTT or exceeded a limit",
            Some(Kind::ProtocolError),
        ),
        EndReason::QueueFull => (
            "queue_full",
            "the client did not read its messages fast enough",
            Some(Kind::Overflowed),
        ),
        EndReason::Closed => ("closed", "the broker closed the connection", None),
        EndReason::Created => ("created", "an operator created the session", None),
        EndReason::Restored => ("restored", "the session was restored from a backup", None),
    }
}

/// An ended connection as the API shows it.
pub(super) fn last_disconnect(clock: &Clock, ended: &EndedConnection) -> LastDisconnect {
    let (reason, text, _) = words(ended.reason);
    LastDisconnect {
        at: time(wall_ms(clock, ended.ended_ms)),
        connected_at: time(wall_ms(clock, ended.connected_ms)),
        reason: reason.to_owned(),
        text: match ended.reason_code {
            Some(code) => format!("{text} (0x{code:02X} {})", ReasonCode(code).name()),
            None => text.to_owned(),
        },
        reason_code: ended.reason_code,
        address: ended.address.map(|address| address.to_string()),
        node: ended.node.to_string(),
    }
}

/// The ended connection that a session has stored, with the time at which its node saw it end.
pub(crate) async fn stored_disconnect(
    broker: &Broker,
    tenant: &TenantName,
    client: &str,
    ended: &EndedConnection,
) -> LastDisconnect {
    let request = History {
        tenant: tenant.to_string(),
        of: Whose::Client(client.to_owned()),
        is_of_tenant: true,
    };
    let history =
        tokio::time::timeout(HISTORY_WITHIN, broker.nodes.ask(ended.node, &request)).await;
    let history = history.ok().and_then(Result::ok).unwrap_or_default();
    with_time_from(last_disconnect(&broker.services.clock, ended), &history)
}

/// Whether an entry of the history is the end of this connection.
pub(super) fn is_same_end(last: &LastDisconnect, entry: &Happening) -> bool {
    let has_same_reason = match end_reason(last) {
        // The history has no normal disconnects.
        EndReason::Disconnect | EndReason::DisconnectWithWill => false,
        // The node could not store its reason. A takeover is the end of the connection before this one.
        EndReason::NodeFailed => entry.reason_code != Some(ReasonCode::SESSION_TAKEN_OVER.0),
        _ => entry.reason_code == last.reason_code,
    };
    has_same_reason
        && entry.step == "disconnected"
        && entry.node == last.node
        && entry.at >= last.connected_at
}

/// If the node could not report the end, as in an outage, the session has a later time than the history.
pub(super) fn with_time_from(mut last: LastDisconnect, history: &[Trouble]) -> LastDisconnect {
    let mut entries = history.iter().map(|it| &it.last);
    if let Some(end) = entries.find(|it| is_same_end(&last, it) && it.at < last.at) {
        last.at.clone_from(&end.at);
    }
    last
}

/// A reason that only a newer node knows counts as `closed`.
pub(super) fn end_reason(last: &LastDisconnect) -> EndReason {
    let known = (EndReason::ALL.into_iter()).find(|it| words(*it).0 == last.reason);
    known.unwrap_or(EndReason::Closed)
}

/// `which` is the subject, such as "The last connection".
pub(super) fn sentence(last: &LastDisconnect, which: &str) -> String {
    let LastDisconnect {
        at,
        connected_at,
        text,
        node,
        ..
    } = last;
    let from = last.address.as_ref().map(|it| format!(" from {it}"));
    let from = from.unwrap_or_default();
    let began = format!("{which}{from} to node {node} began at {connected_at}");
    match end_reason(last) {
        EndReason::Created | EndReason::Restored => {
            format!("No connection has ended since {at}, when {text}.")
        }
        EndReason::NodeFailed => format!("{began} and was given up at {at}: {text}."),
        _ => format!("{began} and ended at {at}: {text}."),
    }
}

pub(super) fn advice_after(last: &LastDisconnect) -> &'static str {
    let reason = end_reason(last);
    match (reason, words(reason).2) {
        (EndReason::Disconnect | EndReason::DisconnectWithWill, _) => {
            "The client ended the connection itself, so its own log has the cause."
        }
        (EndReason::NodeStopped | EndReason::NodeFailed, _) => {
            "The client has to connect again. Check that it retries, and that it can reach the other nodes."
        }
        (EndReason::Created | EndReason::Restored, _) => {
            "The client has not connected since. To watch its next attempt, run `bifrust trace --client ID`."
        }
        // Without a fitting event, only the reason code can lead to advice.
        (_, kind) => advice::of_event(kind.unwrap_or(EventKind::ByServer), last.reason_code, None)
            .unwrap_or_default(),
    }
}

/// Asks a node what it remembers of a client without a persistent session, and how far back its history reaches.
#[derive(Serialize, Deserialize)]
struct Recall {
    tenant: String,
    client: String,
}

impl NodeRequest for Recall {
    const NAME: &'static str = "history.last_connection";
    type Answer = Recalled;
}

/// What one node remembers, or all of them together.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Recalled {
    pub(super) last: Option<LastDisconnect>,
    /// When the node started; of several nodes, the one that started last.
    started_at: Option<String>,
    /// Up to when connections of the tenant were forgotten to make room.
    forgotten_until: Option<String>,
    /// Up to when refusals and drops of the tenant were forgotten to make room.
    trouble_forgotten_until: Option<String>,
}

impl Recalled {
    pub(super) async fn by_all(broker: &Broker, tenant: &TenantName, client: &str) -> Self {
        let mut all = Self::default();
        let (tenant, client) = (tenant.to_string(), client.to_owned());
        // The request for the history of trouble names the nodes that do not answer.
        for (_, one) in broker
            .nodes
            .ask_all(&Recall { tenant, client })
            .await
            .answered
        {
            let both = all.last.into_iter().chain(one.last);
            all = Self {
                last: both.max_by(|one, other| one.connected_at.cmp(&other.connected_at)),
                started_at: all.started_at.max(one.started_at),
                forgotten_until: all.forgotten_until.max(one.forgotten_until),
                trouble_forgotten_until: all
                    .trouble_forgotten_until
                    .max(one.trouble_forgotten_until),
            };
        }
        all
    }

    /// The time up to which connections may be forgotten, and why.
    pub(super) fn horizon(&self) -> Option<(&str, &'static str)> {
        self.since_start_or(self.forgotten_until.as_deref())
    }

    /// Like [`Self::horizon`], for refusals and dropped messages.
    pub(super) fn trouble_horizon(&self) -> Option<(&str, &'static str)> {
        self.since_start_or(self.trouble_forgotten_until.as_deref())
    }

    fn since_start_or<'a>(
        &'a self,
        forgotten_until: Option<&'a str>,
    ) -> Option<(&'a str, &'static str)> {
        let started = (self.started_at.as_deref()).map(|at| (at, "a node was started then"));
        started.max(forgotten_until.map(|at| (at, "older entries had to make room")))
    }
}

pub(super) fn serve(nodes: &Nodes, diagnosis: &Diagnosis, clock: &Clock) {
    let (diagnosis, clock) = (diagnosis.clone(), clock.clone());
    nodes.serve(move |Recall { tenant, client }| {
        let found =
            TenantName::new(&tenant).map(|it| (diagnosis.last_connection(&it, &client), it));
        let at = |node_ms| time(wall_ms(&clock, node_ms));
        let recalled = found.map(|(found, tenant)| Recalled {
            last: found.last_end.map(|ended| last_disconnect(&clock, &ended)),
            started_at: Some(at(found.started_ms)),
            forgotten_until: found.forgotten_ms.map(at),
            trouble_forgotten_until: diagnosis.trouble_forgotten_ms(&tenant).map(time),
        });
        ready(recalled.unwrap_or_default())
    });
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_end_that_was_stored_late_has_the_time_from_the_history() {
        for (reason, node, at, expected) in [
            ("closed", "a", "5", "5"),
            ("node_failed", "a", "5", "5"),
            ("disconnect", "a", "5", "9"),
            ("closed", "b", "5", "9"),
            ("closed", "a", "1", "9"),
        ] {
            let stored =
                json!({"connected_at": "2", "at": "9", "reason": reason, "text": "", "node": "a"});
            let entry =
                json!({"at": at, "first_at": at, "count": 1, "node": node, "step": "disconnected"});
            let stored: LastDisconnect = from_value(stored).unwrap();
            assert_eq!(
                with_time_from(stored, &[from_value(entry).unwrap()]).at,
                expected,
                "{reason} {node} {at}"
            );
        }
    }
}
