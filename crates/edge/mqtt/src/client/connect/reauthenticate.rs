//! Reauthentication: AUTH packets of a connected client (MQTT-5 4.12.1).

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Auth, ReasonCode};
use bifrust_plugin_api::{ExchangeAnswer, Exchanged, Granted};
use bytes::Bytes;

use super::enhanced::{ask, data_of};
use crate::chain::{ChainAnswer, Grant};
use crate::client::{Client, Connected};
use crate::connection::ending::{Ending, protocol_error};
use crate::context::timer::Timer;
use crate::edge::late_answer;
use crate::session::exchange::Awaited;

impl Client<'_, Connected> {
    /// AUTH from a connected client: reauthentication.
    pub(crate) fn handle_auth(&mut self, auth: Auth) -> Result<(), Ending> {
        let now_ms = self.cx.now_ms;
        let timeout = self.cx.edge.config.auth_timeout;
        let Some(exchange) = self.state.exchange() else {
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

    fn reauthenticated(
        &mut self,
        granted: &Granted,
        data: Option<Bytes>,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        // A session belongs to one user (guarantee C4).
        let client = &self.state.client;
        if client.tenant != granted.tenant || client.user != granted.user {
            return Err(failure("the client reauthenticated as another user"));
        }
        if self.state.grant().is_some() != grant.is_some() {
            return Err(failure("another method reauthenticated the client"));
        }
        if (grant.as_ref()).is_some_and(|grant| !grant.accepts_client_id(granted, &client.client)) {
            return Err(failure("the credentials are for another client identifier"));
        }
        if let Some(exchange) = self.state.exchange() {
            let packet = exchange.packet(ReasonCode::SUCCESS, data);
            self.send_packet(&packet);
        }
        if let Some(grant) = grant {
            self.renew(grant)?;
        }
        Ok(())
    }

    fn step_exchange(&mut self, data: Option<Bytes>) -> Result<(), Ending> {
        let current = Some(Granted {
            tenant: self.state.client.tenant.clone(),
            user: self.state.client.user.clone(),
        });
        let exchange = self.state.exchange();
        let answer =
            exchange.and_then(|it| ask(self.id, self.connection, self.cx, it, data, current));
        answer.map_or(Ok(()), |answer| self.exchanged(answer, None))
    }

    pub(crate) fn chain_answered(&mut self, answer: ChainAnswer) -> Result<(), Ending> {
        match answer {
            Ok(Ok((step, grant))) => self.exchanged(Ok(Ok(step)), grant),
            Ok(Err(denial)) => Err(self.deny(&denial.why)),
            Err(error) => Err(self.deny(&error.to_string())),
        }
    }

    /// Handles the provider's answer to a step. `grant` has the permissions that it gives the connection.
    pub(crate) fn exchanged(
        &mut self,
        answer: ExchangeAnswer,
        grant: Option<Grant>,
    ) -> Result<(), Ending> {
        let Some(exchange) = self.state.exchange() else {
            return Ok(());
        };
        exchange.awaited = Awaited::None;
        match answer {
            Ok(Ok(Exchanged::Challenge { data, state })) => {
                let packet = exchange.challenge(data, state);
                self.send_packet(&packet);
                Ok(())
            }
            Ok(Ok(Exchanged::Granted { granted, data })) => {
                self.reauthenticated(&granted, data, grant)
            }
            Ok(Err(refusal)) => Err(failure(&refusal.to_string())),
            Err(error) => Err(self.deny(&error.to_string())),
        }
    }

    /// Ends the connection of a client that was not reauthenticated. Only the operator learns why.
    fn deny(&self, why: &str) -> Ending {
        self.emit(EventKind::AuthError, |event| event.detail(why));
        failure("the new credentials were not accepted")
    }

    /// Ends the connection if its reauthentication has taken longer than `auth_timeout`.
    pub(crate) fn check_exchange(&mut self) -> Result<(), Ending> {
        let timeout = self.cx.edge.config.auth_timeout.as_millis();
        if let Some(exchange) = self.state.exchange()
            && exchange.awaited != Awaited::None
            && u128::from(self.cx.now_ms.saturating_sub(exchange.since_ms)) >= timeout
        {
            return Err(failure(&late_answer().to_string()));
        }
        Ok(())
    }
}

fn failure(why: &str) -> Ending {
    let reason = ReasonCode::NOT_AUTHORIZED;
    Ending::of(EventKind::ReAuthFailed, reason, why.to_owned())
}
