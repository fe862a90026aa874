//! CONNECT: decode, check, authenticate, find the tenant, claim the session, open it, send CONNACK.
//!
//! Each step may be answered later by mail. Packets behind the CONNECT wait meanwhile.

mod ban;
mod chained;
mod claim;
mod enhanced;
mod grant;
mod judge;
mod opened;
mod quotas;
mod reauthenticate;
mod refuse;
pub(crate) mod user;

use std::sync::Arc;

use bifrust_model::{ClientId, ClientInfo, EventKind, Tenant};
use bifrust_mqtt_codec::{Connect, Frame, ReasonCode, Version, decode_connect};
use bifrust_plugin_api::{
    Answer, AuthAnswer, AuthError, AuthMethod, AuthRequest, Credentials, Granted, Later,
};
use bifrust_registry::RegistryError;
use bytestring::ByteString;

use super::Client;
use super::memory::lend_for_waiting;
use crate::chain::Grant;
use crate::connection::connecting::{Accepted, BrokerTime, ConnectStep, Connecting, Identity};
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::{STEP_MS, Timer};
use crate::convert::model_protocol;
use crate::edge::late_answer;
use crate::mailbox::Completion;
use crate::session::exchange::Exchange;
use crate::session::grant::JudgedBy;
use grant::objection;
use opened::takes_connack;
use refuse::Refused;

/// Milliseconds after which a CONNECT is refused although none of its steps has reached its own time limit.
const ANSWER_MAX_MS: u64 = 60_000;

impl Client<'_, Phase> {
    pub(super) fn handle_connect(&mut self, frame: Frame, body: &[u8]) -> Result<(), Ending> {
        let mut connect = match decode_connect(frame.first, body) {
            Ok(connect) => connect,
            Err(error) => return Err(self.refuse_bytes(error.version, &error.source, body)),
        };
        if let Err(error) = frame.check_length(connect.version) {
            return Err(self.refuse_bytes(Some(connect.version), &error, body));
        }
        self.connection.version = connect.version;
        let habits = self.cx.edge.habits(self.connection.listener);
        if habits.sdk_user_names {
            connect.user_name = connect.user_name.take().and_then(|it| habits.user_name(it));
        }
        if let Some(spans) = &mut self.cx.observers.spans {
            spans.begin_connect(self.id, &connect);
        }
        if let Err(refused) = judge::packet(&connect) {
            if refused.reason == ReasonCode::TOPIC_NAME_INVALID && connect.version != Version::V5 {
                // 3.1.1, MQTT-3.1.4-1: a malformed CONNECT, for which v3 has no return code.
                return Err(self.refuse_silently(Some(&connect), &refused));
            }
            return Err(self.refuse_packet(Some(&connect), &refused));
        }
        let is_id_assigned = connect.client_id.is_empty();
        let client_id = if is_id_assigned {
            assigned_id(&mut self.cx.rng)
        } else {
            ClientId::new(&connect.client_id)
        };
        let Ok(client_id) = client_id else {
            let refused = Refused::new(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                EventKind::IdentifierRejected,
                "the client identifier is not valid",
            );
            return Err(self.refuse_packet(Some(&connect), &refused));
        };
        if !self.cx.edge.services.lease.is_held() {
            let refused = Refused::new(
                ReasonCode::SERVER_UNAVAILABLE,
                EventKind::ServerBusy,
                self.cx.edge.services.why_not_serving(),
            );
            return Err(self.refuse_packet(Some(&connect), &refused));
        }
        if self.is_address_banned() {
            return Err(self.refuse_packet(Some(&connect), &ban::refusal()));
        }
        self.authenticate(connect, client_id, is_id_assigned, frame.total_len())
    }

    fn authenticate(
        &mut self,
        mut connect: Connect,
        client_id: ClientId,
        is_id_assigned: bool,
        packet_len: usize,
    ) -> Result<(), Ending> {
        let edge = self.cx.edge.clone();
        let Some(transport) = &self.connection.transport else {
            return Ok(());
        };
        let peer = transport.peer;
        let (tls, offered) = (transport.tls_facts(), transport.offered_certificates());
        let loan = lend_for_waiting(self.cx, self.state, peer, packet_len)?;
        let listener = edge.listeners.get(usize::from(self.connection.listener));
        let tenant = listener.map_or(Ok(None), |listener| listener.tenant_of(tls.as_ref()));
        let listener_tenant = tenant.map_err(|error| {
            let refused = Refused::new(
                ReasonCode::NOT_AUTHORIZED,
                EventKind::NotAuthorizedClient,
                error.reason(),
            );
            self.refuse_packet(Some(&connect), &refused)
        })?;
        let methods = listener.map_or_else(Vec::new, |listener| listener.auth.clone());
        let is_named = |name: &&ByteString| {
            // Many clients send an empty user name if none is configured.
            !name.is_empty() || !methods.contains(&AuthMethod::Anonymous)
        };
        let user_name = connect.user_name.as_ref().filter(is_named);
        let mut request = AuthRequest::new(
            Credentials {
                user_name: user_name.map(ToString::to_string),
                // Taken out, so that the password is not kept longer than needed.
                password: connect.password.take(),
            },
            connect.client_id.to_string(),
            peer,
            model_protocol(connect.version),
        );
        request.listener_tenant = listener_tenant;
        request.tls = tls;
        request.methods = methods;
        let method = connect.properties.authentication_method.take();
        let data = connect.properties.authentication_data.take();
        let is_enhanced = method.is_some();
        let user_properties = connect.properties.user_properties.clone();
        let exchange = method.map(|method| Box::new(Exchange::new(method, request.clone())));
        let connecting = Box::new(Connecting {
            connect,
            exchange,
            packet_len,
            stamp: edge.services.clock.stamp(),
            read_ms: edge.services.clock.boot_ms(),
            client_id,
            is_id_assigned,
            step: ConnectStep::Authenticating(loan),
            is_kicked: false,
            is_without_rows: false,
            awaited: None,
            broker_time: BrokerTime::since(self.cx.now_ms),
            judged_by: JudgedBy::new(edge.services.auth.version()),
        });
        self.connection.pause(Pause::Connect, self.cx.now_ms);
        *self.state = Phase::Connecting(connecting);
        edge.mailboxes.admissions().begin_login();
        let mut client = self
            .in_phase::<Connecting>()
            .expect("the phase was just set");
        if is_enhanced {
            client.begin_exchange(data)
        } else if let Some(chain) = listener.and_then(|listener| listener.chain.as_ref()) {
            let later =
                chain.authenticate(request, user_properties, offered, &edge.services.registry);
            client.await_credentials(later, |it| Completion::Chained(Box::new(it)));
            Ok(())
        } else {
            client.ask_provider(request)
        }
    }
}

impl Client<'_, Connecting> {
    fn ask_provider(&mut self, request: AuthRequest) -> Result<(), Ending> {
        match self.cx.edge.services.auth.authenticate(request) {
            Answer::Now(answer) => self.authenticated(answer, None)?,
            Answer::Later(later) => {
                self.await_credentials(later, |it| Completion::Authenticated(Box::new(it)))
            }
        }
        Ok(())
    }

    /// Waits for the check of the credentials. The check is dropped when the connection ends, so that a provider can skip it.
    fn await_credentials<T: Send + 'static>(
        &mut self,
        later: Later<Result<T, AuthError>>,
        wrap: impl FnOnce(Result<T, AuthError>) -> Completion + Send + 'static,
    ) {
        let later = self.state.cancel_on_drop(later, || Err(late_answer()));
        self.cx.ask(self.id, later, wrap);
    }

    /// Closes a connection without CONNACK when the client has taken `connect_timeout`. The broker's own time extends that
    /// limit.
    pub(super) fn check_connect(&mut self) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        let granted_ms = self.state.broker_time.grant(now_ms);
        match self.state.broker_time.running_since() {
            Some(since_ms)
                if now_ms >= since_ms + self.cx.standstill.since(since_ms) + ANSWER_MAX_MS =>
            {
                return Err(self.refuse_late());
            }
            None if granted_ms == 0 => return Err(timeout()),
            Some(_) | None => {}
        }
        let due_ms = now_ms + granted_ms.max(STEP_MS);
        self.cx.wheel.arm(due_ms, self.id, Timer::Connect);
        Ok(())
    }

    fn refuse_late(&mut self) -> Ending {
        let detail = "CONNECT could not be answered in time";
        let refused = Refused::new(ReasonCode::SERVER_BUSY, EventKind::ConnectTimeout, detail);
        self.refuse(&refused)
    }

    /// `grant` is set if the connection gets permissions of its own.
    pub(super) fn authenticated(
        &mut self,
        answer: AuthAnswer,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        let edge = self.cx.edge.clone();
        let granted = match answer {
            Ok(Ok(granted)) => granted,
            Ok(Err(refusal)) => return Err(self.refuse(&judge::refusal(refusal))),
            Err(error) if error == late_answer() => return Err(self.refuse_late()),
            Err(error) => return Err(self.refuse(&judge::auth_error(&error))),
        };
        if edge.habits(self.connection.listener).user_as_client_id {
            self.name_after_user(&granted, grant.is_some())?;
        }
        let client_id = &self.state.client_id;
        let is_id_accepted = (edge.services).accepts_client_id(&granted, grant.as_ref(), client_id);
        let name = granted.tenant.clone();
        self.state.step = ConnectStep::Authenticated(Identity { granted, grant });
        if !is_id_accepted {
            let refused = Refused::new(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                EventKind::IdentifierRejected,
                "the user may not use this client identifier",
            );
            return Err(self.refuse(&refused));
        }
        if let Some(tenant) = edge.services.registry.known(&name) {
            return self.tenant_found(Ok(tenant));
        }
        if edge.services.registry.must_exist() {
            let refused = Refused::new(
                ReasonCode::NOT_AUTHORIZED,
                EventKind::NotAuthorizedClient,
                "the tenant does not exist",
            );
            return Err(self.refuse(&refused));
        }
        let done = self.cx.reply(self.id, Completion::Tenant);
        edge.services.registry.tenant(&name, done);
        Ok(())
    }

    /// Replaces the client's identifier by the name of its user.
    fn name_after_user(&mut self, granted: &Granted, has_grant: bool) -> Result<(), Ending> {
        let tls = (self.connection.transport.as_ref()).and_then(|it| it.tls_facts());
        // Anonymous clients share one user, and would take each other's session over.
        let has_name = (self.state.connect.user_name.as_ref()).is_some_and(|name| !name.is_empty());
        let is_named = has_name
            || has_grant
            || self.state.exchange.is_some()
            || tls.is_some_and(|it| it.certificate.is_some());
        let user = granted.user.as_deref().filter(|_| is_named);
        let Some(client_id) = user.and_then(|user| ClientId::new(user).ok()) else {
            let refused = Refused::new(
                ReasonCode::NOT_AUTHORIZED,
                EventKind::NotAuthorizedClient,
                "this listener takes the client identifier from the user, and the client has none",
            );
            return Err(self.refuse(&refused));
        };
        self.state.client_id = client_id;
        Ok(())
    }

    pub(super) fn tenant_found(
        &mut self,
        result: Result<Arc<Tenant>, RegistryError>,
    ) -> Result<(), Ending> {
        let edge = self.cx.edge.clone();
        let (peer, listener) = (self.connection.peer(), self.connection.listener);
        let (ConnectStep::Authenticated(identity), Some(peer)) = (&mut self.state.step, peer)
        else {
            return Ok(());
        };
        let (user, grant) = (identity.granted.user.clone(), identity.grant.take());
        let tenant = match result {
            Ok(tenant) => tenant,
            Err(error) => {
                let refused = judge::registry_error(&error, self.state.connect.version);
                return Err(self.refuse(&refused));
            }
        };
        if let Some(why) = objection(edge.services.registry.tenant_status(tenant.number)) {
            let refused = Refused::new(ReasonCode::BANNED, EventKind::NotAuthorizedClient, why);
            return Err(self.refuse(&refused));
        }
        let settings = tenant.settings.load_full();
        let mut client = ClientInfo::new(
            tenant.name.clone(),
            user,
            self.state.client_id.clone(),
            Some(peer),
            model_protocol(self.state.connect.version),
        );
        self.bind_assigned_id(&mut client, grant.as_ref());
        let habits = edge.habits(listener);
        let (client, connect) = (Arc::new(client), &self.state.connect);
        let of_user = habits.user_as_client_id.then_some(&self.state.client_id);
        let named_id = of_user.or_else(|| grant.as_ref()?.client_id.as_ref());
        let judged = ban::judge(&edge, &client)
            .and_then(|()| user::judge_id(&edge.services, &client, grant.as_ref()))
            .and_then(|()| judge::settings(connect, named_id, self.state.packet_len, &settings))
            .and_then(|()| judge::will_prefix(connect, habits))
            .and_then(|()| judge::control_characters(self.cx, connect, &tenant, &client))
            .and_then(|()| judge::wills(connect, &edge.services, &tenant))
            .and_then(|()| judge::quotas(&edge.services, &tenant))
            .and_then(|()| judge::server(&edge.services, &client, listener, self.id.generation));
        if let Err(refused) = judged {
            return Err(self.refuse(&refused));
        }
        let accepted = Accepted {
            expiry_seconds: judge::session_expiry(connect, &settings),
            keep_alive: judge::keep_alive(connect, &settings),
            window: judge::window(connect, &settings),
            has_receive_maximum: connect.properties.receive_maximum.is_some(),
            has_will: connect.will.as_deref().is_some_and(judge::is_will_kept),
            will_delay: connect.will.as_deref().map_or(0, |will| will.delay),
            tenant,
            client,
            grant,
            settings,
            counted: None,
        };
        if !takes_connack(self.state, &accepted) {
            // Checked before claiming the session, so that a client that cannot connect takes over
            // no other.
            let refused = Refused::new(
                ReasonCode::PACKET_TOO_LARGE,
                EventKind::OversizePacketDropped,
                "CONNACK is larger than the client takes",
            );
            return Err(self.refuse(&refused));
        }
        self.state.step = ConnectStep::Accepted(accepted);
        self.count_user()
    }
}

/// A unique client identifier with 96 random bits.
fn assigned_id(rng: &mut fastrand::Rng) -> Result<ClientId, bifrust_model::ClientIdError> {
    let (high, low) = (rng.u64(..), rng.u32(..));
    ClientId::new(&format!("auto-{high:016x}{low:08x}"))
}

/// The client has not sent its CONNECT, or its next AUTH, within `connect_timeout`.
pub(super) fn timeout() -> Ending {
    let detail = "no CONNECT in time (limits.connect_timeout_seconds)";
    Ending::silent(EventKind::ConnectTimeout, detail)
}
