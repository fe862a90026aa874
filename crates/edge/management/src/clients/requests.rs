//! The requests about connected clients that nodes send each other, and their handlers.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::{DormantMark, ListedSubscription};
use bifrust_kv::Clock;
use bifrust_model::{
    ClientId, Incarnation, NodeId, NodeRef, Protocol, Qos, SessionKey, Subscription,
    SubscriptionOptions, TenantNumber, TopicFilter,
};
use bifrust_mqtt::{
    Admin, ConnectedClient, ListenerKind, Mailboxes, Selection, Services, SubscriptionChange,
    SubscriptionOutcome,
};
use bifrust_plugin_api::{Answer, Redirect};
use bifrust_session_dict::ConnectionRef;
use bifrust_text::search::Search;
use serde::{Deserialize, Serialize};

use super::time::wall_ms_of;
use crate::nodes::{NODE_MESSAGE_BYTES_MAX, NodeRequest, Nodes};

/// Maximum bytes of text in a part of a list. JSON needs up to six bytes for each, and the last item may exceed this.
const TEXT_BYTES_MAX: usize = NODE_MESSAGE_BYTES_MAX / 16;

/// How long a node watches its clients to find the busiest ones.
const WATCH_FOR: Duration = Duration::from_secs(2);

/// The node is stopping.
#[derive(Serialize, Deserialize)]
pub struct Stopping;

impl From<bifrust_mqtt::Stopping> for Stopping {
    fn from(_: bifrust_mqtt::Stopping) -> Self {
        Self
    }
}

/// Where a connection is: node, incarnation, shard, slot and generation.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Place(u128, u64, u16, u32, u32);

impl Place {
    pub(super) fn node(self) -> NodeId {
        NodeId(self.0)
    }
}

impl From<ConnectionRef> for Place {
    fn from(it: ConnectionRef) -> Self {
        let node = it.node;
        Self(
            node.id.0,
            node.incarnation.0,
            it.shard,
            it.slot,
            it.generation,
        )
    }
}

impl From<Place> for ConnectionRef {
    fn from(Place(id, incarnation, shard, slot, generation): Place) -> Self {
        let node = NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(incarnation),
        };
        Self {
            node,
            shard,
            slot,
            generation,
        }
    }
}

/// A [`ConnectedClient`].
#[derive(Serialize, Deserialize)]
pub struct Connection {
    pub place: Place,
    pub(super) tenant_number: u64,
    pub tenant: String,
    pub client: String,
    pub user: Option<String>,
    pub address: Option<SocketAddr>,
    /// The protocol level in CONNECT: 3, 4 or 5.
    pub level: u8,
    /// The transport and the address, as a URL.
    pub listener: String,
    pub keep_alive: u16,
    pub epoch: u64,
    /// By the wall clock of its node.
    pub connected_ms: u64,
    pub expiry_seconds: u32,
    pub is_persistent: bool,
    pub queued_messages: u64,
    pub queued_bytes: u64,
    pub in_flight: u32,
}

impl Connection {
    fn of(connected: ConnectedClient, clock: &Clock) -> Self {
        let (client, (kind, address)) = (&connected.client, connected.listener);
        Self {
            place: connected.connection.into(),
            tenant_number: connected.tenant.0,
            tenant: client.tenant.to_string(),
            client: client.client.to_string(),
            user: client.user.as_deref().map(str::to_owned),
            address: client.peer,
            level: match client.protocol {
                Protocol::V31 => 3,
                Protocol::V311 => 4,
                Protocol::V5 => 5,
            },
            listener: format!("{}://{address}", scheme(kind)),
            keep_alive: connected.keep_alive,
            epoch: connected.epoch,
            connected_ms: wall_ms_of(clock, connected.epoch),
            expiry_seconds: connected.expiry_seconds,
            is_persistent: connected.is_persistent,
            queued_messages: connected.queued_messages,
            queued_bytes: connected.queued_bytes,
            in_flight: connected.in_flight,
        }
    }

    pub(super) fn key(&self) -> Option<SessionKey> {
        key(self.tenant_number, &self.client)
    }

    fn text_bytes(&self) -> usize {
        self.client.len() + self.user.as_ref().map_or(0, String::len)
    }
}

/// The name of a transport in URLs.
pub fn scheme(kind: ListenerKind) -> &'static str {
    match kind {
        ListenerKind::Tcp => "tcp",
        ListenerKind::Tls => "tls",
        ListenerKind::Ws => "ws",
        ListenerKind::Wss => "wss",
    }
}

/// A [`ListedSubscription`]: the filter, the options as in SUBSCRIBE, the identifier, and the time of its [`DormantMark`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Encoded(
    String,
    u8,
    Option<NonZeroU32>,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<u64>,
);

impl Encoded {
    fn of(listed: &ListedSubscription) -> Self {
        let Subscription { filter, options } = &listed.subscription;
        Self(
            filter.to_string(),
            options.flags(),
            options.id,
            listed.dormant.map(|it| it.counted_ms),
        )
    }

    pub(super) fn decode(&self) -> Option<ListedSubscription> {
        let subscription = Subscription {
            filter: filter(self.0.clone())?,
            options: SubscriptionOptions::from_flags(self.1, self.2)?,
        };
        Some(ListedSubscription {
            subscription,
            dormant: self.3.map(|counted_ms| DormantMark {
                counted_ms,
                repeats: 0,
            }),
        })
    }
}

/// A [`Selection`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Filters {
    /// Only clients of the tenant with this number.
    pub tenant: Option<u64>,
    /// Only clients of this user.
    pub user: Option<String>,
    /// Only clients whose id begins with this text.
    pub prefix: String,
    /// The text of a [`Search`] in client ids.
    pub search: String,
    /// The text of [`bifrust_mqtt::Addresses`], which the asking node has checked.
    pub address: Option<String>,
}

impl From<Filters> for Selection {
    fn from(filters: Filters) -> Self {
        Self {
            tenant: filters.tenant.map(TenantNumber),
            user: filters.user,
            prefix: filters.prefix,
            search: Search::new(&filters.search),
            addresses: filters.address.and_then(|text| text.parse().ok()),
        }
    }
}

/// A [`bifrust_mqtt::Kick`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Kick {
    /// Whether the redirect is permanent, and the server reference.
    pub redirect: Option<(bool, Option<String>)>,
    /// Whether the session ends with the connection.
    pub ends_session: bool,
}

impl From<Kick> for bifrust_mqtt::Kick {
    fn from(kick: Kick) -> Self {
        let redirect = |(is_permanent, reference)| Redirect {
            is_permanent,
            reference,
        };
        Self {
            redirect: kick.redirect.map(redirect),
            ends_session: kick.ends_session,
        }
    }
}

/// A [`SubscriptionChange`].
#[derive(Clone, Serialize, Deserialize)]
pub enum Change {
    /// Adds or replaces a subscription.
    Add(Encoded),
    /// Removes the subscription with this filter.
    Remove(String),
}

impl Change {
    /// The change that adds a subscription.
    pub fn add(subscription: &Subscription) -> Self {
        Self::Add(Encoded::of(&subscription.clone().into()))
    }

    /// The change that removes a subscription.
    pub fn remove(filter: &TopicFilter) -> Self {
        Self::Remove(filter.to_string())
    }

    pub(super) fn decode(&self) -> Option<SubscriptionChange> {
        Some(match self {
            Self::Add(new) => SubscriptionChange::Add(new.decode()?.subscription),
            Self::Remove(old) => SubscriptionChange::Remove(filter(old.clone())?),
        })
    }
}

/// The outcome of a [`Change`].
pub type Outcome = SubscriptionOutcome;

#[derive(Serialize, Deserialize)]
#[serde(remote = "SubscriptionOutcome")]
enum OutcomeFormat {
    Added,
    Replaced,
    Removed,
    Absent,
    Refused(u8),
    Moved,
    Unknown,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Changed(#[serde(with = "OutcomeFormat")] pub(super) Outcome);

/// The beginning of a node's list.
#[derive(Serialize, Deserialize)]
pub(super) struct Part<T> {
    pub(super) items: Vec<T>,
    pub(super) has_more: bool,
}

impl<T> Part<T> {
    /// Takes up to `limit` items, and fewer if their texts are long.
    fn of(all: impl Iterator<Item = T>, limit: usize, text_bytes: fn(&T) -> usize) -> Self {
        let (mut all, mut items, mut bytes) = (all.peekable(), Vec::new(), 0);
        while let Some(item) = all.next_if(|_| items.len() < limit && bytes < TEXT_BYTES_MAX) {
            bytes += text_bytes(&item);
            items.push(item);
        }
        let has_more = all.peek().is_some();
        Self { items, has_more }
    }
}

/// Defines requests: their fields, name, time limit in seconds and answer.
macro_rules! requests {
    ($($(#[$doc:meta])+ $request:ident { $($field:ident: $kind:ty),+ } = $name:literal, $seconds:literal, $answer:ty;)+) => {$(
        $(#[$doc])+
        #[derive(Serialize, Deserialize)]
        pub(super) struct $request {
            $(pub(super) $field: $kind),+
        }

        impl NodeRequest for $request {
            const NAME: &'static str = $name;
            const TIMEOUT: Duration = Duration::from_secs($seconds);
            type Answer = $answer;
        }
    )+};
}

requests! {
    /// The owner of a session in the node's directory. Only the node that leads the session's range is up to date.
    FindOwner { tenant: u64, client: String } = "clients.owner", 2, Option<Place>;
    /// A client at a place, or anywhere on the node.
    FindClient { tenant: u64, client: String, place: Option<Place> }
        = "clients.find", 5, Result<Option<Connection>, Stopping>;
    /// The client of a connection.
    ClientAt { place: Place } = "clients.at", 5, Result<Option<Connection>, Stopping>;
    /// Clients after a tenant's client.
    ListClients { filters: Filters, after: Option<(u64, String)>, limit: usize }
        = "clients.list", 10, Result<Part<Connection>, Stopping>;
    /// The clients with the longest queues.
    ListSlow { filters: Filters, limit: usize } = "clients.slow", 10, Result<Part<Connection>, Stopping>;
    /// The clients that send the most, each with its messages and bytes per second.
    ListBusiest { filters: Filters, by_bytes: bool, limit: usize }
        = "clients.busiest", 20, Result<Part<(Connection, f64, f64)>, Stopping>;
    /// Subscriptions of transient sessions, after a client or after one of its filters.
    ListSubscriptions { filters: Filters, topic: Option<String>, after: Option<(String, Option<String>)>, limit: usize }
        = "clients.subscriptions", 10, Result<Part<(String, Encoded)>, Stopping>;
    /// Subscriptions of one transient session.
    SubscriptionsOf { place: Place, after: Option<String>, limit: usize }
        = "clients.subscriptions_of", 5, Result<Part<Encoded>, Stopping>;
    /// Disconnects a client. The answer is false if the connection had ended.
    KickClient { place: Place, kick: Kick } = "clients.kick", 20, Result<bool, Stopping>;
    /// Disconnects clients, and counts them.
    KickClients { filters: Filters, kick: Kick } = "clients.kick_all", 55, Result<u64, Stopping>;
    /// Whether a client may publish, if its connection has permissions of its own. The inner error is a failed check.
    MayPublish { place: Place, topic: String, qos: u8 }
        = "clients.may_publish", 5, Result<Option<Result<bool, String>>, Stopping>;
    /// Whether the topic roles of a client let it publish and subscribe to a topic, and why.
    AskRoles { place: Place, topic: String, qos: u8 } = "clients.ask_roles", 5, Result<[Option<(bool, String)>; 2], Stopping>;
    /// Adds or removes a subscription of a connected client.
    ChangeSubscription { place: Place, change: Change } = "clients.change", 20, Result<Changed, Stopping>;
}

fn key(tenant: u64, client: &str) -> Option<SessionKey> {
    Some(SessionKey {
        tenant: TenantNumber(tenant),
        client: ClientId::new(client).ok()?,
    })
}

fn filter(text: String) -> Option<TopicFilter> {
    TopicFilter::new(text.into()).ok()
}

/// The connections of this node.
#[derive(Clone)]
struct Local {
    mailboxes: Arc<Mailboxes>,
    clock: Clock,
}

impl Local {
    fn serve<R, F>(&self, nodes: &Nodes, handler: fn(Self, R) -> F)
    where
        R: NodeRequest,
        F: Future<Output = R::Answer> + Send + 'static,
    {
        let local = self.clone();
        nodes.serve(move |request| handler(local.clone(), request));
    }

    fn part(&self, clients: Vec<ConnectedClient>, limit: usize) -> Part<Connection> {
        let all = (clients.into_iter()).map(|client| Connection::of(client, &self.clock));
        Part::of(all, limit, Connection::text_bytes)
    }
}

/// Lets this node answer requests about its clients.
pub fn serve_client_requests(nodes: &Nodes, services: &Services, mailboxes: &Arc<Mailboxes>) {
    let dict = services.dict.clone();
    nodes.serve(move |request: FindOwner| {
        let owner = key(request.tenant, &request.client).and_then(|key| dict.owner(&key));
        std::future::ready(owner.map(Place::from))
    });
    let local = Local {
        mailboxes: mailboxes.clone(),
        clock: services.clock.clone(),
    };
    serve_reads(nodes, &local);
    local.serve(nodes, |local, KickClient { place, kick }| async move {
        Ok((Admin::of(&local.mailboxes).kick_client(place.into(), kick.into())).await?)
    });
    local.serve(nodes, |local, KickClients { filters, kick }| async move {
        Ok((Admin::of(&local.mailboxes).kick_clients(filters.into(), kick.into())).await?)
    });
    local.serve(
        nodes,
        |local, MayPublish { place, topic, qos }| async move {
            let qos = Qos::from_level(qos).unwrap_or(Qos::AtMostOnce);
            let access =
                match (Admin::of(&local.mailboxes).may_publish(place.into(), topic, qos)).await? {
                    Some(Answer::Now(access)) => access,
                    Some(Answer::Later(access)) => access.await,
                    None => return Ok(None),
                };
            Ok(Some(access.map_err(|error| error.to_string())))
        },
    );
    local.serve(nodes, |local, AskRoles { place, topic, qos }| async move {
        let qos = Qos::from_level(qos).unwrap_or(Qos::AtMostOnce);
        let verdicts =
            (Admin::of(&local.mailboxes).role_verdicts(place.into(), topic, qos)).await?;
        Ok(verdicts.map(|verdict| verdict.map(|it| (it.is_allowed, it.reason))))
    });
    local.serve(nodes, |local, request: ChangeSubscription| async move {
        let Some(change) = request.change.decode() else {
            return Ok(Changed(Outcome::Unknown));
        };
        let changed = Admin::of(&local.mailboxes).change_subscription(request.place.into(), change);
        Ok(Changed(changed.await?))
    });
}

/// Each list reads one item more than it returns, to know whether it goes on.
fn serve_reads(nodes: &Nodes, local: &Local) {
    local.serve(nodes, |local, request: FindClient| async move {
        let Some(key) = key(request.tenant, &request.client) else {
            return Ok(None);
        };
        let found = Admin::of(&local.mailboxes).find_client(key, request.place.map(Into::into));
        Ok((found.await?).map(|client| Connection::of(client, &local.clock)))
    });
    local.serve(nodes, |local, ClientAt { place }| async move {
        let found = Admin::of(&local.mailboxes).client_at(place.into()).await?;
        Ok(found.map(|client| Connection::of(client, &local.clock)))
    });
    local.serve(nodes, |local, request: ListClients| async move {
        let (selection, limit) = (request.filters.into(), request.limit);
        let after = (request.after).and_then(|(tenant, client)| key(tenant, &client));
        let clients = Admin::of(&local.mailboxes).list_clients(selection, after, limit + 1);
        Ok(local.part(clients.await?, limit))
    });
    local.serve(nodes, |local, ListSlow { filters, limit }| async move {
        let clients = Admin::of(&local.mailboxes).slow_subscribers(filters.into(), limit);
        Ok(local.part(clients.await?, limit))
    });
    local.serve(nodes, |local, request: ListBusiest| async move {
        let (selection, limit) = (request.filters.into(), request.limit);
        let all = Admin::of(&local.mailboxes).busiest_clients(
            selection,
            request.by_bytes,
            WATCH_FOR,
            limit,
        );
        let all = all.await?.into_iter();
        let all =
            all.map(|(client, it)| (Connection::of(client, &local.clock), it.messages, it.bytes));
        Ok(Part::of(all, limit, |it| it.0.text_bytes()))
    });
    local.serve(nodes, |local, request: ListSubscriptions| async move {
        let (selection, limit) = (request.filters.into(), request.limit);
        let after = (request.after)
            .and_then(|(client, last)| Some((ClientId::new(&client).ok()?, last.and_then(filter))));
        let all = Admin::of(&local.mailboxes).list_subscriptions(
            selection,
            request.topic,
            after,
            limit + 1,
        );
        let all = all.await?.into_iter();
        let all = all.map(|(client, it)| (client.to_string(), Encoded::of(&it)));
        Ok(Part::of(all, limit, |(client, it)| {
            client.len() + it.0.len()
        }))
    });
    local.serve(nodes, |local, request: SubscriptionsOf| async move {
        let (after, limit) = (request.after.and_then(filter), request.limit);
        let all =
            Admin::of(&local.mailboxes).subscriptions_of(request.place.into(), after, limit + 1);
        let all = all.await?;
        Ok(Part::of(all.iter().map(Encoded::of), limit, |it| {
            it.0.len()
        }))
    });
}
