//! Lists routes: the members of a tenant's shared groups for operators, and the routes of all persistent sessions
//! and queues.

use bifrust_kv::QueryError;
use bifrust_model::{Hlc, SessionKey, TenantNumber, TopicFilter, levels};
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

/// A page of the routes that outlive the processes of nodes.
#[derive(Debug, Default)]
pub struct DurableRoutes {
    /// The routes to persistent sessions.
    pub sessions: Vec<SessionRoute>,
    /// The groups that have a route to their queue.
    pub queues: Vec<(TenantNumber, TopicFilter)>,
    /// The key at which the list goes on.
    pub next: Option<Bytes>,
}

impl DurableRoutes {
    fn add(&mut self, key: &Bytes, value: Bytes) -> Option<()> {
        let route = route_key::decode(key)?;
        let (tenant, filter) = (route.tenant, route.filter);
        match route.receiver {
            ReceiverKey::Inbox {
                client,
                incarnation,
            } => self.sessions.push(SessionRoute {
                session: SessionKey { tenant, client },
                incarnation,
                filter,
                stamp: InboxRoute::decode(value).ok()?.stamp,
            }),
            ReceiverKey::Queue => self.queues.push((tenant, filter)),
            ReceiverKey::Live(_) | ReceiverKey::Member(_) => {}
        }
        Some(())
    }
}

impl Dist {
    /// Reads a page of the routes to the persistent sessions and queues of all tenants. The first page begins at the empty key.
    pub fn durable_routes(&self, from: Bytes, done: Then<Result<DurableRoutes, MatchError>>) {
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
                    let mut routes = DurableRoutes {
                        next: next.or(range_end),
                        ..DurableRoutes::default()
                    };
                    for (key, value) in rows {
                        routes.add(&key, value);
                    }
                    Ok(routes)
                }
                Ok(_) => Err(MatchError::Failed),
                Err(error) => Err(error.into()),
            });
        };
        self.0.range.ask_range(&from, query, Box::new(answered));
    }

    /// Finds the tenant's first filter that begins with `$`, without its shared prefix, and has a first level behind `after`.
    pub fn next_dollar_filter(
        &self,
        tenant: TenantNumber,
        after: Option<&str>,
        done: Then<Result<Option<TopicFilter>, MatchError>>,
    ) {
        let mut from = [&tenant.key()[..], after.unwrap_or("$").as_bytes()].concat();
        from.extend(after.map(|_| levels::FIRST));
        self.clone().read_dollar_filter(tenant, from.into(), done);
    }

    fn read_dollar_filter(
        self,
        tenant: TenantNumber,
        from: Bytes,
        done: Then<Result<Option<TopicFilter>, MatchError>>,
    ) {
        let prefix = [&tenant.key()[..], &b"$"[..]].concat();
        let query = Query::Page(PageQuery {
            tenant,
            from: from.clone(),
            rows_max: 1,
            bytes_max: BYTES_MAX,
        });
        let dist = self.clone();
        let answered = move |answer: Result<(_, Option<Bytes>), QueryError>| match answer {
            Ok((Answer::Page(page), range_end)) => match (page.rows.first(), range_end) {
                (Some((key, _)), _) if key.starts_with(&prefix) => {
                    let route = route_key::decode(key).ok_or(MatchError::Failed);
                    done(route.map(|it| Some(it.filter)));
                }
                (None, Some(end)) if end.starts_with(&prefix) => {
                    self.read_dollar_filter(tenant, end, done);
                }
                _ => done(Ok(None)),
            },
            Ok(_) => done(Err(MatchError::Failed)),
            Err(error) => done(Err(error.into())),
        };
        dist.0.range.ask_range(&from, query, Box::new(answered));
    }

    /// Reads the members of one group. `found` has those of the pages before `position`.
    fn read_group(
        self,
        group: (TenantNumber, TopicFilter),
        position: &[u8],
        mut found: Vec<MemberId>,
        done: Then<Result<Vec<MemberId>, MatchError>>,
    ) {
        // Pages grow, so that a small group reads few routes of other subscriptions.
        let (dist, tenant, limit) = (self.clone(), group.0, found.len().clamp(16, ROWS_MAX));
        let read = move |page: Result<MemberPage, _>| {
            let MemberPage { members, next } = match page {
                Ok(page) => page,
                Err(error) => return done(Err(error)),
            };
            let is_own = |(filter, _): &(TopicFilter, _)| *filter == group.1;
            let may_go_on = members.last().is_some_and(is_own);
            found.extend(
                members
                    .into_iter()
                    .take_while(is_own)
                    .map(|(_, member)| member),
            );
            match next.filter(|_| may_go_on) {
                Some(next) => self.read_group(group, &next, found, done),
                None => done(Ok(found)),
            }
        };
        dist.read_members(tenant, position, (limit, limit), Box::new(read));
    }

    /// Reads all members of one group.
    pub fn members_of_group(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        done: Then<Result<Vec<MemberId>, MatchError>>,
    ) {
        let prefix = route_key::prefix(tenant, filter);
        self.clone().read_group(
            (tenant, filter.clone()),
            &prefix[size_of::<TenantNumber>()..],
            Vec::new(),
            done,
        );
    }

    /// Reads up to `limit` members. The first page has the empty position.
    pub fn group_members(
        &self,
        tenant: TenantNumber,
        position: &[u8],
        limit: usize,
        done: Then<Result<MemberPage, MatchError>>,
    ) {
        self.read_members(tenant, position, (limit, ROWS_MAX), done);
    }

    fn read_members(
        &self,
        tenant: TenantNumber,
        position: &[u8],
        (limit, rows_max): (usize, usize),
        done: Then<Result<MemberPage, MatchError>>,
    ) {
        let mut from = [&tenant.key()[..], position].concat();
        from.truncate(KEY_BYTES_MAX);
        let query = Query::Page(PageQuery {
            tenant,
            from: from.clone().into(),
            rows_max,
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
