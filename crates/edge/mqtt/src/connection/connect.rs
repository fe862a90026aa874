//! CONNECT: decode, check, authenticate, find the tenant, claim the session, open it, send CONNACK.
//!
//! Each step may be answered later by mail. Packets behind the CONNECT wait meanwhile.

mod chained;
mod judge;
mod opened;
mod quotas;
mod refuse;

use std::num::NonZeroU32;
use std::sync::Arc;

use bifrust_inbox::{Cause, Detach, InboxError, Open, Opened, SessionRef, Will};
use bifrust_model::{
    ClientId, ClientInfo, EventKind, Message, Protocol, SessionKey, Settings, Tenant, TenantNumber,
    Topic,
};
use bifrust_mqtt_codec::{Connect, Frame, ReasonCode, Version, decode_connect};
use bifrust_plugin_api::{
    Answer, AuthAnswer, AuthMethod, AuthRequest, Credentials, Granted, Refusal,
};
use bifrust_registry::RegistryError;
use bifrust_session_dict::Claim;
use bifrust_usage::Reservation;
use bytestring::ByteString;

use opened::takes_connack;
use refuse::Refused;

use super::review::JudgedBy;
use super::standing::objection;
use super::{Ending, Exchange, Pause, Phase, model_protocol, model_qos, settings_of};
use crate::chain::Grant;
use crate::fault::{Fault, planted};
use crate::mailbox::{Completion, Seat};
use crate::shard::Shard;
use crate::shard::timer::Timer;

/// A CONNECT that is being processed.
pub(crate) struct Connecting {
    connect: Connect,
    packet_len: usize,
    client_id: ClientId,
    is_id_assigned: bool,
    /// Set after authentication.
    granted: Option<Granted>,
    /// Set after authentication, if the connection has permissions of its own.
    grant: Option<Grant>,
    accepted: Option<Accepted>,
    is_claiming: bool,
    /// When the session was claimed, in the shard's time.
    claimed_ms: u64,
    is_attaching: bool,
    is_kicked: bool,
    /// The version of users and rules before authentication started.
    judged_by: JudgedBy,
    /// Set if the client named an authentication method (enhanced authentication).
    pub(super) exchange: Option<Box<Exchange>>,
}

impl Connecting {
    pub(super) fn is_accepted(&self) -> bool {
        self.accepted.is_some()
    }

    pub(super) fn client_packet_max(&self) -> u32 {
        let asked = self.connect.properties.maximum_packet_size;
        asked
            .filter(|_| !planted(Fault::PacketMaximumIgnored))
            .map_or(u32::MAX, NonZeroU32::get)
    }
}

/// What is known about the client once its tenant is found.
#[derive(Clone)]
struct Accepted {
    tenant: Arc<Tenant>,
    client: Arc<ClientInfo>,
    settings: Arc<Settings>,
    expiry_seconds: u32,
    keep_alive: u16,
    window: u16,
    has_will: bool,
}

impl Accepted {
    /// The Topic Alias Maximum; 0 for v3, which has no topic aliases.
    fn topic_alias_max(&self) -> u16 {
        match self.client.protocol {
            Protocol::V5 => u16::try_from(self.settings.max_topic_alias).unwrap_or(u16::MAX),
            Protocol::V31 | Protocol::V311 => 0,
        }
    }

    /// Maximum number of QoS 1 and 2 publishes that the client may have in flight.
    fn receive_max(&self) -> u16 {
        u16::try_from(self.settings.receiving_maximum).unwrap_or(u16::MAX)
    }

    fn key(&self) -> SessionKey {
        SessionKey {
            tenant: self.tenant.number,
            client: self.client.client.clone(),
        }
    }
}

impl Shard {
    pub(super) fn handle_connect(
        &mut self,
        seat: Seat,
        frame: Frame,
        body: &[u8],
    ) -> Result<(), Ending> {
        let connect = match decode_connect(frame.first, body) {
            Ok(connect) => connect,
            Err(error) => return self.refuse_bytes(seat, error.version, &error.source),
        };
        let Some(connection) = self.connection(seat) else {
            return Ok(());
        };
        connection.version = connect.version;
        if let Some(spans) = &mut self.spans {
            spans.begin_connect(seat, &connect);
        }
        if let Err(refused) = judge::packet(&connect) {
            if refused.reason == ReasonCode::TOPIC_NAME_INVALID && connect.version != Version::V5 {
                // 3.1.1, MQTT-3.1.4-1: a malformed CONNECT, for which v3 has no return code.
                return Err(self.refuse_silently(seat, Some(&connect), &refused));
            }
            return self.refuse(seat, Some(&connect), &refused);
        }
        let is_id_assigned = connect.client_id.is_empty();
        let client_id = if is_id_assigned {
            assigned_id(&mut self.rng)
        } else {
            ClientId::new(&connect.client_id)
        };
        let Ok(client_id) = client_id else {
            let refused = Refused::new(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                EventKind::IdentifierRejected,
                "the client identifier is not valid",
            );
            return self.refuse(seat, Some(&connect), &refused);
        };
        if !self.edge.services.lease.is_held() {
            let refused = Refused::new(
                ReasonCode::SERVER_UNAVAILABLE,
                EventKind::ServerBusy,
                "this node refuses clients, because it was cut off from its cluster or stood still",
            );
            return self.refuse(seat, Some(&connect), &refused);
        }
        self.authenticate(seat, connect, client_id, is_id_assigned, frame.total_len())
    }

    fn authenticate(
        &mut self,
        seat: Seat,
        mut connect: Connect,
        client_id: ClientId,
        is_id_assigned: bool,
        packet_len: usize,
    ) -> Result<(), Ending> {
        let edge = self.edge.clone();
        let now_ms = self.now_ms;
        let Some(connection) = self.connection(seat) else {
            return Ok(());
        };
        let Some(transport) = &connection.transport else {
            return Ok(());
        };
        let peer = transport.peer;
        let tls = transport.tls_facts();
        let listener = edge.listeners.get(usize::from(connection.listener));
        let tenant = listener.map_or(Ok(None), |listener| listener.tenant_of(tls.as_ref()));
        let Ok(listener_tenant) = tenant else {
            let refused = Refused::new(
                ReasonCode::NOT_AUTHORIZED,
                EventKind::NotAuthorizedClient,
                "the client's certificate names no tenant",
            );
            return self.refuse(seat, Some(&connect), &refused);
        };
        let methods = listener.map_or_else(Vec::new, |listener| listener.auth.clone());
        let is_named = |name: &&ByteString| {
            // Many clients send an empty user name if none is configured.
            !name.is_empty() || !methods.contains(&AuthMethod::Anonymous)
        };
        let user_name = connect.user_name.as_ref().filter(is_named);
        let request = AuthRequest {
            credentials: Credentials {
                user_name: user_name.map(ToString::to_string),
                // Taken out, so that the password is not kept longer than needed.
                password: connect.password.take(),
            },
            client_id: connect.client_id.to_string(),
            peer,
            protocol: model_protocol(connect.version),
            listener_tenant,
            tls,
            methods,
        };
        let method = connect.properties.authentication_method.take();
        let data = connect.properties.authentication_data.take();
        let is_enhanced = method.is_some();
        let exchange = method.map(|method| Box::new(Exchange::new(method, request.clone())));
        connection.phase = Phase::Connecting(Box::new(Connecting {
            connect,
            exchange,
            packet_len,
            client_id,
            is_id_assigned,
            granted: None,
            grant: None,
            accepted: None,
            is_claiming: false,
            claimed_ms: now_ms,
            is_attaching: false,
            is_kicked: false,
            judged_by: JudgedBy::new(edge.services.auth.version()),
        }));
        connection.pause(Pause::Connect, now_ms);
        if is_enhanced {
            self.begin_exchange(seat, data);
            return Ok(());
        }
        if let Some(chain) = listener.and_then(|listener| listener.chain.as_ref()) {
            let later = chain.authenticate(request, &edge.services.registry);
            self.ask(seat, later, |answer| Completion::Chained(Box::new(answer)));
            return Ok(());
        }
        match edge.services.auth.authenticate(request) {
            Answer::Now(answer) => self.authenticated(seat, answer),
            Answer::Later(later) => {
                self.ask(seat, later, |answer| {
                    Completion::Authenticated(Box::new(answer))
                });
            }
        }
        Ok(())
    }

    /// Closes a connection without CONNACK when `connect_timeout` has passed. The client gets a
    /// reason only if the broker caused the delay.
    pub(crate) fn check_connect(&mut self, seat: Seat) {
        let is_ours = match self.connection(seat).map(|connection| &connection.phase) {
            Some(Phase::Fresh(_)) => false,
            Some(Phase::Connecting(connecting)) => {
                (connecting.exchange.as_ref()).is_none_or(|exchange| !exchange.waits_for_client())
            }
            _ => return,
        };
        if is_ours {
            let timeout = self.edge.config.connect_timeout.as_millis();
            let begun_ms = (self.now_ms).saturating_sub(u64::try_from(timeout).unwrap_or(u64::MAX));
            let stood_still_ms = self.standstill.since(begun_ms);
            if stood_still_ms > 0 {
                let due_ms = self.now_ms + stood_still_ms;
                return self.wheel.arm(due_ms, seat, Timer::Connect);
            }
            return self.refuse_late(seat);
        }
        self.end(
            seat,
            Ending::silent(EventKind::ConnectTimeout, "no CONNECT in time"),
        );
    }

    fn refuse_late(&mut self, seat: Seat) {
        let detail = "CONNECT could not be answered in time";
        let refused = Refused::new(ReasonCode::SERVER_BUSY, EventKind::ConnectTimeout, detail);
        self.refuse_and_end(seat, &refused);
    }

    fn connecting(&mut self, seat: Seat) -> Option<&mut Connecting> {
        match &mut self.connection(seat)?.phase {
            Phase::Connecting(connecting) => Some(connecting),
            _ => None,
        }
    }

    /// The tenant of a client that is being connected.
    pub(crate) fn connecting_tenant(&mut self, seat: Seat) -> Option<TenantNumber> {
        Some(self.connecting(seat)?.accepted.as_ref()?.tenant.number)
    }

    pub(crate) fn authenticated(&mut self, seat: Seat, answer: AuthAnswer) {
        let edge = self.edge.clone();
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let granted = match answer {
            Ok(Ok(granted)) => granted,
            Ok(Err(refusal)) => return self.refuse_and_end(seat, &judge::refusal(refusal)),
            Err(error) => return self.refuse_and_end(seat, &judge::auth_error(&error)),
        };
        let client_id = &connecting.client_id;
        let is_id_accepted = match &connecting.grant {
            Some(grant) => grant.accepts_client_id(&granted, client_id),
            None => edge.services.auth.accepts_client_id(&granted, client_id),
        };
        let name = granted.tenant.clone();
        connecting.granted = Some(granted);
        if !is_id_accepted {
            let refused = Refused::new(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                EventKind::IdentifierRejected,
                "the user may not use this client identifier",
            );
            return self.refuse_and_end(seat, &refused);
        }
        if let Some(tenant) = edge.services.registry.known(&name) {
            return self.tenant_found(seat, Ok(tenant));
        }
        if edge.services.registry.must_exist() {
            let refused = Refused::new(
                ReasonCode::NOT_AUTHORIZED,
                EventKind::NotAuthorizedClient,
                "the tenant does not exist",
            );
            return self.refuse_and_end(seat, &refused);
        }
        let done = self.reply(seat, Completion::Tenant);
        edge.services.registry.tenant(&name, done);
    }

    pub(crate) fn tenant_found(&mut self, seat: Seat, result: Result<Arc<Tenant>, RegistryError>) {
        let edge = self.edge.clone();
        let peer = self.connection(seat).and_then(|connection| {
            let transport = connection.transport.as_ref()?;
            Some((transport.peer, connection.listener))
        });
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let (Some(granted), Some((peer, listener))) = (connecting.granted.clone(), peer) else {
            return;
        };
        let tenant = match result {
            Ok(tenant) => tenant,
            Err(error) => {
                let refused = Refused::new(
                    ReasonCode::SERVER_UNAVAILABLE,
                    EventKind::ServerBusy,
                    error.to_string(),
                );
                return self.refuse_and_end(seat, &refused);
            }
        };
        if let Some(why) = objection(edge.services.registry.standing(tenant.number)) {
            let refused = Refused::new(ReasonCode::BANNED, EventKind::NotAuthorizedClient, why);
            return self.refuse_and_end(seat, &refused);
        }
        let settings = settings_of(&tenant);
        let connect = &connecting.connect;
        let client = Arc::new(ClientInfo {
            tenant: tenant.name.clone(),
            user: granted.user,
            client: connecting.client_id.clone(),
            peer: Some(peer),
            protocol: model_protocol(connect.version),
        });
        let judged = judge::settings(connect, connecting.packet_len, &settings)
            .and_then(|()| judge::quotas(&edge.services, &tenant))
            .and_then(|()| judge::server(&edge.services, &client, listener, seat.generation));
        if let Err(refused) = judged {
            return self.refuse_and_end(seat, &refused);
        }
        let accepted = Accepted {
            expiry_seconds: judge::session_expiry(connect, &settings),
            keep_alive: judge::keep_alive(connect, &settings),
            window: judge::window(connect, &settings),
            has_will: connect.will.as_deref().is_some_and(judge::is_will_kept),
            tenant,
            client,
            settings,
        };
        if !takes_connack(connecting, &accepted) {
            // Checked before claiming the session, so that a client that cannot connect takes over
            // no other.
            let refused = Refused::new(
                ReasonCode::PACKET_TOO_LARGE,
                EventKind::OversizePacketDropped,
                "CONNACK is larger than the client takes",
            );
            return self.refuse_and_end(seat, &refused);
        }
        connecting.accepted = Some(accepted);
        self.check_will(seat);
    }

    fn claim(&mut self, seat: Seat) {
        let edge = self.edge.clone();
        let me = self.reference(seat);
        self.refresh_clock();
        let now_ms = self.now_ms;
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let Some(accepted) = &connecting.accepted else {
            return;
        };
        let (key, user) = (accepted.key(), accepted.client.user.clone());
        connecting.is_claiming = true;
        connecting.claimed_ms = now_ms;
        let done = self.reply(seat, Completion::Claimed);
        let stamp = edge.services.clock.stamp();
        edge.services.dict.claim(key, user, me, stamp, done);
    }

    pub(crate) fn claimed(&mut self, seat: Seat, claim: Claim) {
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        match claim {
            Claim::Granted { took_over } => self.admit_client(seat, took_over),
            Claim::OtherUser => {
                connecting.is_claiming = false;
                self.refuse_and_end(seat, &judge::other_user());
            }
            Claim::Undecided => {
                connecting.is_claiming = false;
                let refused = Refused::new(
                    ReasonCode::SERVER_BUSY,
                    EventKind::ServerBusy,
                    "no node can decide at present which connection owns the session",
                );
                self.refuse_and_end(seat, &refused);
            }
            Claim::Superseded => {
                connecting.is_claiming = false;
                let refused = Refused::new(
                    ReasonCode::SERVER_BUSY,
                    EventKind::Kicked,
                    "a newer connection claims the session",
                );
                self.refuse_and_end(seat, &refused);
            }
        }
    }

    /// Whether the node stood still after the connection claimed its session. The other nodes may then have given the
    /// session to a newer connection, which this one would rob of its will without closing it (guarantee C10).
    fn is_claim_in_doubt(&mut self, seat: Seat) -> bool {
        let claimed_ms = self.connecting(seat).map(|it| it.claimed_ms);
        self.edge.services.others.is_some() && claimed_ms.is_some_and(|ms| self.has_stood_still(ms))
    }

    /// Opens the session. `reserved` is the room for it, if it is new and its tenant has a limit.
    fn attach(&mut self, seat: Seat, reserved: Option<Reservation>) {
        if self.is_claim_in_doubt(seat) {
            let detail = "this node stood still during the CONNECT, so the session may have a newer connection; \
                          connect again";
            let refused = Refused::new(ReasonCode::SERVER_BUSY, EventKind::ServerBusy, detail);
            return self.refuse_and_end(seat, &refused);
        }
        let inbox = self.edge.services.inbox.clone();
        let stamp = self.edge.services.clock.stamp();
        let owner = self.reference(seat);
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let Some(accepted) = &connecting.accepted else {
            return;
        };
        let kept = connecting.connect.will.take();
        let kept = kept.filter(|will| judge::is_will_kept(will) && !planted(Fault::WillLost));
        let will = kept.and_then(|will| {
            let message = Message {
                topic: Topic::new(will.topic.clone()).ok()?,
                payload: will.payload.clone(),
                qos: model_qos(will.qos),
                retain: will.retain && !planted(Fault::WillNotRetained),
                stamp,
                expiry_seconds: will.message_expiry,
                properties: will.forward.clone(),
                publisher: accepted.client.client.clone(),
            };
            Some(Will {
                message,
                delay_seconds: will.delay,
                client: accepted.client.clone(),
                is_permitted: connecting.grant.is_some(),
            })
        });
        let request = Open {
            tenant: accepted.tenant.clone(),
            client: accepted.client.clone(),
            owner,
            clean_start: connecting.connect.clean_start && !planted(Fault::CleanStartIgnored),
            expiry_seconds: accepted.expiry_seconds,
            window: accepted.window,
            will,
        };
        connecting.is_attaching = true;
        let done = self.reply(seat, move |result| {
            drop(reserved);
            Completion::Attached(Box::new(result))
        });
        inbox.attach(request, done);
    }

    pub(crate) fn attached(&mut self, seat: Seat, result: Result<Opened, InboxError>) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        match &mut connection.phase {
            Phase::Connecting(connecting) => {
                connecting.is_attaching = false;
                match result {
                    Ok(opened) => self.open_session(seat, opened),
                    Err(error) => self.refuse_and_end(seat, &judge::inbox_error(error)),
                }
            }
            Phase::Closing(closing) => {
                // The connection ended before CONNACK was sent.
                closing.is_attaching = false;
                let Some((key, tenant)) = closing.attaching.take() else {
                    return;
                };
                match result {
                    Ok(opened) => {
                        let session = SessionRef {
                            tenant,
                            client: key.client.clone(),
                            epoch: opened.epoch,
                        };
                        let detach = Detach {
                            cause: Cause::Normal,
                            expiry_seconds: None,
                            sent_before: opened.next_seq,
                            routed: Vec::new(),
                        };
                        self.detach(seat, key, session, detach);
                    }
                    Err(_) => {
                        self.release(seat, &key);
                        self.free_if_done(seat);
                    }
                }
            }
            Phase::Fresh(_) | Phase::Serving(_) => {}
        }
    }

    /// A newer connection claims the session. One that is being let in is let in first: clients
    /// that fight for a session would starve each other otherwise.
    pub(crate) fn kicked(&mut self, seat: Seat) {
        if planted(Fault::OlderConnectionStays) {
            return;
        }
        match self.connecting(seat) {
            Some(connecting) => connecting.is_kicked = true,
            None => {
                let edge = self.edge.clone();
                self.read_last(seat);
                // One that said goodbye and came back at once is gone by now.
                if let Some(session) = self.session(seat) {
                    edge.taken_over(session.key(), &session.client);
                }
                self.end(seat, Ending::taken_over());
            }
        }
    }

    /// A connection ends while its CONNECT is being answered.
    pub(super) fn abort_connect(&mut self, seat: Seat, connecting: Connecting, ending: &Ending) {
        let client = connecting
            .accepted
            .as_ref()
            .map(|accepted| &accepted.client);
        match client {
            _ if ending.is_told => {}
            Some(client) => self.emit_client(client, ending.event, |event| {
                event.detail(ending.detail.clone())
            }),
            None => self.emit_stranger(seat, ending),
        }
        let Some(accepted) = &connecting.accepted else {
            return;
        };
        if !connecting.is_claiming {
            return;
        }
        let key = accepted.key();
        if !connecting.is_attaching {
            // Also withdraws a claim that waits.
            self.release(seat, &key);
            return;
        }
        if let Some(connection) = self.connection(seat)
            && let Phase::Closing(closing) = &mut connection.phase
        {
            closing.is_attaching = true;
            closing.attaching = Some((key, accepted.tenant.clone()));
        }
    }
}

/// A unique client identifier with 96 random bits.
fn assigned_id(rng: &mut fastrand::Rng) -> Result<ClientId, bifrust_model::ClientIdError> {
    let (high, low) = (rng.u64(..), rng.u32(..));
    ClientId::new(&format!("auto-{high:016x}{low:08x}"))
}
