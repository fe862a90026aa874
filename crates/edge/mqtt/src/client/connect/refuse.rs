//! Refuses a CONNECT: the CONNACK for the client, the event and the log line for the operator.

use std::net::SocketAddr;
use std::sync::Arc;

use bifrust_model::{ClientId, ClientInfo, Event, EventKind, Protocol, TenantName, tenant_of};
use bifrust_mqtt_codec::{
    Connack, ConnackProperties, Connect, DecodeError, Packet, ReasonCode, Version,
};
use bifrust_plugin_api::Granted;
use bytestring::ByteString;

use crate::client::{Client, PhaseType};
use crate::connection::Phase;
use crate::connection::connecting::Connecting;
use crate::connection::ending::Ending;
use crate::convert::model_protocol;
use crate::diagnosis::{Entry, Step};
use crate::exports::Activity;
use crate::habits::without_sdk_parts;
use crate::refusals::Sender;
use crate::services::Services;

/// Why a CONNECT is refused.
pub(super) struct Refused {
    pub(super) reason: ReasonCode,
    pub(super) event: EventKind,
    pub(super) detail: String,
    /// The reason string for the client, if `detail` is only for the operator.
    pub(super) told: Option<String>,
    /// What the tenant reads in place of `told`.
    pub(super) for_tenant: Option<Box<str>>,
    pub(super) reference: Option<String>,
    /// Who the client is, if the method that denies it knows.
    pub(super) identity: Option<Granted>,
    /// Whether a later attempt can succeed although neither the client nor an operator changes anything.
    pub(super) is_passing: bool,
}

impl Refused {
    pub(super) fn new(reason: ReasonCode, event: EventKind, detail: impl Into<String>) -> Self {
        let passing = [
            ReasonCode::SERVER_BUSY,
            ReasonCode::SERVER_UNAVAILABLE,
            ReasonCode::CONNECTION_RATE_EXCEEDED,
        ];
        Self {
            is_passing: passing.contains(&reason) || event == EventKind::AuthError,
            reason,
            event,
            detail: detail.into(),
            told: None,
            for_tenant: None,
            reference: None,
            identity: None,
        }
    }

    /// Whether the node has refused the client because it cannot keep up.
    fn is_for_load(&self) -> bool {
        let reasons = [ReasonCode::SERVER_BUSY, ReasonCode::SERVER_UNAVAILABLE];
        reasons.contains(&self.reason)
            && !matches!(self.event, EventKind::Kicked | EventKind::ServerRedirected)
    }
}

/// The identity of a refused client. Before authentication it is what the client claims.
#[derive(Default)]
struct Applicant {
    is_granted: bool,
    has_sdk_name: bool,
    tenant: Option<TenantName>,
    user: Option<Arc<str>>,
    client_id: ByteString,
    peer: Option<SocketAddr>,
    protocol: Option<Protocol>,
}

impl Applicant {
    /// `None` without a valid tenant name or client identifier.
    fn info(&self) -> Option<ClientInfo> {
        Some(ClientInfo::new(
            self.tenant.clone()?,
            self.user.clone().filter(|user| !user.is_empty()),
            ClientId::new(&self.client_id).ok()?,
            self.peer,
            self.protocol?,
        ))
    }
}

impl Client<'_, Connecting> {
    /// Sends CONNACK with a reason, and returns how the connection ends.
    pub(super) fn refuse(&mut self, refused: &Refused) -> Ending {
        self.send_refusal(refused, self.state.client_packet_max());
        let granted = refused.identity.clone().or_else(|| self.state.granted());
        let mut applicant = self.applicant(Some(&self.state.connect), granted);
        applicant.client_id = self.state.client_id.as_str().into();
        self.record_refusal(&applicant, refused)
    }

    /// Refuses a client whose CONNECT waits for an answer, because this node serves no clients any more.
    pub(crate) fn refuse_waiting(&mut self, why: &'static str) -> Ending {
        let refused = Refused::new(ReasonCode::SERVER_UNAVAILABLE, EventKind::ServerBusy, why);
        self.refuse(&refused)
    }
}

impl Client<'_, Phase> {
    /// Refuses a CONNECT that cannot be decoded. The client gets a CONNACK only if there is one
    /// that its protocol version defines for this case.
    pub(super) fn refuse_bytes(
        &mut self,
        version: Option<Version>,
        error: &DecodeError,
        body: &[u8],
    ) -> Ending {
        let version = match (version, error) {
            // MQTT-3.1.2-2: answer in a version that the client may know. Bridges set the highest
            // bit of the protocol level.
            (None, DecodeError::UnsupportedVersion { level }) if level & 0x7F > 5 => Version::V5,
            (None, DecodeError::UnsupportedVersion { .. }) => Version::V311,
            (Some(version), _) => version,
            (None, _) => return self.refuse_malformed(error, body),
        };
        let is_version = matches!(error, DecodeError::UnsupportedVersion { .. });
        if version != Version::V5 && !is_version {
            // 3.1.1, 3.1.4: closed without CONNACK.
            return self.refuse_malformed(error, body);
        }
        self.connection.version = version;
        let event = if is_version {
            EventKind::UnacceptedProtocolVer
        } else {
            EventKind::ProtocolError
        };
        let refused = Refused::new(error.reason(), event, error.describe(body));
        self.refuse_packet(None, &refused)
    }

    fn refuse_malformed(&mut self, error: &DecodeError, body: &[u8]) -> Ending {
        let event = EventKind::ProtocolError;
        let refused = Refused::new(error.reason(), event, error.describe(body));
        self.refuse_silently(None, &refused)
    }

    /// Refuses a CONNECT before its authentication. `connect` is `None` if the packet cannot be decoded.
    pub(super) fn refuse_packet(&mut self, connect: Option<&Connect>, refused: &Refused) -> Ending {
        self.send_refusal(refused, u32::MAX);
        self.refuse_silently(connect, refused)
    }

    /// Like [`Self::refuse_packet`], without a CONNACK.
    pub(super) fn refuse_silently(
        &mut self,
        connect: Option<&Connect>,
        refused: &Refused,
    ) -> Ending {
        self.record_refusal(&self.applicant(connect, None), refused)
    }
}

impl<P: PhaseType> Client<'_, P> {
    fn send_refusal(&mut self, refused: &Refused, packet_max: u32) {
        // MQTT.js gives up after any CONNACK that refuses it, but connects again after a closed connection.
        if refused.is_passing {
            return;
        }
        let mut connack = Connack::refusal(refused.reason);
        if self.connection.is_v5() {
            // Internal errors of an authentication provider are for the operator, not for the
            // client.
            let is_public = refused.event != EventKind::AuthError;
            let told = refused.told.as_ref().unwrap_or(&refused.detail);
            connack.properties = Some(Box::new(ConnackProperties {
                reason_string: is_public.then(|| told.as_str().into()),
                server_reference: refused.reference.clone().map(Into::into),
                ..ConnackProperties::default()
            }));
        }
        self.send_packet_within(&Packet::Connack(connack), packet_max);
    }

    /// Emits the event of a refusal, and writes its log line.
    fn record_refusal(&mut self, applicant: &Applicant, refused: &Refused) -> Ending {
        (self.cx.metrics.logins).count_refusal(refused.event, refused.reason);
        let (edge, now_ms) = (&self.cx.edge, self.cx.now_ms);
        let event = || {
            let event = Event::new(refused.event, edge.services.clock.event_stamp());
            let mut event = event.reason(refused.reason.0).detail(&refused.detail);
            event.tenant = applicant.tenant.clone();
            event.peer = applicant.peer; // Sinks tell a refusal from an event of an accepted client by this.
            event.client = applicant.info().map(Arc::new);
            event
        };
        edge.services.events.emit(refused.event, event);
        // A method that denies a client may name it too; then `detail` is only for the operator.
        let is_authenticated = applicant.is_granted && refused.told.is_none();
        edge.services
            .report(Activity::Refused { is_authenticated }, None, event);
        if let Some(spans) = &mut self.cx.observers.spans {
            spans.end_connect(self.id, refused.reason, || applicant.info().map(Arc::new));
        }
        if let Some(tenant) = &applicant.tenant {
            count_failed_login(&edge.services, tenant, refused.event);
            let entry = Entry {
                event: Some(refused.event),
                client: Some(applicant.client_id.to_string()),
                user: applicant.user.as_deref().map(Into::into),
                peer: applicant.peer,
                reason: Some(refused.reason.0),
                detail: refused.detail.clone(),
                told: (refused.for_tenant.as_deref().map(str::to_owned))
                    .or_else(|| refused.told.clone()),
                ..Entry::new(Step::Refused)
            };
            edge.services.diagnosis.record(tenant, entry);
        }
        if refused.is_for_load() {
            edge.mailboxes.admissions().refuse_as_busy();
        }
        let sender = Sender {
            tenant: applicant.tenant.as_ref().map_or("", TenantName::as_str),
            user: applicant.user.as_deref().unwrap_or_default(),
            client: &applicant.client_id,
            peer: applicant.peer,
        };
        edge.refusals
            .connect(now_ms, sender, refused.reason, &refused.detail);
        if matches!(
            refused.event,
            EventKind::UnauthenticatedClient | EventKind::NotAuthorizedClient
        ) && applicant.has_sdk_name
        {
            let advice = "the user name has the form of an SDK of AWS or Azure; set sdk_user_names = true for the listener";
            edge.refusals.advise(now_ms, sender, "", advice);
        }
        Ending::refused(refused.event, refused.detail.clone())
    }

    fn applicant(&self, connect: Option<&Connect>, granted: Option<Granted>) -> Applicant {
        let edge = &self.cx.edge;
        let mut applicant = Applicant::default();
        let tls = self
            .connection
            .transport
            .as_ref()
            .and_then(|it| it.tls_facts());
        applicant.peer = self.connection.peer();
        if let Some(granted) = granted {
            applicant.is_granted = true;
            applicant.tenant = Some(granted.tenant);
            applicant.user = granted.user;
        } else if let Some(connect) = connect
            && let Some(listener) = edge.listeners.get(usize::from(self.connection.listener))
        {
            let name = listener.user_of(tls.as_ref(), connect.user_name.as_deref());
            let tenant = listener.tenant_of(tls.as_ref()).ok().flatten();
            let implied = (edge.config.implied_tenant.clone()).filter(|_| !name.contains('/'));
            let tenant = tenant.or(implied);
            let named = tenant_of(name, tenant.as_ref());
            applicant.user = Some(named.as_ref().map_or(name, |named| named.user).into());
            applicant.tenant = named.map(|named| named.tenant);
        }
        if let Some(connect) = connect {
            applicant.has_sdk_name = connect
                .user_name
                .as_deref()
                .and_then(without_sdk_parts)
                .is_some();
            applicant.protocol = Some(model_protocol(connect.version));
            applicant.client_id = connect.client_id.clone();
        }
        applicant
    }
}

/// Counts a refusal for wrong credentials or missing permissions. Anybody can claim any tenant, so only one that exists
/// gets a counter.
fn count_failed_login(services: &Services, tenant: &TenantName, cause: EventKind) {
    let is_denied = matches!(
        cause,
        EventKind::UnauthenticatedClient | EventKind::NotAuthorizedClient
    );
    if is_denied && let Some(tenant) = services.registry.known(tenant) {
        (services.usage.account(tenant.number)).count(|it| it.failed_logins += 1);
    }
}
