//! Puts together the receivers of a topic from the routes of its filters.

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, FilterScope, SubscriptionOptions, TenantNumber, levels};
use hashbrown::HashTable;
use smallvec::SmallVec;

use crate::schema::route_key::{self, ReceiverKey};
use crate::schema::route_value::RouteValue;
use crate::share::GroupRoutes;
use crate::{InboxTarget, LiveTarget, MemberId};

/// The receivers of a topic, grouped by node and by session.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Targets {
    pub(crate) live: SmallVec<LiveTarget, 1>,
    pub(crate) inboxes: Vec<InboxTarget>,
    pub(crate) groups: Vec<GroupRoutes>,
}

impl Targets {
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.inboxes.is_empty() && self.groups.is_empty()
    }
}

/// Sessions that are found one by one. If there are more, a table finds them.
const LISTED_MAX: usize = 16;

/// The receivers found so far.
#[derive(Default)]
pub(crate) struct Gathered {
    pub(crate) targets: Targets,
    routes: usize,
    /// The numbers of sessions and groups before the current filter. A filter has each of them only once.
    earlier_sessions: usize,
    earlier_groups: usize,
    /// The indexes of the earlier sessions, if there are many.
    sessions: Option<Box<(HashTable<u32>, ahash::RandomState)>>,
}

impl Gathered {
    /// The following routes are those of another filter.
    pub(crate) fn begin_filter(&mut self) {
        self.earlier_sessions = self.targets.inboxes.len();
        self.earlier_groups = self.targets.groups.len();
    }

    /// Number of routes that were added.
    pub(crate) fn routes(&self) -> usize {
        self.routes
    }

    /// Adds a route of the filter at `path`. `end` is the rest of the route's key.
    pub(crate) fn add(
        &mut self,
        path: &[u8],
        end: &[u8],
        value: RouteValue,
    ) -> Result<(), RecordError> {
        self.routes += 1;
        let (scope, receiver) =
            route_key::decode_end(end).ok_or(RecordError::Invalid("receiver"))?;
        let is_plain = scope == FilterScope::Plain;
        let (id, options) = match (receiver, value) {
            (ReceiverKey::Live(node), RouteValue::Shards(shards)) if is_plain => {
                let mut live = self.targets.live.iter_mut();
                match live.find(|target| target.node == node) {
                    Some(target) => target.shards |= shards,
                    None => self.targets.live.push(LiveTarget { node, shards }),
                }
                return Ok(());
            }
            (
                ReceiverKey::Inbox {
                    client,
                    incarnation,
                },
                RouteValue::Options(options),
            ) => {
                if is_plain {
                    self.add_inbox(client, incarnation, options);
                    return Ok(());
                }
                let id = MemberId::Inbox {
                    client,
                    incarnation,
                };
                (id, options)
            }
            (ReceiverKey::Member(session), RouteValue::Options(options)) if !is_plain => {
                (MemberId::Live(session), options)
            }
            (ReceiverKey::Queue, RouteValue::Options(options)) if !is_plain => {
                (MemberId::Queue(0), options)
            }
            _ => return Err(RecordError::Invalid("receiver of a group")),
        };
        let group = self.group(path, scope)?;
        group.members.push((id, options));
        Ok(())
    }

    /// The group of a row. The rows of a group follow each other.
    fn group(
        &mut self,
        path: &[u8],
        scope: FilterScope<'_>,
    ) -> Result<&mut GroupRoutes, RecordError> {
        let groups = &mut self.targets.groups;
        let latest = groups.get(self.earlier_groups..).and_then(<[_]>::last);
        if latest.is_none_or(|latest| latest.filter.scope() != scope) {
            let (plain, _) = path
                .get(size_of::<TenantNumber>()..)
                .and_then(levels::split_name)
                .ok_or(RecordError::Invalid("filter"))?;
            let filter = route_key::scoped(scope, plain);
            groups.push(GroupRoutes {
                filter: filter.ok_or(RecordError::Invalid("shared filter"))?,
                members: Vec::new(),
            });
        }
        groups.last_mut().ok_or(RecordError::Invalid("group"))
    }

    fn add_inbox(&mut self, client: ClientId, incarnation: u64, options: SubscriptionOptions) {
        if let Some(at) = self.find_inbox(&client, incarnation) {
            return self.targets.inboxes[at].subscriptions.push(options);
        }
        self.targets.inboxes.push(InboxTarget {
            client,
            incarnation,
            subscriptions: SmallVec::from([options]),
        });
    }

    fn find_inbox(&mut self, client: &ClientId, incarnation: u64) -> Option<usize> {
        let earlier = self.targets.inboxes.get(..self.earlier_sessions)?;
        let is_same = |it: &InboxTarget| it.incarnation == incarnation && it.client == *client;
        if earlier.len() < LISTED_MAX {
            return earlier.iter().position(is_same);
        }
        let (table, hasher) = &mut **self.sessions.get_or_insert_default();
        let hash = |at: &u32| hasher.hash_one(&earlier[*at as usize].client);
        table.reserve(earlier.len() - table.len(), hash);
        for at in table.len() as u32..earlier.len() as u32 {
            table.insert_unique(hash(&at), at, hash);
        }
        let found = table.find(hasher.hash_one(client), |at| {
            is_same(&earlier[*at as usize])
        });
        found.map(|at| *at as usize)
    }
}
