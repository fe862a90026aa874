//! Lists for the whole cluster. Each node and the inbox service give the beginning of their own sorted list. A page ends
//! where the first of these ends, so paging never skips an entry that exists the whole time, and never repeats one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bifrust_inbox::{ListedSubscription, Sessions, StoredSession};
use bifrust_model::{ClientId, NodeId, SessionKey, TenantNumber, Topic, TopicFilter};
use bifrust_mqtt::Selection;
use futures_util::future::join_all;

use super::ask::{AT_ONCE, ask, ask_all, read};
use super::find::Found;
use super::offline::refresh_dormant;
use super::requests::{Filters, ListClients, ListSlow, ListSubscriptions};
use super::subscribers::stored_subscribers;
use crate::broker::Broker;
use crate::error::Error;
use crate::nodes::{Answers, NoAnswer};

/// Maximum number of persistent sessions that one request looks at. A page ends early if few of them match.
const SESSIONS_MAX: usize = 8192;

/// Maximum number of queries of one search. Each skips up to 8,192 sessions that do not match.
const QUERIES_MAX: usize = 64;

/// Maximum number of sessions in one page of subscriptions, which needs a query for each session.
const SUBSCRIBERS_MAX: usize = 512;

/// Number of a session's subscriptions that are read at once to find those that match a topic.
const COMPARED_AT_ONCE: usize = 1000;

/// A page of a list.
pub struct Listed<K, V> {
    /// The items with their positions, in order.
    pub entries: Vec<(K, V)>,
    /// The key after which the list goes on.
    pub last: Option<K>,
    /// The nodes whose entries are missing.
    pub missing: Vec<(NodeId, NoAnswer)>,
}

/// A place among the subscriptions of a client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Position {
    /// At the subscription with this filter.
    Filter(TopicFilter),
    /// After the session's last subscription.
    End,
}

/// Merges the beginnings of sorted lists.
struct Merged<K, V> {
    entries: BTreeMap<K, V>,
    /// The lowest key after which one of the lists goes on.
    last: Option<K>,
}

impl<K: Ord + Clone, V> Merged<K, V> {
    fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            last: None,
        }
    }

    /// Records that one of the lists goes on after this key.
    fn goes_on(&mut self, after: Option<K>) {
        self.last = self.last.take().into_iter().chain(after).min();
    }

    fn page(self, limit: usize, missing: Vec<(NodeId, NoAnswer)>) -> Listed<K, V> {
        let is_covered = |(key, _): &(K, V)| self.last.as_ref().is_none_or(|last| key <= last);
        let mut entries: Vec<_> = self.entries.into_iter().take_while(is_covered).collect();
        let mut last = self.last;
        if entries.len() > limit {
            entries.truncate(limit);
            last = entries.last().map(|(key, _)| key.clone());
        }
        Listed {
            entries,
            last,
            missing,
        }
    }
}

impl Filters {
    fn sessions(&self) -> Sessions {
        let of = |tenant| Sessions::Of(TenantNumber(tenant), self.prefix.clone());
        self.tenant.map_or(Sessions::All, of)
    }

    fn has(&self, session: &StoredSession) -> bool {
        (self.user.as_deref()).is_none_or(|user| Some(user) == session.user.as_deref())
            && session.key.client.as_str().starts_with(&self.prefix)
    }
}

/// Lists clients in the order of tenant numbers and client ids. `connected` selects those with or without a connection.
/// `node` selects those that are connected to it.
pub async fn list_clients(
    broker: &Broker,
    filters: Filters,
    (connected, node): (Option<bool>, Option<NodeId>),
    after: Option<SessionKey>,
    limit: usize,
) -> Result<Listed<SessionKey, Found>, Error> {
    let (mut merged, mut missing) = (Merged::<_, Found>::new(), Vec::new());
    let selection = Selection::from(filters.clone());
    // Only connections have an address.
    if connected != Some(true) && node.is_none() && selection.addresses.is_none() {
        let (search, mut last, mut seen, mut queries) = (&selection.search, after.clone(), 0, 0);
        loop {
            let (inbox, which) = (&broker.services.inbox, filters.sessions());
            let wanted = (limit + 1).max(seen);
            let page =
                read(|done| inbox.search_sessions(&which, search, last.as_ref(), wanted, done));
            let page = page.await?;
            seen += if search.is_empty() {
                wanted
            } else {
                page.sessions.len()
            };
            for stored in page.sessions {
                if filters.has(&stored) && (connected.is_none() || stored.owner.is_none()) {
                    let found = merged.entries.entry(stored.key.clone()).or_default();
                    found.stored = Some(stored);
                }
            }
            (last, queries) = (page.last, queries + 1);
            let has_read_enough = seen >= SESSIONS_MAX || queries >= QUERIES_MAX;
            if last.is_none() || merged.entries.len() > limit || has_read_enough {
                break merged.goes_on(last);
            }
        }
    }
    if connected != Some(false) {
        let request = ListClients {
            filters,
            after: after.map(|key| (key.tenant.0, key.client.to_string())),
            limit,
        };
        let answered = match node {
            Some(node) => vec![(node, ask(broker, node, &request).await?)],
            None => {
                let all = ask_all(broker, &request).await;
                missing = all.missing;
                all.answered
            }
        };
        for (_, part) in answered {
            let last = part.items.last().filter(|_| part.has_more);
            merged.goes_on(last.and_then(|last| last.key()));
            for connection in part.items {
                let Some(key) = connection.key() else {
                    continue;
                };
                // During a takeover, two nodes can have the client.
                let known = &mut merged.entries.entry(key).or_default().connection;
                if known.as_ref().is_none_or(|it| it.epoch < connection.epoch) {
                    *known = Some(connection);
                }
            }
        }
    }
    let mut listed = merged.page(limit, missing);
    add_shares_of_groups(broker, listed.entries.iter_mut().map(|(_, found)| found)).await;
    Ok(listed)
}

/// What waits for a group counts as queued for its members. A share that cannot be read is left out, so that a range without
/// a leader does not fail the whole list.
async fn add_shares_of_groups(broker: &Broker, found: impl Iterator<Item = &mut Found>) {
    let inbox = &broker.services.inbox;
    let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
    for Found {
        stored,
        share_of_groups,
        ..
    } in found
    {
        if let Some(stored) = &*stored {
            by_tenant
                .entry(stored.key.tenant)
                .or_default()
                .push((stored, share_of_groups));
        }
    }
    for (tenant, mut sessions) in by_tenant {
        let queues = read(|done| {
            let any =
                move |queues: Result<Vec<_>, _>| done(Ok(queues.is_ok_and(|it| !it.is_empty())));
            inbox.group_queues(Some(tenant), Box::new(any));
        });
        if !queues.await.unwrap_or(false) {
            continue;
        }
        for some in sessions.chunks_mut(AT_ONCE) {
            let shares = join_all(
                some.iter()
                    .map(|(stored, _)| read(|done| inbox.share_of_groups(stored, done))),
            )
            .await;
            for ((_, share), result) in std::iter::zip(some, shares) {
                let Ok(messages) = result else {
                    return;
                };
                **share = messages;
            }
        }
    }
}

/// The connected clients with the most messages that wait to be sent, in that order.
pub async fn slow_subscribers(
    broker: &Broker,
    filters: Filters,
    limit: usize,
) -> Listed<SessionKey, Found> {
    let Answers { answered, missing } = ask_all(broker, &ListSlow { filters, limit }).await;
    let mut all: Vec<_> = answered.into_iter().flat_map(|(_, it)| it.items).collect();
    all.sort_by_key(|connection| Reverse(connection.queued_messages));
    let entries = all.into_iter().take(limit).filter_map(|connection| {
        let key = connection.key()?;
        let connection = Some(connection);
        let stored = None;
        Some((
            key,
            Found {
                connection,
                stored,
                share_of_groups: 0,
            },
        ))
    });
    Listed {
        entries: entries.collect(),
        last: None,
        missing,
    }
}

/// Lists the subscriptions of a tenant, in the order of client ids and filters. With a topic, lists only those that
/// match the topic.
pub async fn list_subscriptions(
    broker: &Broker,
    tenant: TenantNumber,
    filters: Filters,
    topic: Option<&Topic>,
    after: Option<(ClientId, Position)>,
    limit: usize,
) -> Result<Listed<(ClientId, Position), ListedSubscription>, Error> {
    let after = after.map(|(client, position)| match position {
        Position::Filter(filter) => (client, Some(filter)),
        Position::End => (client, None),
    });
    let key = |(client, filter): &(ClientId, _)| {
        let client = client.clone();
        (SessionKey { tenant, client }, Option::clone(filter))
    };
    let of_topic = topic.map(|topic| (tenant, topic));
    let mut merged =
        stored_subscriptions(broker, &filters, of_topic, after.as_ref().map(key), limit).await?;
    let request = ListSubscriptions {
        filters,
        topic: topic.map(ToString::to_string),
        after: after.map(|(client, last)| (client.to_string(), last.map(|it| it.to_string()))),
        limit,
    };
    let Answers { answered, missing } = ask_all(broker, &request).await;
    for (_, part) in answered {
        let mut last = None;
        for (client, encoded) in &part.items {
            if let (Ok(client), Some(subscription)) = (ClientId::new(client), encoded.decode()) {
                let key = (client, Position::Filter(subscription.filter.clone()));
                last = Some(key.clone());
                merged.entries.insert(key, subscription);
            }
        }
        merged.goes_on(last.filter(|_| part.has_more));
    }
    Ok(merged.page(limit, missing))
}

/// The beginning of the list of the subscriptions of persistent sessions.
async fn stored_subscriptions(
    broker: &Broker,
    filters: &Filters,
    topic: Option<(TenantNumber, &Topic)>,
    after: Option<(SessionKey, Option<TopicFilter>)>,
    limit: usize,
) -> Result<Merged<(ClientId, Position), ListedSubscription>, Error> {
    let (inbox, which) = (&broker.services.inbox, filters.sessions());
    // Each session with the filter after which its subscriptions are wanted.
    let mut sessions = Vec::new();
    if let Some((key, Some(filter))) = &after {
        let begun = read(|done| inbox.stored_session(key, done)).await?;
        sessions.extend(begun.map(|session| (session, Some(filter.clone()))));
    }
    let after = after.as_ref().map(|(key, _)| key);
    let (page, per_session) = match topic {
        Some((tenant, topic)) => {
            let wanted = (limit + 1).min(SUBSCRIBERS_MAX);
            let page = stored_subscribers(broker, tenant, topic, &filters.prefix, after, wanted);
            (page.await?, COMPARED_AT_ONCE)
        }
        None => {
            let page = read(|done| inbox.stored_sessions(&which, after, SUBSCRIBERS_MAX, done));
            (page.await?, limit + 1)
        }
    };
    let is_wanted =
        |it: &ListedSubscription| topic.is_none_or(|(_, topic)| it.filter.matches(topic.as_str()));
    sessions.extend(page.sessions.into_iter().map(|session| (session, None)));
    sessions.retain(|(session, _)| filters.has(session));
    let mut merged = Merged::new();
    for chunk in sessions.chunks(AT_ONCE) {
        let mut reads = Vec::new();
        for (session, after) in chunk {
            reads.push(read(|done| {
                inbox.stored_subscriptions(session, after.clone(), per_session, done);
            }));
        }
        for ((session, _), result) in chunk.iter().zip(join_all(reads).await) {
            let (client, (mut subscriptions, last)) = (&session.key.client, result?);
            subscriptions.retain(is_wanted);
            refresh_dormant(broker, session, &mut subscriptions).await;
            for subscription in subscriptions {
                let position = Position::Filter(subscription.filter.clone());
                (merged.entries).insert((client.clone(), position), subscription);
            }
            if last.is_some() || merged.entries.len() > limit {
                let position = last.map_or(Position::End, Position::Filter);
                merged.goes_on(Some((client.clone(), position)));
                return Ok(merged);
            }
        }
    }
    merged.goes_on(page.last.map(|key| (key.client, Position::End)));
    Ok(merged)
}
