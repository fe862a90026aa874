//! Lists the members of shared groups: the routes say who they are, their nodes and sessions what waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_dist::{MemberId, MemberPage};
use bifrust_model::{NodeId, SessionKey, TenantNumber, TopicFilter};
use bifrust_session_dict::ConnectionRef;
use bytes::Bytes;
use futures_util::future::join_all;

use super::ask::read;
use super::find::Found;
use super::requests::{ClientAt, Place};
use crate::broker::Broker;
use crate::error::Error;
use crate::nodes::NoAnswer;
use crate::outage::{self, answer};

/// Maximum number of pages of routes that one request searches.
const PAGES_MAX: usize = 16;

/// Number of members that are looked up at once.
const AT_ONCE: usize = 16;

const READ_WITHIN: Duration = Duration::from_secs(15);

/// A page of members.
pub struct Members {
    /// Each with the filter of its group.
    pub found: Vec<(TopicFilter, Found)>,
    /// The position at which the list goes on.
    pub next: Option<Bytes>,
    /// The nodes that did not say what waits for their members.
    pub missing: Vec<(NodeId, NoAnswer)>,
}

/// Reads up to `limit` members.
pub async fn list_members(
    broker: &Broker,
    tenant: TenantNumber,
    position: Bytes,
    limit: usize,
) -> Result<Members, Error> {
    let (mut members, mut next) = (Vec::new(), Some(position));
    for _ in 0..PAGES_MAX {
        let Some(from) = next.as_ref().filter(|_| members.len() < limit) else {
            break;
        };
        let left = limit - members.len();
        let page = answer(outage::ROUTES, READ_WITHIN, |done| {
            broker.services.dist.group_members(tenant, from, left, done)
        });
        let page: MemberPage = (page.await.and_then(Result::ok)).ok_or_else(|| {
            Error::unavailable("the subscription routes cannot be read now; try again")
        })?;
        members.extend(page.members);
        next = page.next;
    }
    let (mut listed, mut missing) = (Vec::new(), BTreeMap::new());
    for chunk in members.chunks(AT_ONCE) {
        let found = join_all(chunk.iter().map(|(_, member)| find(broker, tenant, member))).await;
        for ((filter, _), found) in chunk.iter().zip(found) {
            let (found, silent) = found?;
            listed.push((filter.clone(), found));
            missing.extend(silent);
        }
    }
    Ok(Members {
        found: listed,
        next,
        missing: missing.into_iter().collect(),
    })
}

/// Finds nothing of a member that has just left. Also returns its node if that does not answer.
async fn find(
    broker: &Broker,
    tenant: TenantNumber,
    member: &MemberId,
) -> Result<(Found, Option<(NodeId, NoAnswer)>), Error> {
    let mut found = Found::default();
    let connection = match member {
        MemberId::Queue(_) => None,
        MemberId::Live(live) => Some(ConnectionRef {
            node: live.node,
            shard: live.shard,
            slot: live.slot,
            generation: live.generation,
        }),
        MemberId::Inbox {
            client,
            incarnation,
        } => {
            let key = SessionKey {
                tenant,
                client: client.clone(),
            };
            let stored = read(|done| broker.services.inbox.stored_session(&key, done)).await?;
            found.stored = stored.filter(|it| it.incarnation == *incarnation);
            found.stored.as_ref().and_then(|it| it.owner)
        }
    };
    let Some(place) = connection.map(Place::from) else {
        return Ok((found, None));
    };
    let answer = broker.nodes.ask(place.node(), &ClientAt { place }).await;
    match answer.and_then(|answer| answer.map_err(|_| NoAnswer::Unsupported)) {
        Ok(connection) => found.connection = connection.filter(|it| it.tenant_number == tenant.0),
        Err(why) => return Ok((found, Some((place.node(), why)))),
    }
    Ok((found, None))
}
