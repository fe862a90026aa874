//! The steps of a CONNECT that get the session: the claim in the dictionary, then its opening in the inbox service.

use bifrust_inbox::{Cause, Detach, InboxError, Open, Opened, SessionRef, Will};
use bifrust_model::{EventKind, Message, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_session_dict::Claim;
use bifrust_usage::Reservation;

use super::judge;
use super::refuse::Refused;
use crate::connection::Phase;
use crate::connection::connecting::Connecting;
use crate::connection::ending::Ending;
use crate::convert::model_qos;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::shard::Shard;

impl Shard {
    pub(super) fn claim(&mut self, seat: Seat) {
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
    pub(super) fn attach(&mut self, seat: Seat, reserved: Option<Reservation>) {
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

    /// A connection ends while its CONNECT is being answered.
    pub(crate) fn abort_connect(&mut self, seat: Seat, connecting: Connecting, ending: &Ending) {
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
