//! Finds one client, and reads what the cluster has of it.

use std::sync::Arc;

use bifrust_inbox::{QueueSize, SessionLimits, StoredSession, SubscriptionPage, Will};
use bifrust_model::{ClientId, NodeId, Qos, SessionKey, Tenant, TenantName, TopicFilter};
use bifrust_mqtt::RoleVerdict;

use super::ask::{ask, ask_all, no_answer, read};
use super::offline::refresh_dormant;
use super::requests::{
    AskRoles, Connection, FindClient, FindOwner, MayPublish, Place, SubscriptionsOf,
};
use crate::broker::Broker;
use crate::error::Error;
use crate::nodes::{Answers, NoAnswer};
use crate::parse::client_id;

/// The client that a request names.
pub struct Target<'a> {
    /// The services of this node.
    pub broker: &'a Broker,
    /// The client's tenant.
    pub tenant: Arc<Tenant>,
    pub(super) key: SessionKey,
    /// If set, a client of another user counts as absent. Anonymous clients have the empty name.
    pub user: Option<String>,
}

/// What the cluster has of a client: a connection, a persistent session, or both.
#[derive(Default)]
pub struct Found {
    /// The connection, if the client has one.
    pub connection: Option<Connection>,
    /// The persistent session, if the client has one.
    pub stored: Option<StoredSession>,
    /// In a list, the session's share of what waits for its groups.
    pub share_of_groups: u64,
}

impl Found {
    /// The user that the client has logged in as.
    pub fn user(&self) -> Option<&str> {
        match &self.connection {
            Some(connection) => connection.user.as_deref(),
            None => self.stored.as_ref()?.user.as_deref(),
        }
    }
}

/// What is read about a single client only.
pub struct Details {
    pub will: Option<Will>,
    /// `None` for a transient session.
    pub stored_queue: Option<QueueSize>,
    /// The session's share of what waits for its groups that are not declared.
    pub share_of_groups: u64,
    /// The age of the oldest message in that queue.
    pub oldest_age_seconds: Option<u64>,
    pub limits: SessionLimits,
}

impl<'a> Target<'a> {
    /// Fails with `NotFound` if the tenant does not exist.
    pub async fn new(broker: &'a Broker, tenant: &TenantName, client: &str) -> Result<Self, Error> {
        let client = client_id(client)?;
        let Some(tenant) = broker.find_tenant(tenant).await? else {
            return Err(absent(tenant, &client));
        };
        Ok(Self {
            broker,
            key: SessionKey {
                tenant: tenant.number,
                client,
            },
            tenant,
            user: None,
        })
    }

    /// Fails with `NotFound` if the client has neither a connection nor a session.
    pub async fn find(&self) -> Result<Found, Error> {
        let stored = self.stored().await;
        let mut found = Found {
            connection: None,
            stored: stored.clone().unwrap_or_default(),
            share_of_groups: 0,
        };
        let owner = found.stored.as_ref().map(|stored| stored.owner);
        if owner != Some(None) {
            found.connection = self.connection(owner.flatten().map(Place::from)).await?;
        }
        match &found.connection {
            None => drop(stored?),
            Some(connection) if !connection.is_persistent => found.stored = None,
            Some(_) => {}
        }
        let exists = found.connection.is_some() || found.stored.is_some();
        let is_user = |user: &str| user == found.user().unwrap_or_default();
        if exists && self.user.as_deref().is_none_or(is_user) {
            Ok(found)
        } else {
            Err(absent(&self.tenant.name, &self.key.client))
        }
    }

    pub(super) async fn stored(&self) -> Result<Option<StoredSession>, Error> {
        let inbox = &self.broker.services.inbox;
        read(|done| inbox.stored_session(&self.key, done)).await
    }

    /// Looks where the session's row or the directory of sessions says, and searches all nodes if that fails: the
    /// directory is incomplete for a moment after a change of its leader.
    async fn connection(&self, owner: Option<Place>) -> Result<Option<Connection>, Error> {
        let (tenant, client) = (self.key.tenant.0, self.key.client.to_string());
        let nodes = &self.broker.nodes;
        let places = match owner {
            Some(owner) => vec![owner],
            None => {
                let client = client.clone();
                let owners = nodes.ask_all(&FindOwner { tenant, client }).await.answered;
                owners.into_iter().filter_map(|(_, owner)| owner).collect()
            }
        };
        let mut request = FindClient {
            tenant,
            client,
            place: None,
        };
        for place in places {
            request.place = Some(place);
            if let Ok(Some(connection)) = ask(self.broker, place.node(), &request).await {
                return Ok(Some(connection));
            }
        }
        if self.broker.services.others.is_none() {
            return Ok(None); // The directory of a single node is complete.
        }
        request.place = None;
        let Answers { answered, missing } = ask_all(self.broker, &request).await;
        let found = answered.into_iter().filter_map(|(_, found)| found);
        let newest = found.max_by_key(|connection| connection.epoch);
        // A node that is down serves no clients.
        match missing.iter().find(|(_, why)| *why != NoAnswer::Down) {
            Some((node, why)) if newest.is_none() && owner.is_none() => Err(no_answer(*node, *why)),
            _ => Ok(newest),
        }
    }

    /// The persistent session of the client that was found, read again if it was not there at first.
    pub(super) async fn session_of(&self, found: &Found) -> Result<Option<StoredSession>, Error> {
        match (&found.stored, &found.connection) {
            (None, Some(connection)) if connection.is_persistent => self.stored().await,
            (stored, _) => Ok(stored.clone()),
        }
    }

    /// Reads what lists do not show of a client.
    pub async fn details(&self, found: &Found) -> Result<Details, Error> {
        let inbox = &self.broker.services.inbox;
        let stored = self.session_of(found).await?;
        let epoch = found.connection.as_ref().map(|connection| connection.epoch);
        let epoch = epoch.or_else(|| Some(stored.as_ref()?.epoch));
        let will = read(|done| inbox.will(&self.key, epoch.unwrap_or_default(), done)).await?;
        let stored_queue = match &stored {
            Some(stored) => Some(read(|done| inbox.queue_size(stored, done)).await?),
            None => None,
        };
        let limits = if stored.is_some() {
            read(|done| inbox.limits(&self.key, done)).await?
        } else {
            SessionLimits::default()
        };
        let share_of_groups = match &stored {
            Some(stored) => read(|done| inbox.share_of_groups(stored, done)).await?,
            None => 0,
        };
        Ok(Details {
            share_of_groups,
            will,
            stored_queue,
            oldest_age_seconds: stored_queue.and_then(|size| inbox.oldest_age(&size)),
            limits,
        })
    }

    /// Up to `limit` subscriptions of the client that was found, in the order of their filters.
    pub async fn subscriptions(
        &self,
        found: &Found,
        after: Option<TopicFilter>,
        limit: usize,
    ) -> Result<SubscriptionPage, Error> {
        if let Some(stored) = self.session_of(found).await? {
            let inbox = &self.broker.services.inbox;
            let (mut all, last) =
                read(|done| inbox.stored_subscriptions(&stored, after, limit, done)).await?;
            refresh_dormant(self.broker, &stored, &mut all).await;
            return Ok((all, last));
        }
        let Some(Connection { place, .. }) = found.connection else {
            return Ok(SubscriptionPage::default());
        };
        let request = SubscriptionsOf {
            place,
            after: after.map(|filter| filter.to_string()),
            limit,
        };
        let part = ask(self.broker, place.node(), &request).await?;
        let all: Vec<_> = part.items.iter().filter_map(|it| it.decode()).collect();
        let last = all.last().filter(|_| part.has_more);
        let last = last.map(|last| last.filter.clone());
        Ok((all, last))
    }
}

impl Connection {
    /// The node that has the connection.
    pub fn node(&self) -> NodeId {
        self.place.node()
    }

    /// Whether the client may publish, by the permissions of its connection: `None` if it has those of its user, and
    /// `Some(None)` if the check failed.
    pub async fn may_publish(
        &self,
        broker: &Broker,
        topic: &str,
        qos: Qos,
    ) -> Option<Option<bool>> {
        let request = MayPublish {
            place: self.place,
            topic: topic.to_owned(),
            qos: qos.level(),
        };
        match broker.nodes.ask(self.node(), &request).await {
            Ok(Ok(access)) => access.map(Result::ok),
            _ => Some(None),
        }
    }

    /// What the topic roles of the client say about publishing to a topic, and about subscribing to it.
    pub async fn role_verdicts(
        &self,
        broker: &Broker,
        topic: &str,
        qos: Qos,
    ) -> [Option<RoleVerdict>; 2] {
        let request = AskRoles {
            place: self.place,
            topic: topic.to_owned(),
            qos: qos.level(),
        };
        let answer = broker.nodes.ask(self.node(), &request).await;
        let verdicts = answer.ok().and_then(Result::ok).unwrap_or_default();
        verdicts.map(|it| it.map(|(is_allowed, reason)| RoleVerdict { is_allowed, reason }))
    }
}

fn absent(tenant: &TenantName, client: &ClientId) -> Error {
    Error::not_found(format!(
        "the tenant {tenant} has no connected client and no persistent session with the client id {client:?}; \
         `bifrust explain client` says why"
    ))
}
