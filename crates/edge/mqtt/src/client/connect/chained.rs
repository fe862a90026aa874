//! The steps of a CONNECT that only listeners with an [`AuthChain`](crate::AuthChain) have.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Exchanged};

use super::judge;
use super::refuse::Refused;
use crate::chain::{ChainAnswer, Denial};
use crate::client::Client;
use crate::connection::connecting::Connecting;
use crate::connection::ending::Ending;
use crate::convert::model_qos;
use crate::edge::late_answer;
use crate::mailbox::Completion;

const NO_CREDENTIALS: &str = "neither the certificate nor a password or token is accepted";

impl Client<'_, Connecting> {
    /// Handles the answer of a chain, to a CONNECT or to a step of enhanced authentication.
    pub(crate) fn chain_answered(&mut self, answer: ChainAnswer) -> Result<(), Ending> {
        match answer {
            Ok(Ok((step, grant))) => {
                let named = grant.as_ref().and_then(|grant| grant.client_id.clone());
                if let Some(named) = named.filter(|_| self.state.is_id_assigned) {
                    self.state.client_id = named;
                }
                match step {
                    Exchanged::Granted { granted, .. } if self.state.exchange.is_none() => {
                        self.authenticated(Ok(Ok(granted)), grant)?;
                    }
                    step => self.exchanged(Ok(Ok(step)), grant)?,
                }
            }
            Ok(Err(Denial {
                refusal,
                why,
                identity,
                certificate,
            })) => {
                let told = match certificate {
                    Some(_) if identity.is_none() => NO_CREDENTIALS.to_owned(),
                    _ => refusal.to_string(),
                };
                let refused = Refused {
                    detail: why,
                    identity,
                    for_tenant: certificate.map(|why| format!("{told}: {why}").into()),
                    told: Some(told),
                    ..judge::refusal(refusal)
                };
                return Err(self.refuse(&refused));
            }
            Err(error) if error == AuthError::Busy || error == late_answer() => {
                self.authenticated(Err(error), None)?;
            }
            Err(error) => return Err(self.refuse(&unavailable(&error))),
        }
        Ok(())
    }

    /// Checks the will of a client with a grant, then claims the session. A grant ends with its connection, and any node
    /// may have to send the will, so its permission cannot be checked later.
    pub(super) fn check_will(&mut self) -> Result<(), Ending> {
        let accepted = self.state.accepted().filter(|it| it.has_will);
        let (Some(grant), Some(accepted), Some(action)) = (
            accepted.and_then(|it| it.grant.as_ref()),
            accepted,
            self.will_action(),
        ) else {
            self.claim();
            return Ok(());
        };
        let services = &self.cx.edge.services;
        match services.access(&accepted.client, Some(grant), action) {
            Answer::Now(access) => self.will_checked(access)?,
            Answer::Later(later) => self.cx.ask(self.id, later, Completion::WillAccess),
        }
        Ok(())
    }

    fn will_action(&self) -> Option<Action<'_>> {
        let will = self.state.connect.will.as_ref()?;
        Some(Action::Publish {
            topic: &will.topic,
            qos: model_qos(will.qos),
            retain: will.retain,
        })
    }

    pub(crate) fn will_checked(&mut self, access: Access) -> Result<(), Ending> {
        let Some(accepted) = self.state.accepted() else {
            return Ok(());
        };
        match access {
            Ok(true) => self.claim(),
            Err(_) if accepted.settings.by_pass_perm_check_error => self.claim(),
            Err(error) if error == late_answer() => return Err(self.refuse_late()),
            Err(error) => return Err(self.refuse(&unavailable(&error))),
            Ok(false) => {
                let (services, grant) = (&self.cx.edge.services, accepted.grant.as_ref());
                let missing = (self.will_action())
                    .and_then(|action| services.missing_rule(&accepted.client, grant, action));
                let why = "no permission to publish the will to its topic";
                let refused = Refused::new(
                    ReasonCode::NOT_AUTHORIZED,
                    EventKind::NotAuthorizedClient,
                    missing.map_or_else(|| why.to_owned(), |cause| format!("{why}: {cause}")),
                );
                return Err(self.refuse(&refused));
            }
        }
        Ok(())
    }
}

fn unavailable(error: &AuthError) -> Refused {
    Refused {
        reason: ReasonCode::SERVER_UNAVAILABLE,
        ..judge::auth_error(error)
    }
}
