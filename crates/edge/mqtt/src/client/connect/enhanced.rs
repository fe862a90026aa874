//! Enhanced authentication: AUTH packets before CONNACK (MQTT-5 4.12).

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Auth, Frame, Packet, ReasonCode, decode};
use bifrust_plugin_api::{Answer, ExchangeAnswer, Exchanged, Granted, Refusal};
use bytes::Bytes;

use crate::chain::Grant;
use crate::client::Client;
use crate::connection::connecting::Connecting;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::connection::{Connection, Pause};
use crate::context::Context;
use crate::id::ConnectionId;
use crate::mailbox::Completion;
use crate::session::exchange::{Awaited, Exchange};

/// Maximum number of packets from the client in one authentication exchange.
const STEPS_MAX: u8 = 16;

impl Client<'_, Connecting> {
    /// The first step, with the authentication data of CONNECT.
    pub(super) fn begin_exchange(&mut self, data: Option<Bytes>) -> Result<(), Ending> {
        if let Some(exchange) = &mut self.state.exchange {
            exchange.begin(self.cx.now_ms);
            self.step_exchange(data)?;
        }
        Ok(())
    }

    fn step_exchange(&mut self, data: Option<Bytes>) -> Result<(), Ending> {
        let exchange = self.state.exchange.as_mut();
        let answer = exchange.and_then(|it| ask(self.id, self.connection, self.cx, it, data, None));
        answer.map_or(Ok(()), |answer| self.exchanged(answer, None))
    }

    /// Handles the provider's answer to a step. `grant` has the permissions that it gives the connection.
    pub(crate) fn exchanged(
        &mut self,
        answer: ExchangeAnswer,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        let Some(exchange) = &mut self.state.exchange else {
            return Ok(());
        };
        exchange.awaited = Awaited::None;
        match answer {
            Ok(Ok(Exchanged::Challenge { data, state })) => {
                let packet = exchange.challenge(data, state);
                self.send_packet_within(&packet, self.state.client_packet_max());
                self.state.broker_time.stop(self.cx.now_ms);
                self.resume(Pause::Connect);
                Ok(())
            }
            Ok(Ok(Exchanged::Granted { granted, data })) => {
                exchange.data = data;
                self.authenticated(Ok(Ok(granted)), grant)
            }
            Ok(Err(refusal)) => self.authenticated(Ok(Err(refusal)), None),
            Err(error) => self.authenticated(Err(error), None),
        }
    }

    /// A packet between CONNECT and CONNACK. It must be the answer to a challenge.
    pub(crate) fn handle_exchange(&mut self, frame: Frame, body: &[u8]) -> Result<(), Ending> {
        let version = self.connection.version;
        let Some(exchange) = &mut self.state.exchange else {
            return Err(protocol_error("a packet before CONNACK"));
        };
        let packet = decode(version, frame.first, body).map_err(|error| malformed(&error, body))?;
        match packet {
            Packet::Auth(auth)
                if auth.reason == ReasonCode::CONTINUE_AUTHENTICATION
                    && exchange.awaited == Awaited::Client =>
            {
                let data = data_of(exchange, &auth)?;
                self.state.broker_time.start(self.cx.now_ms);
                self.connection.pause(Pause::Connect, self.cx.now_ms);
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
}

/// The authentication data of an AUTH packet. Its method must be that of CONNECT (MQTT-4.12.0-5).
pub(super) fn data_of(exchange: &Exchange, auth: &Auth) -> Result<Option<Bytes>, Ending> {
    match &auth.properties {
        Some(properties) if properties.method == exchange.method => Ok(properties.data.clone()),
        Some(_) => Err(protocol_error("another method than at CONNECT")),
        None => Err(protocol_error("AUTH without its method")),
    }
}

/// Passes the client's data to the listener's chain or to the provider. Returns `None` if the answer will come by mail.
/// `current` is the identity of a client that reauthenticates.
pub(super) fn ask(
    id: ConnectionId,
    connection: &Connection,
    cx: &Context,
    exchange: &mut Exchange,
    data: Option<Bytes>,
    current: Option<Granted>,
) -> Option<ExchangeAnswer> {
    let (request, services) = (exchange.request(data, current), &cx.edge.services);
    if exchange.steps > STEPS_MAX {
        return Some(Ok(Err(Refusal::NotAuthorized)));
    }
    let listener = cx.edge.listeners.get(usize::from(connection.listener));
    if let Some(chain) = listener.and_then(|listener| listener.chain.as_ref()) {
        let offered = (connection.transport.as_ref()).map(|it| it.offered_certificates());
        let later = chain.exchange(request, offered.unwrap_or_default(), &services.registry);
        cx.ask(id, later, |answer| Completion::Chained(Box::new(answer)));
        return None;
    }
    match services.auth.exchange(request) {
        Answer::Now(answer) => return Some(answer),
        Answer::Later(later) => cx.ask(id, later, |it| Completion::Exchanged(Box::new(it))),
    }
    None
}
