//! Callbacks that bring the answers of services and providers back to a connection, by mail.

use std::sync::Arc;

use bifrust_dist::{MatchError, Matched, Steps};
use bifrust_model::{TenantNumber, Topic};
use bifrust_plugin_api::{AuthError, Later};

use super::Context;
use crate::id::ConnectionId;
use crate::mailbox::stores::Ticket;
use crate::mailbox::{Completion, Mail, Then};

impl Context {
    /// A callback that sends the result to this connection by mail.
    pub(crate) fn reply<T: Send + 'static>(
        &self,
        to: ConnectionId,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        self.reply_with(to, Ticket::default(), wrap)
    }

    /// Like [`reply`](Self::reply), and counts bytes that are on their way to a durable store until
    /// then.
    pub(crate) fn store_reply<T: Send + 'static>(
        &mut self,
        to: ConnectionId,
        tenant: TenantNumber,
        bytes: usize,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        let ticket = self.stores.begin(tenant, bytes);
        self.reply_with(to, ticket, wrap)
    }

    /// Looks up the receivers of a topic, and sends them to the connection by mail.
    pub(crate) fn look_up(
        &mut self,
        to: ConnectionId,
        tenant: TenantNumber,
        topic: &Topic,
        wrap: impl FnOnce(Result<Arc<Matched>, MatchError>) -> Completion + Send + 'static,
    ) {
        let (ticket, steps) = (self.stores.begin_lookup(tenant), Steps::default());
        let done = self.reply_with(to, ticket, wrap);
        (self.edge.services.dist).match_topic_counting(tenant, topic, &steps, done);
        self.charge_route_search(&steps);
    }

    /// Like [`reply`](Self::reply), and ends the ticket with the answer.
    pub(crate) fn reply_with<T: Send + 'static>(
        &self,
        to: ConnectionId,
        ticket: Ticket,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        let (mailboxes, shard) = (self.edge.mailboxes.clone(), usize::from(self.shard));
        Box::new(move |answer| {
            let what = wrap(answer);
            mailboxes.post(shard, Mail::Completed { to, what, ticket });
        })
    }

    /// Waits for a provider's answer without blocking the shard, at most `auth_timeout`.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        to: ConnectionId,
        answer: Later<Result<T, AuthError>>,
        wrap: impl FnOnce(Result<T, AuthError>) -> Completion + Send + 'static,
    ) {
        self.edge.await_answer(answer, self.reply(to, wrap));
    }
}
