//! Enhanced authentication: AUTH packets before CONNACK, and reauthentication later (MQTT-5 4.12).

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Auth, Frame, Packet, ReasonCode, decode};
use bifrust_plugin_api::{Answer, AuthError, ExchangeAnswer, Exchanged, Granted, Refusal};
use bytes::Bytes;

use crate::chain::Grant;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::session::exchange::{Exchange, Turn};
use crate::shard::Shard;

/// Maximum number of packets from the client in one authentication exchange.
const STEPS_MAX: u8 = 16;

impl Shard {
    fn exchange(&mut self, seat: Seat) -> Option<&mut Exchange> {
        match &mut self.connection(seat)?.phase {
            Phase::Connecting(connecting) => connecting.exchange.as_deref_mut(),
            Phase::Serving(session) => session.authenticated.as_mut()?.exchange.as_deref_mut(),
            Phase::Fresh(_) | Phase::Closing(_) => None,
        }
    }

    /// The first step, with the authentication data of CONNECT.
    pub(super) fn begin_exchange(&mut self, seat: Seat, data: Option<Bytes>) {
        let now_ms = self.now_ms;
        if let Some(exchange) = self.exchange(seat) {
            exchange.begin(now_ms);
            self.step_exchange(seat, data);
        }
    }

    fn step_exchange(&mut self, seat: Seat, data: Option<Bytes>) {
        let edge = self.edge.clone();
        let current = self.session(seat).map(|session| Granted {
            tenant: session.client.tenant.clone(),
            user: session.client.user.clone(),
        });
        let Some(exchange) = self.exchange(seat) else {
            return;
        };
        let request = exchange.request(data, current);
        if exchange.steps > STEPS_MAX {
            return self.exchanged(seat, Ok(Err(Refusal::NotAuthorized)), None);
        }
        if let Some(chain) = self.chain(seat) {
            let later = chain.exchange(request, &edge.services.registry);
            return self.ask(seat, later, |answer| Completion::Chained(Box::new(answer)));
        }
        match edge.services.auth.exchange(request) {
            Answer::Now(answer) => self.exchanged(seat, answer, None),
            Answer::Later(later) => {
                self.ask(seat, later, |answer| {
                    Completion::Exchanged(Box::new(answer))
                });
            }
        }
    }

    /// Handles the provider's answer to a step. `renewed` is the new grant of a connected client.
    pub(crate) fn exchanged(&mut self, seat: Seat, answer: ExchangeAnswer, renewed: Option<Grant>) {
        let is_serving = self.session(seat).is_some();
        let Some(exchange) = self.exchange(seat) else {
            return;
        };
        exchange.turn = Turn::None;
        match answer {
            Ok(Ok(Exchanged::Challenge { data, state })) => {
                exchange.turn = Turn::Client;
                exchange.state = Some(state);
                // MQTT-4.12.0-2, -3.
                let packet = exchange.packet(ReasonCode::CONTINUE_AUTHENTICATION, Some(data));
                self.send_packet(seat, &packet);
                if !is_serving {
                    self.resume(seat, Pause::Connect);
                }
            }
            Ok(Ok(Exchanged::Granted { granted, data })) if is_serving => {
                self.reauthenticated(seat, &granted, data, renewed);
            }
            Ok(Ok(Exchanged::Granted { granted, data })) => {
                exchange.data = data;
                self.authenticated(seat, Ok(Ok(granted)));
            }
            Ok(Err(refusal)) if is_serving => self.reauth_failed(seat, &refusal.to_string()),
            Ok(Err(refusal)) => self.authenticated(seat, Ok(Err(refusal))),
            Err(error) if is_serving => self.reauth_failed(seat, &error.to_string()),
            Err(error) => self.authenticated(seat, Err(error)),
        }
    }

    fn reauthenticated(
        &mut self,
        seat: Seat,
        granted: &Granted,
        data: Option<Bytes>,
        grant: Option<Grant>,
    ) {
        let Some(session) = self.session(seat) else {
            return;
        };
        // A session belongs to one user (guarantee C4).
        let client = &session.client;
        if client.tenant != granted.tenant || client.user != granted.user {
            return self.reauth_failed(seat, "the client reauthenticated as another user");
        }
        if session.grant().is_some() != grant.is_some() {
            return self.reauth_failed(seat, "another method reauthenticated the client");
        }
        if (grant.as_ref()).is_some_and(|grant| !grant.accepts_client_id(granted, &client.client)) {
            return self.reauth_failed(seat, "the credentials are for another client identifier");
        }
        if let Some(exchange) = self.exchange(seat) {
            let packet = exchange.packet(ReasonCode::SUCCESS, data);
            self.send_packet(seat, &packet);
        }
        if let Some(grant) = grant {
            self.renew(seat, grant);
        }
    }

    /// Ends the connection of a client that a chain did not reauthenticate. Only the operator learns why.
    pub(super) fn reauth_denied(&mut self, seat: Seat, why: &str) {
        if self.session(seat).is_some() {
            self.emit(seat, EventKind::AuthError, |event| event.detail(why));
            self.reauth_failed(seat, "the new credentials were not accepted");
        }
    }

    fn reauth_failed(&mut self, seat: Seat, why: &str) {
        let ending = Ending::of(
            EventKind::ReAuthFailed,
            ReasonCode::NOT_AUTHORIZED,
            why.to_owned(),
        );
        self.end(seat, ending);
    }

    /// AUTH from a connected client: reauthentication.
    pub(crate) fn handle_auth(&mut self, seat: Seat, auth: Auth) -> Result<(), Ending> {
        let now_ms = self.now_ms;
        let timeout = self.edge.config.auth_timeout;
        let Some(exchange) = self.exchange(seat) else {
            return Err(protocol_error("AUTH without a method at CONNECT"));
        };
        let data = data_of(exchange, &auth)?;
        match (auth.reason, exchange.turn) {
            (ReasonCode::REAUTHENTICATE, Turn::None) => {
                // MQTT-4.12.1-1.
                exchange.begin(now_ms);
                let due = now_ms + u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                self.wheel.arm(due, seat, Timer::Exchange);
                self.step_exchange(seat, data);
                Ok(())
            }
            (ReasonCode::CONTINUE_AUTHENTICATION, Turn::Client) => {
                self.step_exchange(seat, data);
                Ok(())
            }
            _ => Err(protocol_error("AUTH out of turn")),
        }
    }

    /// A packet between CONNECT and CONNACK. It must be the answer to a challenge.
    pub(crate) fn handle_exchange(
        &mut self,
        seat: Seat,
        frame: Frame,
        body: &[u8],
    ) -> Result<(), Ending> {
        let now_ms = self.now_ms;
        let Some(connection) = self.connection(seat) else {
            return Ok(());
        };
        let version = connection.version;
        let Some(exchange) = self.exchange(seat) else {
            return Err(protocol_error("a packet before CONNACK"));
        };
        let packet = decode(version, frame.first, body).map_err(|error| malformed(&error))?;
        match packet {
            Packet::Auth(auth)
                if auth.reason == ReasonCode::CONTINUE_AUTHENTICATION
                    && exchange.turn == Turn::Client =>
            {
                let data = data_of(exchange, &auth)?;
                if let Some(connection) = self.connection(seat) {
                    connection.pause(Pause::Connect, now_ms);
                }
                self.step_exchange(seat, data);
                Ok(())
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
    pub(crate) fn check_exchange(&mut self, seat: Seat) {
        let now_ms = self.now_ms;
        let timeout = self.edge.config.auth_timeout.as_millis();
        let is_late = self.session(seat).is_some()
            && self.exchange(seat).is_some_and(|exchange| {
                exchange.turn != Turn::None
                    && u128::from(now_ms.saturating_sub(exchange.since_ms)) >= timeout
            });
        if is_late {
            self.reauth_failed(
                seat,
                &AuthError::Failed("no answer in time".to_owned()).to_string(),
            );
        }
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
