//! The steps of a CONNECT that only listeners with a [`Chain`](crate::Chain) have.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Exchanged};

use super::judge;
use super::refuse::Refused;
use crate::chain::{ChainAnswer, Denial};
use crate::convert::model_qos;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::shard::Shard;

impl Shard {
    /// Handles the answer of a chain, to a CONNECT or to a step of enhanced authentication.
    pub(crate) fn chain_answered(&mut self, seat: Seat, answer: ChainAnswer) {
        let Some(connecting) = self.connecting(seat) else {
            return match answer {
                Ok(Ok((step, grant))) => self.exchanged(seat, Ok(Ok(step)), grant),
                Ok(Err(denial)) => self.reauth_denied(seat, &denial.why),
                Err(error) => self.reauth_denied(seat, &error.to_string()),
            };
        };
        match answer {
            Ok(Ok((step, grant))) => {
                let named = grant.as_ref().and_then(|grant| grant.client_id.clone());
                if let Some(named) = named.filter(|_| connecting.is_id_assigned) {
                    connecting.client_id = named;
                }
                connecting.grant = grant;
                match step {
                    Exchanged::Granted { granted, .. } if connecting.exchange.is_none() => {
                        self.authenticated(seat, Ok(Ok(granted)));
                    }
                    step => self.exchanged(seat, Ok(Ok(step)), None),
                }
            }
            Ok(Err(Denial {
                refusal,
                why,
                identity,
            })) => {
                connecting.granted = identity;
                let refused = Refused {
                    detail: why,
                    told: Some(refusal.to_string()),
                    ..judge::refusal(refusal)
                };
                self.refuse_and_end(seat, &refused);
            }
            // This time limit can end just before the timer of the CONNECT, and must give the same answer.
            Err(error) if error == Self::late() => self.refuse_late(seat),
            Err(error) => self.refuse_and_end(seat, &unavailable(&error)),
        }
    }

    /// Checks the will of a client with a grant, then claims the session. A grant ends with its connection, and any node
    /// may have to send the will, so its permission cannot be checked later.
    pub(super) fn check_will(&mut self, seat: Seat) {
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let accepted = connecting.accepted.as_ref().filter(|it| it.has_will);
        let (Some(grant), Some(accepted), Some(will)) =
            (&connecting.grant, accepted, &connecting.connect.will)
        else {
            return self.claim(seat);
        };
        let action = Action::Publish {
            topic: &will.topic,
            qos: model_qos(will.qos),
            retain: will.retain,
        };
        match grant.permissions.access(&accepted.client, action) {
            Answer::Now(access) => self.will_checked(seat, access),
            Answer::Later(later) => self.ask(seat, later, Completion::WillAccess),
        }
    }

    pub(crate) fn will_checked(&mut self, seat: Seat, access: Access) {
        let Some(accepted) = self.connecting(seat).and_then(|it| it.accepted.as_ref()) else {
            return;
        };
        match access {
            Ok(true) => self.claim(seat),
            Err(_) if accepted.settings.by_pass_perm_check_error => self.claim(seat),
            Err(error) => self.refuse_and_end(seat, &unavailable(&error)),
            Ok(false) => {
                let refused = Refused::new(
                    ReasonCode::NOT_AUTHORIZED,
                    EventKind::NotAuthorizedClient,
                    "no permission to publish the will to its topic",
                );
                self.refuse_and_end(seat, &refused);
            }
        }
    }
}

fn unavailable(error: &AuthError) -> Refused {
    Refused {
        reason: ReasonCode::SERVER_UNAVAILABLE,
        ..judge::auth_error(error)
    }
}
