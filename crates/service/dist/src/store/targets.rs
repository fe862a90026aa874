//! Puts together the receivers of a topic from the routes of its filters.

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, FilterScope, SubscriptionOptions, TenantNumber, levels};
use hashbrown::HashMap;
use smallvec::{SmallVec, smallvec};

use crate::schema::route_key::{self, ReceiverKey};
use crate::schema::route_value::RouteValue;
use crate::share::GroupRoutes;
use crate::{InboxTarget, LiveTarget, MemberId};

/// The receivers of a topic, grouped by node and by session.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Targets {
    pub(crate) live: SmallVec<[LiveTarget; 1]>,
    pub(crate) inboxes: Vec<InboxTarget>,
    pub(crate) groups: Vec<GroupRoutes>,
}

impl Targets {
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.inboxes.is_empty() && self.groups.is_empty()
    }
}

impl Targets {
    /// Adds the receivers that another range has for the same topic.
    pub(crate) fn join(&mut self, others: Self) {
        for other in others.live {
            match self.live.iter_mut().find(|live| live.node == other.node) {
                Some(live) => live.shards |= other.shards,
                None => self.live.push(other),
            }
        }
        let known = self.inboxes.iter().enumerate();
        let known: HashMap<_, _, ahash::RandomState> = known
            .map(|(at, inbox)| ((inbox.client.clone(), inbox.incarnation), at))
            .collect();
        for other in others.inboxes {
            match known.get(&(other.client.clone(), other.incarnation)) {
                Some(at) => self.inboxes[*at].subscriptions.extend(other.subscriptions),
                None => self.inboxes.push(other),
            }
        }
        self.groups.extend(others.groups); // No group is in two ranges.
    }
}

/// Sessions that are found one by one. If there are more, a table finds them.
const LISTED_MAX: usize = 16;

/// The receivers found so far.
#[derive(Default)]
pub(crate) struct Gathered {
    pub(crate) targets: Targets,
    /// The index of each session among the receivers, if there are many.
    sessions: Option<HashMap<(ClientId, u64), usize, ahash::RandomState>>,
}

impl Gathered {
    /// Adds a route of the filter at `path`. `end` is the rest of the route's key. The groups of this
    /// filter start at index `first_group`.
    pub(crate) fn add(
        &mut self,
        path: &[u8],
        end: &[u8],
        value: RouteValue,
        first_group: usize,
    ) -> Result<(), RecordError> {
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
        let group = self.group(path, scope, first_group)?;
        group.members.push((id, options));
        Ok(())
    }

    /// The group of a row. The rows of a group follow each other.
    fn group(
        &mut self,
        path: &[u8],
        scope: FilterScope<'_>,
        first_group: usize,
    ) -> Result<&mut GroupRoutes, RecordError> {
        let groups = &mut self.targets.groups;
        let latest = groups.get(first_group..).and_then(<[_]>::last);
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
        if let Some(sessions) = &mut self.sessions {
            sessions.insert((client.clone(), incarnation), self.targets.inboxes.len());
        }
        self.targets.inboxes.push(InboxTarget {
            client,
            incarnation,
            subscriptions: smallvec![options],
        });
    }

    fn find_inbox(&mut self, client: &ClientId, incarnation: u64) -> Option<usize> {
        let inboxes = &self.targets.inboxes;
        if inboxes.len() < LISTED_MAX {
            return inboxes
                .iter()
                .position(|inbox| inbox.incarnation == incarnation && inbox.client == *client);
        }
        let sessions = self.sessions.get_or_insert_with(|| {
            let listed = inboxes.iter().enumerate();
            listed
                .map(|(at, inbox)| ((inbox.client.clone(), inbox.incarnation), at))
                .collect()
        });
        sessions.get(&(client.clone(), incarnation)).copied()
    }
}
