//! Refuses and disconnects banned clients.

use bifrust_model::{ClientInfo, EventKind};
use bifrust_mqtt_codec::ReasonCode;

use super::refuse::Refused;
use crate::client::{Client, Connected};
use crate::connection::Phase;
use crate::connection::ending::Ending;
use crate::edge::Edge;

const WHY: &str = "the client is banned";

pub(super) fn refusal() -> Refused {
    Refused::new(ReasonCode::BANNED, EventKind::NotAuthorizedClient, WHY)
}

pub(super) fn judge(edge: &Edge, client: &ClientInfo) -> Result<(), Refused> {
    match &edge.services.bans {
        Some(bans) if bans.covers(client, edge.time.wall()) => Err(refusal()),
        _ => Ok(()),
    }
}

impl Client<'_, Phase> {
    /// Asked before the authentication, so that a banned network costs no password hash.
    pub(super) fn is_address_banned(&self) -> bool {
        let edge = &self.cx.edge;
        (edge.services.bans.as_ref().zip(self.connection.peer()))
            .is_some_and(|(bans, peer)| bans.covers_address(peer.ip(), edge.time.wall()))
    }
}

impl Client<'_, Connected> {
    /// Disconnects a client that is banned. DISCONNECT has no reason code for that (MQTT-3.14.2-1).
    pub(crate) fn check_bans(&mut self) -> Result<(), Ending> {
        judge(&self.cx.edge, &self.state.client)
            .map_err(|refused| Ending::of(refused.event, ReasonCode::NOT_AUTHORIZED, WHY))
    }
}
