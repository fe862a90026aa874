//! Refuses and disconnects banned clients, and disconnects those whose certificate their listener has revoked.

use bifrust_inbox::Cause;
use bifrust_model::{ClientInfo, EventKind};
use bifrust_mqtt_codec::ReasonCode;

use super::refuse::Refused;
use crate::client::{Client, Connected};
use crate::connection::Phase;
use crate::connection::ending::Ending;
use crate::edge::Edge;
use crate::will;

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
    /// Disconnects a client that is banned or revoked. DISCONNECT has no reason code for that (MQTT-3.14.2-1).
    pub(crate) fn check_bans(&mut self) -> Result<(), Ending> {
        self.check_certificate()?;
        judge(&self.cx.edge, &self.state.client)
            .map_err(|refused| Ending::of(refused.event, ReasonCode::NOT_AUTHORIZED, WHY))
    }

    fn check_certificate(&mut self) -> Result<(), Ending> {
        let edge = &self.cx.edge;
        let tls = edge.tls(self.connection.listener);
        let both = tls.zip(self.connection.transport.as_mut());
        if !both.is_some_and(|(tls, transport)| transport.is_newly_revoked(tls)) {
            return Ok(());
        }
        // The node that would send the will may not have the new list yet.
        if self.state.has_will {
            will::refuse(&edge.services, &self.state.client, None, will::REVOKED);
        }
        let why = "the client's certificate is revoked";
        Err(Ending {
            cause: Cause::Normal,
            ..Ending::of(
                EventKind::NotAuthorizedClient,
                ReasonCode::NOT_AUTHORIZED,
                why,
            )
        })
    }
}
