//! Persistent members of groups that are connected to other nodes. Each node tells the others which ones it serves,
//! so that publishers everywhere prefer members that are online. These are hints: a message for a member that has
//! just left waits in its queue.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ahash::RandomState;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{ClientId, NodeRef, TenantNumber};
use bytes::Bytes;
use hashbrown::HashMap;

use super::MemberId;
use super::load::{Elsewhere, Loads};
use crate::OtherNodes;

const VERSION: u8 = 1;

/// Members in one message to another node.
const MEMBERS_MAX: usize = 1000;

type Key = (TenantNumber, MemberId);
type Map<K, V> = HashMap<K, V, RandomState>;

/// The persistent members that are connected, here and on other nodes.
#[derive(Default)]
pub(crate) struct OnlineMembers {
    others: OnceLock<Arc<dyn OtherNodes>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Number of connections on this node that serve the member.
    here: Map<Key, u32>,
    elsewhere: Map<NodeRef, Map<Key, Elsewhere>>,
}

/// A connection of a persistent member to this node, until dropped.
pub(super) struct Here {
    all: Arc<OnlineMembers>,
    key: Key,
}

impl std::fmt::Debug for Here {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.key.fmt(f)
    }
}

impl Drop for Here {
    fn drop(&mut self) {
        let mut state = self.all.lock();
        let Some(count) = state.here.get_mut(&self.key) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            state.here.remove(&self.key);
            // Other nodes must get this after the message that the member is online, so the lock is still held.
            self.all.tell_all(&self.key, false);
        }
    }
}

impl OnlineMembers {
    pub(crate) fn share(&self, others: Arc<dyn OtherNodes>) {
        let _ = self.others.set(others);
    }

    /// Tells the other nodes that this one serves the member. `None` if there are none, or for live members: a node
    /// has routes of these only while they are connected.
    pub(super) fn mark_online(
        self: &Arc<Self>,
        tenant: TenantNumber,
        id: &MemberId,
    ) -> Option<Here> {
        self.others.get()?;
        let MemberId::Inbox { .. } = id else {
            return None;
        };
        let key = (tenant, id.clone());
        let mut state = self.lock();
        let count = state.here.entry(key.clone()).or_default();
        *count += 1;
        if *count == 1 {
            self.tell_all(&key, true);
        }
        drop(state);
        Some(Here {
            all: self.clone(),
            key,
        })
    }

    fn tell_all(&self, key: &Key, is_online: bool) {
        if let Some(others) = self.others.get() {
            others.tell_all(encode([key], is_online));
        }
    }

    /// Passes all members that this node serves to `tell`, for a node that has just started.
    pub(crate) fn tell_again(&self, mut tell: impl FnMut(Bytes)) {
        let state = self.lock();
        let here: Vec<&Key> = state.here.keys().collect();
        for some in here.chunks(MEMBERS_MAX) {
            tell(encode(some.iter().copied(), true));
        }
    }

    /// Handles a message of another node.
    pub(crate) fn told(&self, from: NodeRef, members: Bytes, loads: &Loads) {
        let (members, is_online) = match decode(members) {
            Ok(members) => members,
            Err(error) => {
                return tracing::error!(node = %from.id, %error, "could not decode another node's list of members of shared subscriptions");
            }
        };
        let mut state = self.lock();
        let known = state.elsewhere.entry(from).or_default();
        for (tenant, id) in members {
            if is_online {
                let load = loads.of(tenant, &id);
                known.insert((tenant, id), Elsewhere::new(load));
            } else {
                known.remove(&(tenant, id));
            }
        }
    }

    /// Forgets the members on nodes that have ended.
    pub(crate) fn forget(&self, is_lost: impl Fn(&NodeRef) -> bool) {
        self.lock().elsewhere.retain(|node, _| !is_lost(node));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic halfway through a change, so a poisoned lock is safe to use.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(message, repeated, tag = "1")]
    members: Vec<MemberRecord>,
    #[prost(bool, tag = "2")]
    is_online: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MemberRecord {
    #[prost(uint64, tag = "1")]
    tenant: u64,
    #[prost(string, tag = "2")]
    client: String,
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
}

fn encode<'a>(members: impl IntoIterator<Item = &'a Key>, is_online: bool) -> Bytes {
    let members = members.into_iter().filter_map(|(tenant, id)| match id {
        MemberId::Inbox {
            client,
            incarnation,
        } => Some(MemberRecord {
            tenant: tenant.0,
            client: client.to_string(),
            incarnation: *incarnation,
        }),
        MemberId::Live(_) => None,
    });
    let members = members.collect();
    record::encode(VERSION, &Record { members, is_online })
}

fn decode(bytes: Bytes) -> Result<(Vec<Key>, bool), RecordError> {
    let Record { members, is_online } = record::decode(bytes, VERSION)?;
    let member = |record: MemberRecord| {
        let client = ClientId::new(&record.client).map_err(|_| RecordError::Invalid("client"))?;
        let incarnation = record.incarnation;
        let id = MemberId::Inbox {
            client,
            incarnation,
        };
        Ok((TenantNumber(record.tenant), id))
    };
    let members: Result<Vec<Key>, RecordError> = members.into_iter().map(member).collect();
    Ok((members?, is_online))
}

/// Fuzz check of messages about members.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &Bytes) {
    bifrust_model::fuzz::check_record(bytes, decode, |(members, is_online)| {
        encode(members, *is_online)
    });
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId};

    use super::*;

    const TENANT: TenantNumber = TenantNumber(1);

    /// Passes what one node tells on to another one.
    struct Line {
        from: NodeRef,
        to: Arc<Node>,
    }

    #[derive(Default)]
    struct Node {
        loads: Loads,
        online_members: Arc<OnlineMembers>,
    }

    impl OtherNodes for Line {
        fn send(&self, _: NodeRef, _: Bytes) {}

        fn is_up(&self, _: &NodeRef) -> bool {
            true
        }

        fn tell_all(&self, members: Bytes) {
            (self.to.online_members).told(self.from, members, &self.to.loads);
        }
    }

    #[test]
    fn a_member_is_online_on_other_nodes_while_one_of_its_connections_lasts() {
        let from = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        };
        let (here, there) = (Arc::new(Node::default()), Arc::new(Node::default()));
        let line = Line {
            from,
            to: there.clone(),
        };
        here.online_members.share(Arc::new(line));
        let id = MemberId::Inbox {
            client: ClientId::new("c").unwrap(),
            incarnation: 7,
        };
        let load = there.loads.of(TENANT, &id);
        let first = here.online_members.mark_online(TENANT, &id);
        assert!(load.is_online());
        let second = here.online_members.mark_online(TENANT, &id);
        drop(first);
        assert!(load.is_online());
        drop(second);
        assert!(!load.is_online());

        let _third = here.online_members.mark_online(TENANT, &id);
        there.online_members.forget(|node| *node == from);
        assert!(!load.is_online());
        (here.online_members)
            .tell_again(|members| there.online_members.told(from, members, &there.loads));
        assert!(load.is_online());
    }
}
