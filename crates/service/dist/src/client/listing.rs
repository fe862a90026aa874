//! Lists routes: the members of a tenant's shared groups for operators, and the routes of all persistent sessions.

use bifrust_kv::QueryError;
use bifrust_model::{Hlc, SessionKey, TenantNumber, TopicFilter};
use bifrust_storage::KEY_BYTES_MAX;
use bytes::Bytes;

use super::Dist;
use crate::schema::inbox_route::InboxRoute;
use crate::schema::route_key::{self, ReceiverKey};
use crate::store::{Answer, Page, PageQuery, Query};
use crate::{MatchError, MemberId, Then};

/// Maximum number of routes that are read for one page, and the size of their keys in bytes.
const ROWS_MAX: usize = 4096;
const BYTES_MAX: usize = 512 << 10;

/// Members of groups. Those of one group follow each other.
#[derive(Debug, Default)]
pub struct MemberPage {
    /// The filter of each group, with a member. There may be none although the list goes on.
    pub members: Vec<(TopicFilter, MemberId)>,
    /// The position at which the list goes on.
    pub next: Option<Bytes>,
}

/// A stored route to a persistent session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRoute {
    /// The tenant and the client identifier of the session.
    pub session: SessionKey,
    /// The session's incarnation.
    pub incarnation: u64,
    /// The filter of the subscription.
    pub filter: TopicFilter,
    /// The stamp of the change that stored the route.
    pub stamp: Hlc,
}

/// Routes to persistent sessions, and the key at which the list goes on.
pub type SessionRoutes = (Vec<SessionRoute>, Option<Bytes>);

impl Dist {
    /// Reads a page of the routes to the persistent sessions of all tenants. The first page begins at the empty key.
    pub fn session_routes(&self, from: Bytes, done: Then<Result<SessionRoutes, MatchError>>) {
        let query = Query::Page(PageQuery {
            // A page ends with the routes of this tenant, and no tenant follows it.
            tenant: TenantNumber(u64::MAX),
            from: from.clone(),
            rows_max: ROWS_MAX,
            bytes_max: BYTES_MAX,
        });
        let answered = move |answer: Result<(_, Option<Bytes>), QueryError>| {
            done(match answer {
                Ok((Answer::Page(Page { rows, next }), range_end)) => {
                    let routes = rows.into_iter().filter_map(session_route);
                    Ok((routes.collect(), next.or(range_end)))
                }
                Ok(_) => Err(MatchError::Failed),
                Err(error) => Err(error.into()),
            });
        };
        self.0.range.ask_range(&from, query, Box::new(answered));
    }

    /// Reads up to `limit` members. The first page has the empty position.
    pub fn group_members(
        &self,
        tenant: TenantNumber,
        position: &[u8],
        limit: usize,
        done: Then<Result<MemberPage, MatchError>>,
    ) {
        let mut from = [&tenant.key()[..], position].concat();
        from.truncate(KEY_BYTES_MAX);
        let query = Query::Page(PageQuery {
            tenant,
            from: from.clone().into(),
            rows_max: ROWS_MAX,
            bytes_max: BYTES_MAX,
        });
        let answered = move |answer: Result<(_, Option<Bytes>), QueryError>| {
            done(match answer {
                Ok((Answer::Page(mut page), range_end)) => {
                    let range_end = range_end.filter(|end| end.starts_with(&tenant.key()));
                    page.next = page.next.or(range_end);
                    Ok(members_of(page, limit))
                }
                Ok(_) => Err(MatchError::Failed),
                Err(error) => Err(error.into()),
            });
        };
        self.0.range.ask_range(&from, query, Box::new(answered));
    }
}

fn members_of(Page { rows, mut next }: Page, limit: usize) -> MemberPage {
    let mut members = Vec::new();
    for (key, _) in rows {
        let Some(route) = route_key::decode(&key).filter(|it| it.filter.is_shared()) else {
            continue;
        };
        if members.len() == limit {
            next = Some(key);
            break;
        }
        let member = match route.receiver {
            ReceiverKey::Member(session) => MemberId::Live(session),
            ReceiverKey::Inbox {
                client,
                incarnation,
            } => MemberId::Inbox {
                client,
                incarnation,
            },
            ReceiverKey::Live(_) | ReceiverKey::Queue => continue,
        };
        members.push((route.filter, member));
    }
    let next = next.map(|key| key.slice(size_of::<TenantNumber>()..));
    MemberPage { members, next }
}

fn session_route((key, value): (Bytes, Bytes)) -> Option<SessionRoute> {
    let route = route_key::decode(&key)?;
    let ReceiverKey::Inbox {
        client,
        incarnation,
    } = route.receiver
    else {
        return None;
    };
    let tenant = route.tenant;
    Some(SessionRoute {
        session: SessionKey { tenant, client },
        incarnation,
        filter: route.filter,
        stamp: InboxRoute::decode(value).ok()?.stamp,
    })
}
