//! The states of a CONNECT, each with what is known by then.

use std::num::NonZeroU32;
use std::sync::Arc;

use bifrust_model::{ClientId, ClientInfo, Protocol, SessionKey, Settings, Tenant, TenantNumber};
use bifrust_mqtt_codec::Connect;
use bifrust_plugin_api::Granted;

use crate::chain::Grant;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::session::exchange::Exchange;
use crate::session::grant::JudgedBy;
use crate::shard::Shard;

/// A CONNECT that is being processed.
pub(crate) struct Connecting {
    pub(crate) connect: Connect,
    pub(crate) packet_len: usize,
    pub(crate) client_id: ClientId,
    pub(crate) is_id_assigned: bool,
    /// Set after authentication.
    pub(crate) granted: Option<Granted>,
    /// Set after authentication, if the connection has permissions of its own.
    pub(crate) grant: Option<Grant>,
    pub(crate) accepted: Option<Accepted>,
    pub(crate) is_claiming: bool,
    /// When the session was claimed, in the shard's time.
    pub(crate) claimed_ms: u64,
    pub(crate) is_attaching: bool,
    pub(crate) is_kicked: bool,
    /// The version of users and rules before authentication started.
    pub(crate) judged_by: JudgedBy,
    /// Set if the client named an authentication method (enhanced authentication).
    pub(crate) exchange: Option<Box<Exchange>>,
}

impl Connecting {
    pub(crate) fn is_accepted(&self) -> bool {
        self.accepted.is_some()
    }

    pub(crate) fn client_packet_max(&self) -> u32 {
        let asked = self.connect.properties.maximum_packet_size;
        asked
            .filter(|_| !planted(Fault::PacketMaximumIgnored))
            .map_or(u32::MAX, NonZeroU32::get)
    }
}

/// What is known about the client once its tenant is found.
#[derive(Clone)]
pub(crate) struct Accepted {
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) client: Arc<ClientInfo>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) expiry_seconds: u32,
    pub(crate) keep_alive: u16,
    pub(crate) window: u16,
    pub(crate) has_will: bool,
}

impl Accepted {
    /// The Topic Alias Maximum; 0 for v3, which has no topic aliases.
    pub(crate) fn topic_alias_max(&self) -> u16 {
        match self.client.protocol {
            Protocol::V5 => u16::try_from(self.settings.max_topic_alias).unwrap_or(u16::MAX),
            Protocol::V31 | Protocol::V311 => 0,
        }
    }

    /// Maximum number of QoS 1 and 2 publishes that the client may have in flight.
    pub(crate) fn receive_max(&self) -> u16 {
        u16::try_from(self.settings.receiving_maximum).unwrap_or(u16::MAX)
    }

    pub(crate) fn key(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant.number,
            client: self.client.client.clone(),
        }
    }
}

impl Shard {
    /// The tenant of a client that is being connected.
    pub(crate) fn connecting_tenant(&mut self, seat: Seat) -> Option<TenantNumber> {
        Some(self.connecting(seat)?.accepted.as_ref()?.tenant.number)
    }
}
