//! The steps of a CONNECT that get the session: the claim in the dictionary, then its opening in the inbox service.

use bifrust_inbox::{Cause, Detach, EndReason, InboxError, Open, Opened, SessionRef, Will};
use bifrust_model::{EventKind, Message, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bifrust_session_dict::{Claim, Claimant, ConnectTime};
use bifrust_usage::Reservation;

use super::judge;
use super::refuse::Refused;
use crate::client::Client;
use crate::connection::closing::Closing;
use crate::connection::connecting::{ConnectStep, Connecting};
use crate::connection::ending::Ending;
use crate::convert::model_qos;
use crate::mailbox::Completion;

impl Client<'_, Connecting> {
    pub(super) fn claim(&mut self) {
        self.cx.refresh_clock();
        let ConnectStep::Accepted(accepted) = &self.state.step else {
            return;
        };
        let (key, user) = (accepted.key(), accepted.client.user.clone());
        let stores_nothing = accepted.expiry_seconds == 0 && self.state.connect.will.is_none();
        let (stamp, read_ms) = (self.state.stamp, self.state.read_ms);
        let since_ms = self.cx.now_ms;
        self.state
            .go_to(|accepted| ConnectStep::Claiming { accepted, since_ms });
        let me = self.cx.reference(self.id);
        let done = self.cx.reply(self.id, Completion::Claimed);
        let services = &self.cx.edge.services;
        let mut claimant = Claimant::new(me, services.clock.stamp(), done);
        let age_ms = services.clock.boot_ms().saturating_sub(read_ms);
        claimant.connect_time = Some(ConnectTime { stamp, age_ms });
        claimant.asks_for_rows = stores_nothing;
        services.dict.claim_for(key, user, claimant);
    }

    pub(crate) fn claimed(&mut self, claim: Claim) -> Result<(), Ending> {
        let refused = match claim {
            Claim::Granted { took_over } => return self.admit_client(took_over),
            Claim::GrantedWithoutRows => {
                self.state.is_without_rows = true;
                return self.admit_client(false);
            }
            Claim::OtherUser => judge::other_user(),
            Claim::Undecided => Refused::new(
                ReasonCode::SERVER_BUSY,
                EventKind::ServerBusy,
                "no node can decide at present which connection owns the session",
            ),
            Claim::Superseded => Refused::new(
                ReasonCode::SERVER_BUSY,
                EventKind::Kicked,
                "a newer connection claims the session",
            ),
            Claim::Outdated(_) => Refused::new(
                ReasonCode::SERVER_BUSY,
                EventKind::Kicked,
                "a later CONNECT with this client id was accepted while this one was being checked",
            ),
        };
        self.state.go_to(ConnectStep::Accepted);
        Err(self.refuse(&refused))
    }

    /// Whether the node stood still after the connection claimed its session. The other nodes may then have given the
    /// session to a newer connection, which this one would rob of its will without closing it (guarantee C10).
    fn is_claim_in_doubt(&mut self) -> bool {
        self.cx.edge.services.others.is_some()
            && matches!(self.state.step, ConnectStep::Claiming { since_ms, .. } if self.cx.has_stood_still(since_ms))
    }

    /// Opens the session. `reserved` is the room for it, if it is new and its tenant has a limit.
    pub(super) fn attach(&mut self, reserved: Option<Reservation>) -> Result<(), Ending> {
        if self.is_claim_in_doubt() {
            let detail = "this node stood still during the CONNECT, so the session may have a newer connection; \
                          connect again";
            let refused = Refused::new(ReasonCode::SERVER_BUSY, EventKind::ServerBusy, detail);
            return Err(self.refuse(&refused));
        }
        let inbox = self.cx.edge.services.inbox.clone();
        let stamp = self.cx.edge.services.clock.stamp();
        let owner = self.cx.reference(self.id);
        let ConnectStep::Claiming { accepted, .. } = &self.state.step else {
            return Ok(());
        };
        let kept = self.state.connect.will.take();
        let kept = kept.filter(|will| judge::is_will_kept(will) && !planted(Fault::WillLost));
        let grant = accepted.grant.as_ref();
        let certificates = grant.map_or_else(Vec::new, |it| it.permissions.certificates());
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
                is_permitted: grant.is_some(),
                certificates: self.certificates_of_will(&certificates),
            })
        });
        let request = Open {
            tenant: accepted.tenant.clone(),
            client: accepted.client.clone(),
            owner,
            clean_start: self.state.connect.clean_start && !planted(Fault::CleanStartIgnored),
            expiry_seconds: accepted.expiry_seconds,
            window: accepted.window,
            will,
            certificates,
            begins_untold: self.cx.edge.services.registry.cluster_version()
                >= bifrust_versions::UNTOLD_SESSIONS,
        };
        self.state.go_to(ConnectStep::Attaching);
        let is_without_rows = self.state.is_without_rows;
        let done = self.cx.reply(self.id, move |result| {
            drop(reserved);
            Completion::Attached(Box::new(result))
        });
        if is_without_rows {
            done(Ok(inbox.without_rows()));
        } else {
            inbox.attach(request, done);
        }
        Ok(())
    }

    /// What a tenant or the listener can revoke to cancel the will. `of_grant` are the certificates that a tenant's CA has signed.
    fn certificates_of_will(&self, of_grant: &[u128]) -> Vec<u128> {
        let (edge, connection) = (&self.cx.edge, &self.connection);
        if edge.services.registry.cluster_version() < bifrust_versions::WILL_CERTIFICATES {
            return Vec::new();
        }
        let both = edge
            .tls(connection.listener)
            .zip(connection.transport.as_ref());
        let mut all = both.map_or_else(Vec::new, |(tls, transport)| {
            transport.revocable_certificate(tls)
        });
        all.extend(of_grant);
        all
    }

    /// The inbox service has not opened the session.
    pub(crate) fn attach_failed(&mut self, error: InboxError) -> Ending {
        self.state.go_to(ConnectStep::Unopened);
        self.refuse(&judge::inbox_error(error))
    }
}

impl Client<'_, Closing> {
    /// Leaves the session of a connection that ended before CONNACK was sent. A session that it has begun ends.
    pub(crate) fn give_back(&mut self, opened: Option<Opened>) {
        let Some((key, tenant)) = self.state.attaching.take() else {
            return;
        };
        let Some(opened) = opened else {
            return self.release(&key);
        };
        let session = SessionRef {
            tenant,
            client: key.client.clone(),
            epoch: opened.epoch,
        };
        let detach = Detach {
            cause: Cause::Normal,
            expiry_seconds: (!opened.session_present).then_some(0),
            sent_before: opened.next_seq,
            routed: Vec::new(),
            report: EndReason::ConnectionLost.into(),
        };
        self.detach(key, session, detach);
    }

    /// A connection ends while its CONNECT is being answered.
    pub(crate) fn abort_connect(&mut self, connecting: Connecting, ending: &Ending) {
        let waited_ms = connecting.waited_ms(self.cx.edge.services.clock.boot_ms());
        self.cx.metrics.logins.note_wait(waited_ms);
        match connecting.accepted() {
            _ if ending.is_told => {}
            Some(accepted) => self
                .cx
                .emit_client(&accepted.client, ending.event, |event| {
                    event.detail(ending.detail.clone())
                }),
            None => self.emit_unauthenticated(ending),
        }
        match connecting.step {
            ConnectStep::Authenticating(_)
            | ConnectStep::Authenticated(_)
            | ConnectStep::Accepted(_) => {}
            // Also withdraws a claim that waits.
            ConnectStep::Claiming { accepted, .. } | ConnectStep::Unopened(accepted) => {
                self.release(&accepted.key());
            }
            ConnectStep::Attaching(accepted) => {
                self.state.attaching = Some((accepted.key(), accepted.tenant));
            }
        }
    }
}
