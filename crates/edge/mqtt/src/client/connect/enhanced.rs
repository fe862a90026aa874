//! Enhanced authentication: AUTH packets before CONNACK, and reauthentication later (MQTT-5 4.12).

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Auth, Frame, Packet, ReasonCode, decode};
use bifrust_plugin_api::{Answer, ExchangeAnswer, Exchanged, Granted, Refusal};
use bytes::Bytes;

use super::Handshake;
use crate::chain::Grant;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;
use crate::edge::late_answer;
use crate::mailbox::Completion;
use crate::session::exchange::{Awaited, Exchange};

/// Maximum number of packets from the client in one authentication exchange.
const STEPS_MAX: u8 = 16;

impl Handshake<'_> {
    fn exchange(&mut self) -> Option<&mut Exchange> {
        match &mut self.connection.phase {
            Phase::Connecting(connecting) => connecting.exchange.as_deref_mut(),
            Phase::Serving(session) => session.authenticated.as_mut()?.exchange.as_deref_mut(),
            Phase::Fresh(_) | Phase::Closing(_) => None,
        }
    }

    /// The first step, with the authentication data of CONNECT.
    pub(super) fn begin_exchange(&mut self, data: Option<Bytes>) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        if let Some(exchange) = self.exchange() {
            exchange.begin(now_ms);
            self.step_exchange(data)?;
        }
        Ok(())
    }

    fn step_exchange(&mut self, data: Option<Bytes>) -> Result<(), Ending> {
        let edge = self.cx.edge.clone();
        let current = self.connection.session().map(|session| Granted {
            tenant: session.client.tenant.clone(),
            user: session.client.user.clone(),
        });
        let Some(exchange) = self.exchange() else {
            return Ok(());
        };
        let request = exchange.request(data, current);
        if exchange.steps > STEPS_MAX {
            return self.exchanged(Ok(Err(Refusal::NotAuthorized)), None);
        }
        if let Some(chain) = self.chain() {
            let offered = self
                .connection
                .transport
                .as_ref()
                .map(|it| it.offered_certificates());
            let later = chain.exchange(
                request,
                offered.unwrap_or_default(),
                &edge.services.registry,
            );
            self.cx.ask(self.id, later, |answer| {
                Completion::Chained(Box::new(answer))
            });
            return Ok(());
        }
        match edge.services.auth.exchange(request) {
            Answer::Now(answer) => self.exchanged(answer, None)?,
            Answer::Later(later) => {
                self.cx.ask(self.id, later, |answer| {
                    Completion::Exchanged(Box::new(answer))
                });
            }
        }
        Ok(())
    }

    /// Handles the provider's answer to a step. `grant` has the permissions that it gives the connection.
    pub(crate) fn exchanged(
        &mut self,
        answer: ExchangeAnswer,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        let is_serving = self.connection.session().is_some();
        let Some(exchange) = self.exchange() else {
            return Ok(());
        };
        exchange.awaited = Awaited::None;
        match answer {
            Ok(Ok(Exchanged::Challenge { data, state })) => {
                exchange.awaited = Awaited::Client;
                exchange.state = Some(state);
                // MQTT-4.12.0-2, -3.
                let packet = exchange.packet(ReasonCode::CONTINUE_AUTHENTICATION, Some(data));
                self.client().send_packet(&packet);
                if !is_serving {
                    self.client().resume(Pause::Connect);
                }
            }
            Ok(Ok(Exchanged::Granted { granted, data })) if is_serving => {
                self.reauthenticated(&granted, data, grant)?;
            }
            Ok(Ok(Exchanged::Granted { granted, data })) => {
                exchange.data = data;
                self.authenticated(Ok(Ok(granted)), grant)?;
            }
            Ok(Err(refusal)) if is_serving => return Err(self.reauth_failed(&refusal.to_string())),
            Ok(Err(refusal)) => self.authenticated(Ok(Err(refusal)), None)?,
            Err(error) if is_serving => self.reauth_denied(&error.to_string())?,
            Err(error) => self.authenticated(Err(error), None)?,
        }
        Ok(())
    }

    fn reauthenticated(
        &mut self,
        granted: &Granted,
        data: Option<Bytes>,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        let Some(session) = self.connection.session() else {
            return Ok(());
        };
        // A session belongs to one user (guarantee C4).
        let client = &session.client;
        if client.tenant != granted.tenant || client.user != granted.user {
            return Err(self.reauth_failed("the client reauthenticated as another user"));
        }
        if session.grant().is_some() != grant.is_some() {
            return Err(self.reauth_failed("another method reauthenticated the client"));
        }
        if (grant.as_ref()).is_some_and(|grant| !grant.accepts_client_id(granted, &client.client)) {
            return Err(self.reauth_failed("the credentials are for another client identifier"));
        }
        if let Some(exchange) = self.exchange() {
            let packet = exchange.packet(ReasonCode::SUCCESS, data);
            self.client().send_packet(&packet);
        }
        if let Some(grant) = grant {
            self.renew(grant)?;
        }
        Ok(())
    }

    /// Ends the connection of a client that was not reauthenticated. Only the operator learns why.
    pub(super) fn reauth_denied(&mut self, why: &str) -> Result<(), Ending> {
        if self.connection.session().is_some() {
            self.client()
                .emit(EventKind::AuthError, |event| event.detail(why));
            return Err(self.reauth_failed("the new credentials were not accepted"));
        }
        Ok(())
    }

    fn reauth_failed(&mut self, why: &str) -> Ending {
        Ending::of(
            EventKind::ReAuthFailed,
            ReasonCode::NOT_AUTHORIZED,
            why.to_owned(),
        )
    }

    /// AUTH from a connected client: reauthentication.
    pub(crate) fn handle_auth(&mut self, auth: Auth) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        let timeout = self.cx.edge.config.auth_timeout;
        let Some(exchange) = self.exchange() else {
            return Err(protocol_error("AUTH without a method at CONNECT"));
        };
        let data = data_of(exchange, &auth)?;
        match (auth.reason, exchange.awaited) {
            (ReasonCode::REAUTHENTICATE, Awaited::None) => {
                // MQTT-4.12.1-1.
                exchange.begin(now_ms);
                let due = now_ms + u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                self.cx.wheel.arm(due, self.id, Timer::Exchange);
                self.step_exchange(data)
            }
            (ReasonCode::CONTINUE_AUTHENTICATION, Awaited::Client) => self.step_exchange(data),
            _ => Err(protocol_error("AUTH out of turn")),
        }
    }

    /// A packet between CONNECT and CONNACK. It must be the answer to a challenge.
    pub(crate) fn handle_exchange(&mut self, frame: Frame, body: &[u8]) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        let version = self.connection.version;
        let Some(exchange) = self.exchange() else {
            return Err(protocol_error("a packet before CONNACK"));
        };
        let packet = decode(version, frame.first, body).map_err(|error| malformed(&error))?;
        match packet {
            Packet::Auth(auth)
                if auth.reason == ReasonCode::CONTINUE_AUTHENTICATION
                    && exchange.awaited == Awaited::Client =>
            {
                let data = data_of(exchange, &auth)?;
                self.connection.pause(Pause::Connect, now_ms);
                self.step_exchange(data)
            }
            Packet::Disconnect(_) => Err(Ending::silent(
                EventKind::EnhancedAuthAbortByClient,
                "DISCONNECT during authentication",
            )),
            // MQTT-3.1.0-2 and 4.12: only AUTH and DISCONNECT are allowed here.
            _ => Err(protocol_error("not AUTH during authentication")),
        }
    }

    /// Ends the connection if its reauthentication has taken longer than `auth_timeout`.
    pub(crate) fn check_exchange(&mut self) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        let timeout = self.cx.edge.config.auth_timeout.as_millis();
        let is_late = self.connection.session().is_some()
            && self.exchange().is_some_and(|exchange| {
                exchange.awaited != Awaited::None
                    && u128::from(now_ms.saturating_sub(exchange.since_ms)) >= timeout
            });
        if is_late {
            return Err(self.reauth_failed(&late_answer().to_string()));
        }
        Ok(())
    }
}

/// The authentication data of an AUTH packet. Its method must be that of CONNECT (MQTT-4.12.0-5).
fn data_of(exchange: &Exchange, auth: &Auth) -> Result<Option<Bytes>, Ending> {
    match &auth.properties {
        Some(properties) if properties.method == exchange.method => Ok(properties.data.clone()),
        Some(_) => Err(protocol_error("another method than at CONNECT")),
        None => Err(protocol_error("AUTH without its method")),
    }
}
