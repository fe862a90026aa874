//! Which connection of a client keeps the session.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_model::ClientId;
use bifrust_session_dict::ConnectionRef;
use bifrust_sim_kv::Broken;

use super::Record;
use crate::neighbours::GRACE;

/// Of two claims within this time, either may count as the newer one: clocks differ, and a node does not notice a
/// short standstill.
const AT_ONCE: Duration = Duration::from_secs(3);

/// By client id: the connections that have asked for the session or got an answer, and when.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<String, Vec<(Duration, ConnectionRef)>>);

impl Record {
    /// A connection asks for a session, or gets the answer.
    pub(crate) fn claim(&mut self, client: &ClientId, connection: ConnectionRef, now: Duration) {
        let claims = self.claims.0.entry(client.to_string()).or_default();
        claims.push((now, connection));
    }

    /// The newest connection of a client, opened at `since`, has lost its session. Only another connection that has
    /// claimed the session about then or later may cause that, or nodes that have given up the connection's node.
    pub(crate) fn check_takeover(
        &self,
        client: u8,
        since: Duration,
        now: Duration,
    ) -> Result<(), Broken> {
        let claims = self.claims.0.get(&client.to_string()).into_iter().flatten();
        let mut recent = claims.filter(|(at, _)| *at + AT_ONCE >= since);
        let first = recent.next().map(|(_, connection)| connection);
        if recent.any(|(_, connection)| Some(connection) != first) || now >= since + GRACE {
            return Ok(());
        }
        let what =
            format!("client {client} has lost its session to a connection from before {since:.3?}");
        Err(("the newest connection keeps the session", what))
    }
}
