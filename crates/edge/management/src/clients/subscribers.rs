//! Finds the persistent sessions that subscribe to a topic. The routes name them, so no other session is read.

use std::collections::BTreeSet;
use std::time::Duration;

use bifrust_dist::{Matched, MemberId};
use bifrust_inbox::SessionPage;
use bifrust_model::{ClientId, SessionKey, TenantNumber, Topic};
use futures_util::future::join_all;

use super::ask::{AT_ONCE, read};
use crate::broker::Broker;
use crate::error::Error;
use crate::outage::{self, answer};

const MATCH_WITHIN: Duration = Duration::from_secs(15);

/// Reads the first `limit` of those sessions that follow `after` and whose client ids start with `prefix`.
pub(super) async fn stored_subscribers(
    broker: &Broker,
    tenant: TenantNumber,
    topic: &Topic,
    prefix: &str,
    after: Option<&SessionKey>,
    limit: usize,
) -> Result<SessionPage, Error> {
    let (dist, inbox) = (&broker.services.dist, &broker.services.inbox);
    let matched = answer(outage::ROUTES, MATCH_WITHIN, |done| {
        dist.match_topic(tenant, topic, done)
    });
    let matched = (matched.await.and_then(Result::ok)).ok_or_else(|| {
        Error::unavailable("the subscription routes cannot be read now; try again")
    })?;
    let (after, mut first) = (after.map(|key| &key.client), BTreeSet::new());
    for client in clients_of(&matched) {
        if Some(client) > after && client.as_str().starts_with(prefix) {
            first.insert(client);
        }
        if first.len() > limit {
            first.pop_last();
        }
    }
    let key = |client: &ClientId| SessionKey {
        tenant,
        client: client.clone(),
    };
    let keys: Vec<_> = first.into_iter().map(key).collect();
    let mut sessions = Vec::new();
    for chunk in keys.chunks(AT_ONCE) {
        let mut reads = Vec::new();
        for key in chunk {
            reads.push(read(|done| inbox.stored_session(key, done)));
        }
        for session in join_all(reads).await {
            sessions.extend(session?);
        }
    }
    let last = keys.last().filter(|_| keys.len() == limit).cloned();
    Ok(SessionPage { sessions, last })
}

/// The client ids of the persistent sessions among the receivers and the members of groups. An id may repeat.
fn clients_of(matched: &Matched) -> impl Iterator<Item = &ClientId> {
    let members = matched.groups.iter().flat_map(|group| &group.members);
    let members = members.filter_map(|member| match &member.id {
        MemberId::Inbox { client, .. } => Some(client),
        MemberId::Live(_) | MemberId::Queue(_) => None,
    });
    (matched.inboxes.iter().map(|inbox| &inbox.client)).chain(members)
}
