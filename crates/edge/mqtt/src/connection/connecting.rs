//! The steps of a CONNECT, each with what is known by then.

use std::num::NonZeroU32;
use std::sync::Arc;

use bifrust_model::{ClientId, ClientInfo, Hlc, Protocol, SessionKey, Settings, Tenant};
use bifrust_mqtt_codec::Connect;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bifrust_plugin_api::{Granted, Later};
use tokio::sync::oneshot;

use crate::chain::Grant;
use crate::session::charge::Loan;
use crate::session::exchange::Exchange;
use crate::session::grant::JudgedBy;
use crate::user_connections::CountedConnection;

/// The shortest time for which clients wait for CONNACK.
const GIVEN_UP_AFTER_MS: u64 = 1_000;

/// A CONNECT that is being processed.
pub(crate) struct Connecting {
    pub(crate) connect: Connect,
    pub(crate) packet_len: usize,
    /// The stamp that the CONNECT got when it was read. It orders the connections of a client (guarantee C4).
    pub(crate) stamp: Hlc,
    /// The same moment by [`Clock::boot_ms`](bifrust_kv::Clock::boot_ms).
    pub(crate) read_ms: u64,
    pub(crate) client_id: ClientId,
    pub(crate) is_id_assigned: bool,
    /// The version of users and rules before authentication started.
    pub(crate) judged_by: JudgedBy,
    /// Set if the client named an authentication method (enhanced authentication).
    pub(crate) exchange: Option<Box<Exchange>>,
    /// A newer connection claims the session.
    pub(crate) is_kicked: bool,
    /// Whether the claim has shown that the connection neither finds nor stores any rows.
    pub(crate) is_without_rows: bool,
    /// Dropping this cancels the check of the credentials.
    pub(crate) awaited: Option<oneshot::Sender<()>>,
    pub(crate) broker_time: BrokerTime,
    pub(crate) step: ConnectStep,
}

/// The time that the broker takes for a CONNECT, which does not count against the client's time limit. All times are
/// milliseconds of the shard's clock.
pub(crate) struct BrokerTime {
    /// When the broker got the client's latest packet; `None` while it waits for the next one.
    since_ms: Option<u64>,
    /// The broker's time for earlier packets.
    earlier_ms: u64,
    /// The time by which the client's limit has been extended.
    granted_ms: u64,
}

impl BrokerTime {
    pub(crate) fn since(now_ms: u64) -> Self {
        Self {
            since_ms: Some(now_ms),
            earlier_ms: 0,
            granted_ms: 0,
        }
    }

    /// The client has sent a packet that the broker has to answer.
    pub(crate) fn start(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
    }

    /// The broker has answered, and waits for the client.
    pub(crate) fn stop(&mut self, now_ms: u64) {
        self.earlier_ms = self.total_ms(now_ms);
        self.since_ms = None;
    }

    /// When the broker got the packet that it has yet to answer.
    pub(crate) fn running_since(&self) -> Option<u64> {
        self.since_ms
    }

    /// The time that the broker has taken since the last call.
    pub(crate) fn grant(&mut self, now_ms: u64) -> u64 {
        let total_ms = self.total_ms(now_ms);
        total_ms.saturating_sub(std::mem::replace(&mut self.granted_ms, total_ms))
    }

    fn total_ms(&self, now_ms: u64) -> u64 {
        self.earlier_ms + self.since_ms.map_or(0, |it| now_ms.saturating_sub(it))
    }
}

impl Connecting {
    /// Wraps `check`, so that it is dropped together with this CONNECT. The answer then comes from `cancelled`.
    pub(crate) fn cancel_on_drop<T: Send + 'static>(
        &mut self,
        check: Later<T>,
        cancelled: fn() -> T,
    ) -> Later<T> {
        let (awaited, abandoned) = oneshot::channel();
        self.awaited = Some(awaited);
        Box::pin(async move {
            tokio::select! {
                biased;
                answer = check => answer,
                _ = abandoned => cancelled(),
            }
        })
    }

    /// Whether a client that closes its socket at this time has given up. One that closes it at once may have sent its
    /// packets without waiting for CONNACK.
    pub(crate) fn is_given_up(&self, boot_ms: u64) -> bool {
        matches!(self.step, ConnectStep::Authenticating(_))
            && self.awaited.is_some()
            && boot_ms >= self.read_ms + GIVEN_UP_AFTER_MS
    }

    pub(crate) fn accepted(&self) -> Option<&Accepted> {
        match &self.step {
            ConnectStep::Authenticating(_) | ConnectStep::Authenticated(_) => None,
            ConnectStep::Accepted(accepted)
            | ConnectStep::Claiming { accepted, .. }
            | ConnectStep::Attaching(accepted)
            | ConnectStep::Unopened(accepted) => Some(accepted),
        }
    }

    /// How long the client has waited for the broker. 0 with enhanced authentication, whose time includes the client's own
    /// steps.
    pub(crate) fn waited_ms(&self, boot_ms: u64) -> u64 {
        if self.exchange.is_some() {
            return 0;
        }
        boot_ms.saturating_sub(self.read_ms)
    }

    /// The tenant and the user, once the client is authenticated.
    pub(crate) fn granted(&self) -> Option<Granted> {
        if let ConnectStep::Authenticated(identity) = &self.step {
            return Some(identity.granted.clone());
        }
        let client = &self.accepted()?.client;
        Some(Granted {
            tenant: client.tenant.clone(),
            user: client.user.clone(),
        })
    }

    /// Takes the step out. The caller replaces it, or the whole phase.
    pub(crate) fn take_step(&mut self) -> ConnectStep {
        std::mem::replace(&mut self.step, ConnectStep::Authenticating(None))
    }

    /// Changes from one step of an accepted client to another.
    pub(crate) fn go_to(&mut self, next: impl FnOnce(Accepted) -> ConnectStep) {
        self.step = match self.take_step() {
            ConnectStep::Accepted(accepted)
            | ConnectStep::Claiming { accepted, .. }
            | ConnectStep::Attaching(accepted)
            | ConnectStep::Unopened(accepted) => next(accepted),
            earlier => earlier,
        };
    }

    pub(crate) fn client_packet_max(&self) -> u32 {
        let asked = self.connect.properties.maximum_packet_size;
        asked
            .filter(|_| !planted(Fault::PacketMaximumIgnored))
            .map_or(u32::MAX, NonZeroU32::get)
    }
}

/// What is known about the client once its tenant is found.
pub(crate) struct Accepted {
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) client: Arc<ClientInfo>,
    /// Set if the connection has permissions of its own.
    pub(crate) grant: Option<Grant>,
    pub(crate) settings: Arc<Settings>,
    /// Set if the connections of its user are limited.
    pub(crate) counted: Option<CountedConnection>,
    pub(crate) expiry_seconds: u32,
    pub(crate) keep_alive: u16,
    /// The most messages in flight to the client.
    pub(crate) window: u16,
    pub(crate) has_receive_maximum: bool,
    pub(crate) has_will: bool,
    /// The Will Delay Interval in seconds.
    pub(crate) will_delay: u32,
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

/// How far a CONNECT has come, in the order of its steps.
pub(crate) enum ConnectStep {
    /// Waits for a provider, or for the client's next AUTH. The loan is for a large CONNECT.
    Authenticating(Option<Loan>),
    /// Waits for the tenant.
    Authenticated(Identity),
    /// The tenant's settings allow the client. It has no claim to its session: it waits for the permission of its will,
    /// or its claim was refused.
    Accepted(Accepted),
    /// Has claimed the session at this time of the shard. Waits for the dictionary, then for what quotas need to know.
    Claiming { accepted: Accepted, since_ms: u64 },
    /// Has the session, and waits for the inbox service to open it.
    Attaching(Accepted),
    /// Has the session, but the inbox service has not opened it.
    Unopened(Accepted),
}

/// Who an authenticated client is.
pub(crate) struct Identity {
    pub(crate) granted: Granted,
    /// Set if the connection has permissions of its own.
    pub(crate) grant: Option<Grant>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_the_broker_is_granted_once_and_that_of_the_client_never() {
        let mut time = BrokerTime::since(1_000);
        assert_eq!(time.grant(1_400), 400);
        time.stop(1_500);
        time.start(5_000);
        time.stop(5_020);
        assert_eq!(time.grant(9_000), 120);
        assert_eq!((time.grant(9_120), time.running_since()), (0, None));
    }
}
