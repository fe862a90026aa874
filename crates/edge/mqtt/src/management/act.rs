//! What operators do to clients: disconnect them, and change their subscriptions.

use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::{InboxError, StoredSession, Subscribed};
use bifrust_model::{
    ClientInfo, Event, EventKind, Protocol, Qos, Subscription, SubscriptionOptions, Tenant,
    TopicFilter,
};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, Redirect};
use bifrust_registry::Quota;
use bifrust_session_dict::ConnectionRef;
use bifrust_usage::Level;
use tokio::sync::oneshot;

use super::{Selection, Stopping};
use crate::connection::Ending;
use crate::connection::filters::BY_OPERATOR;
use crate::connection::subscribe::refusal_of;
use crate::mailbox::{Seat, Then};
use crate::shard::Shard;
use crate::{Activity, Mailboxes, Services};

/// Time between two looks at a connection that is busy.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The work to end a connection, counted in slots.
const KICK_WORK: usize = 64;

/// How an operator disconnects a client. Its will is sent as after a lost connection.
#[derive(Clone, Debug, Default)]
pub struct Kick {
    /// Sends the client to another server (0x9C or 0x9D). Otherwise the reason code is 0x98.
    pub redirect: Option<Redirect>,
    /// Whether the session ends with the connection.
    pub ends_session: bool,
}

/// A change that an operator makes for a client.
#[derive(Clone, Debug)]
pub enum SubscriptionChange {
    /// Like a SUBSCRIBE with one filter. A shared subscription ignores No Local.
    Add(Subscription),
    /// Like an UNSUBSCRIBE with one filter.
    Remove(TopicFilter),
}

/// The result of a [`SubscriptionChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionOutcome {
    /// The subscription is new.
    Added,
    /// The subscription existed, and has the new options.
    Replaced,
    /// The subscription has ended.
    Removed,
    /// There was no such subscription.
    Absent,
    /// Refused with this reason code of MQTT 5.0.
    Refused(u8),
    /// Nothing has changed, because the connection has ended, or the client of a stored session has returned.
    Moved,
    /// The change may or may not have been made.
    Unknown,
}

impl SubscriptionOutcome {
    fn refused(reason: ReasonCode) -> Self {
        Self::Refused(reason.0)
    }
}

impl Mailboxes {
    /// Disconnects a client, and returns when the connection has left its session durably. Returns false if the
    /// connection had ended before.
    pub async fn kick_client(
        &self,
        connection: ConnectionRef,
        kick: Kick,
    ) -> Result<bool, Stopping> {
        let kicked = self.visit_client(connection, move |shard, seat| shard.kick(seat, &kick));
        let was_connected = kicked.await? == Some(true);
        while self.visit_client(connection, Shard::is_leaving).await? == Some(true) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(was_connected)
    }

    /// Whether a client with permissions of its own may publish to a topic. `None` if it has those of its user, or its
    /// connection has ended.
    pub async fn may_publish(
        &self,
        connection: ConnectionRef,
        topic: String,
        qos: Qos,
    ) -> Result<Option<Answer<Access>>, Stopping> {
        let ask = move |shard: &mut Shard, seat| {
            let session = shard.session(seat)?;
            let (topic, retain) = (topic.as_str(), false);
            let action = Action::Publish { topic, qos, retain };
            Some(session.grant()?.permissions.access(&session.client, action))
        };
        Ok(self.visit_client(connection, ask).await?.flatten())
    }

    /// Disconnects the selected clients, and returns their number.
    pub async fn kick_clients(&self, selection: Selection, kick: Kick) -> Result<u64, Stopping> {
        let search = self.search(
            (selection, kick, 0),
            |(selection, kick, count), shard, seat| {
                if !shard.session(seat).is_some_and(|it| selection.has(it)) {
                    return 0;
                }
                *count += u64::from(shard.kick(seat, kick));
                KICK_WORK
            },
        );
        Ok(search.await?.2)
    }

    /// Changes a subscription of a connected client, with the checks and guarantees of its own packets. Waits while the
    /// session handles another change.
    pub async fn change_subscription(
        &self,
        connection: ConnectionRef,
        change: SubscriptionChange,
    ) -> Result<SubscriptionOutcome, Stopping> {
        loop {
            let ((tell, told), change) = (oneshot::channel(), change.clone());
            let begin = move |shard: &mut Shard, seat| {
                let is_free = shard.session(seat)?.filter_request.is_none();
                if is_free {
                    shard.change_for_operator(seat, change, tell);
                }
                Some(is_free)
            };
            match self.visit_client(connection, begin).await?.flatten() {
                None => return Ok(SubscriptionOutcome::Moved),
                Some(false) => tokio::time::sleep(LOOK_EVERY).await,
                // There is no answer if the connection ends meanwhile.
                Some(true) => return Ok(told.await.unwrap_or(SubscriptionOutcome::Unknown)),
            }
        }
    }
}

impl Shard {
    fn kick(&mut self, seat: Seat, kick: &Kick) -> bool {
        self.read_last(seat);
        let is_connected = self.session(seat).is_some();
        if is_connected {
            self.end(seat, Ending::by_operator(kick));
        }
        is_connected
    }
}

impl Services {
    /// Changes a subscription of a session without a connection. Checks the tenant's settings and the permission of the
    /// session's user. The cluster must have version 3.
    pub async fn change_stored_subscription(
        &self,
        tenant: &Tenant,
        session: &StoredSession,
        change: SubscriptionChange,
    ) -> SubscriptionOutcome {
        let changed = match change {
            SubscriptionChange::Add(new) => self.subscribe_stored(tenant, session, new).await,
            SubscriptionChange::Remove(old) => self.unsubscribe_stored(tenant, session, old).await,
        };
        changed.unwrap_or_else(|error| match error {
            InboxError::Fenced | InboxError::OtherUser => SubscriptionOutcome::Moved,
            InboxError::Unknown => SubscriptionOutcome::Unknown,
            InboxError::Refused => {
                SubscriptionOutcome::refused(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR)
            }
        })
    }

    async fn subscribe_stored(
        &self,
        tenant: &Tenant,
        session: &StoredSession,
        Subscription { filter, options }: Subscription,
    ) -> Result<SubscriptionOutcome, InboxError> {
        let settings = tenant.settings.load_full();
        let no_local = options.no_local && !filter.is_shared();
        let options = SubscriptionOptions {
            no_local,
            ..options
        };
        if let Some(reason) = refusal_of(&filter, &options, &settings) {
            return Ok(SubscriptionOutcome::refused(reason));
        }
        let client = client_of(tenant, session);
        let action = Action::Subscribe {
            filter: filter.plain(),
            qos: options.qos,
        };
        if !self.permits(tenant, &client, action).await {
            self.emit(EventKind::SubActionDisallow, &client, filter.to_string());
            return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
        }
        let quota = if filter.is_shared() {
            Quota::TotalSharedSubscriptions
        } else {
            Quota::TotalPersistentSubscriptions
        };
        let limit = self
            .usage
            .limits(tenant.number)
            .and_then(|it| it.get(quota));
        let reserved = (Level::of(quota).zip(limit))
            .map(|(level, limit)| self.usage.account(tenant.number).reserve(level, 1, limit));
        let is_full = matches!(reserved, Some(Err(_)));
        let new = vec![Subscription {
            filter: filter.clone(),
            options,
        }];
        // With a maximum of 0, the session can still replace a subscription.
        let max = if is_full {
            0
        } else {
            settings.max_topic_filters_per_inbox
        };
        let results = call(|done| self.inbox.subscribe_stored(session, new, max, done)).await?;
        self.emit(EventKind::SubAcked, &client, BY_OPERATOR.to_owned());
        if let Some(Subscribed::New | Subscribed::Replaced) = results.first() {
            self.report_filter(
                Activity::Subscribed(&filter, options.qos),
                &client,
                None,
                BY_OPERATOR,
            );
        }
        match results.first() {
            Some(Subscribed::New) => Ok(SubscriptionOutcome::Added),
            Some(Subscribed::Replaced) => Ok(SubscriptionOutcome::Replaced),
            Some(Subscribed::QuotaExceeded) => {
                if is_full {
                    let why = self.usage.exceeded(quota).to_string();
                    self.emit(EventKind::OutOfTenantResource, &client, why);
                }
                Ok(SubscriptionOutcome::refused(ReasonCode::QUOTA_EXCEEDED))
            }
            Some(Subscribed::Failed) | None => Err(InboxError::Refused),
        }
    }

    async fn unsubscribe_stored(
        &self,
        tenant: &Tenant,
        session: &StoredSession,
        filter: TopicFilter,
    ) -> Result<SubscriptionOutcome, InboxError> {
        let client = client_of(tenant, session);
        let action = Action::Unsubscribe {
            filter: filter.plain(),
        };
        if !self.permits(tenant, &client, action).await {
            return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
        }
        let old = vec![filter.clone()];
        let existed = call(|done| self.inbox.unsubscribe_stored(session, old, done)).await?;
        self.emit(EventKind::UnsubAcked, &client, BY_OPERATOR.to_owned());
        Ok(if existed.contains(&true) {
            self.report_filter(Activity::Unsubscribed(&filter), &client, None, BY_OPERATOR);
            SubscriptionOutcome::Removed
        } else {
            SubscriptionOutcome::Absent
        })
    }

    async fn permits(&self, tenant: &Tenant, client: &Arc<ClientInfo>, action: Action<'_>) -> bool {
        let access = match self.auth.access(client, action) {
            Answer::Now(access) => access,
            Answer::Later(access) => access.await,
        };
        access.unwrap_or_else(|error| {
            self.emit(EventKind::AccessControlError, client, error.to_string());
            tenant.settings.load().by_pass_perm_check_error
        })
    }

    fn emit(&self, kind: EventKind, client: &Arc<ClientInfo>, detail: String) {
        self.events.emit(kind, || {
            let event = Event::new(kind, self.clock.event_stamp());
            event.client(client).detail(detail)
        });
    }
}

/// A session does not store its client's address and protocol version.
fn client_of(tenant: &Tenant, session: &StoredSession) -> Arc<ClientInfo> {
    Arc::new(ClientInfo {
        tenant: tenant.name.clone(),
        user: session.user.clone(),
        client: session.key.client.clone(),
        peer: None,
        protocol: Protocol::V5,
    })
}

async fn call<T: Send + 'static>(
    begin: impl FnOnce(Then<Result<T, InboxError>>),
) -> Result<T, InboxError> {
    let (tell, told) = oneshot::channel();
    begin(Box::new(move |result| drop(tell.send(result))));
    told.await.unwrap_or(Err(InboxError::Unknown))
}
