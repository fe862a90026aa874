//! Members of groups that are connected to other nodes. Each node tells the others which ones it serves and whether
//! they keep up, so that publishers everywhere prefer members that are online and ready. These are hints: a message for
//! a persistent member that has just left waits in its queue.

use std::sync::{Arc, OnceLock};

use ahash::RandomState;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{ClientId, NodeRef, TenantNumber};
use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use super::load::{Elsewhere, Loads, Readiness, Status};
use super::{GroupSet, LiveMember, MemberId};
use crate::OtherNodes;

const VERSION: u8 = 1;

/// Members in one message to another node.
const MEMBERS_MAX: usize = 1000;

type Key = (TenantNumber, MemberId);
type Map<K, V> = HashMap<K, V, RandomState>;

/// The members that are connected, here and on other nodes.
#[derive(Default)]
pub(crate) struct OnlineMembers {
    others: OnceLock<Arc<dyn OtherNodes>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    here: Map<Key, Served>,
    elsewhere: Map<NodeRef, Map<Key, Elsewhere>>,
}

/// A member that other nodes have been told of.
#[derive(Default)]
struct Served {
    /// Number of connections on this node that serve the member.
    connections: u32,
    status: Status,
}

/// A connection of a member to this node, until dropped.
pub(super) struct Here {
    all: Arc<OnlineMembers>,
    key: Key,
}

impl std::fmt::Debug for Here {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.key.fmt(f)
    }
}

impl Here {
    /// Tells the other nodes the member's status.
    pub(super) fn tell(&self, status: Status) {
        let mut state = self.all.lock();
        let served = state.here.entry(self.key.clone()).or_insert(Served {
            connections: 1,
            status,
        });
        served.status = status;
        self.all.tell_all(&self.key, Some(status));
    }
}

impl Drop for Here {
    fn drop(&mut self) {
        let mut state = self.all.lock();
        let Some(served) = state.here.get_mut(&self.key) else {
            return;
        };
        served.connections -= 1;
        if served.connections == 0 {
            state.here.remove(&self.key);
            // Other nodes must get this after the message that the member is online, so the lock is still held.
            self.all.tell_all(&self.key, None);
        }
    }
}

impl OnlineMembers {
    pub(crate) fn share(&self, others: Arc<dyn OtherNodes>) {
        let _ = self.others.set(others);
    }

    /// Tells the other nodes that this one serves the member; `None` if there are no other nodes. They are told of a live
    /// member only once it falls behind, because its route shows that it is connected.
    pub(super) fn mark_online(
        self: &Arc<Self>,
        tenant: TenantNumber,
        id: &MemberId,
    ) -> Option<Here> {
        self.others.get()?;
        let key = (tenant, id.clone());
        if let MemberId::Inbox { .. } = id {
            let mut state = self.lock();
            let served = state.here.entry(key.clone()).or_default();
            served.connections += 1;
            served.status = Status::default();
            self.tell_all(&key, Some(Status::default()));
        }
        Some(Here {
            all: self.clone(),
            key,
        })
    }

    /// `status` is `None` for a member that has left.
    fn tell_all(&self, key: &Key, status: Option<Status>) {
        if let Some(others) = self.others.get() {
            let member = (key, status.unwrap_or_default());
            others.tell_all(encode(
                [member],
                if status.is_some() {
                    News::Online
                } else {
                    News::Left
                },
            ));
        }
    }

    /// Passes all members that this node serves to `tell`, for a node that may have missed news of them.
    pub(crate) fn tell_again(&self, mut tell: impl FnMut(Bytes)) {
        let state = self.lock();
        let here = state.here.iter().map(|(key, it)| (key, it.status));
        let here = Vec::from_iter(here);
        let mut parts = here.chunks(MEMBERS_MAX);
        tell(encode(
            parts.next().into_iter().flatten().copied(),
            News::Only,
        ));
        parts.for_each(|some| tell(encode(some.iter().copied(), News::Online)));
    }

    /// Handles a message of another node.
    pub(crate) fn told(&self, from: NodeRef, members: Bytes, loads: &Loads) {
        let (members, news) = match decode(members, from) {
            Ok(members) => members,
            Err(error) => {
                return tracing::error!(node = %from.id, %error, "could not decode another node's list of members of shared subscriptions");
            }
        };
        let mut state = self.lock();
        let known = state.elsewhere.entry(from).or_default();
        // Kept until the end, so that members that stay never seem absent.
        let _replaced = (news == News::Only).then(|| std::mem::take(known));
        for (key, status) in members {
            if news != News::Left {
                let load = loads.of(key.0, &key.1);
                known.insert(key, Elsewhere::new(load, status));
            } else {
                known.remove(&key);
            }
        }
    }

    /// Forgets the members on nodes that have ended.
    pub(crate) fn forget(&self, is_lost: impl Fn(&NodeRef) -> bool) {
        self.lock().elsewhere.retain(|node, _| !is_lost(node));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// What a message says about its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    Left,
    Online,
    /// They are online, and all other members of the sending node have left.
    Only,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(message, repeated, tag = "1")]
    members: Vec<MemberRecord>,
    #[prost(bool, tag = "2")]
    is_online: bool,
    /// Live members of the sending node.
    #[prost(message, repeated, tag = "3")]
    live: Vec<LiveRecord>,
    #[prost(bool, tag = "4")]
    replaces_all: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MemberRecord {
    #[prost(uint64, tag = "1")]
    tenant: u64,
    #[prost(string, tag = "2")]
    client: String,
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
    #[prost(uint32, tag = "4")]
    readiness: u32,
    #[prost(fixed64, tag = "5")]
    dormant: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LiveRecord {
    #[prost(uint64, tag = "1")]
    tenant: u64,
    #[prost(uint32, tag = "2")]
    shard: u32,
    #[prost(uint32, tag = "3")]
    slot: u32,
    #[prost(uint32, tag = "4")]
    generation: u32,
    #[prost(uint32, tag = "5")]
    readiness: u32,
}

fn encode<'a>(members: impl IntoIterator<Item = (&'a Key, Status)>, news: News) -> Bytes {
    let mut all = Record {
        is_online: news != News::Left,
        replaces_all: news == News::Only,
        ..Record::default()
    };
    for ((TenantNumber(tenant), id), status) in members {
        let (tenant, readiness) = (*tenant, status.readiness as u32);
        match id {
            MemberId::Inbox {
                client,
                incarnation,
            } => all.members.push(MemberRecord {
                tenant,
                client: client.to_string(),
                incarnation: *incarnation,
                readiness,
                dormant: status.dormant.0,
            }),
            MemberId::Live(live) => all.live.push(LiveRecord {
                tenant,
                shard: live.shard.into(),
                slot: live.slot,
                generation: live.generation,
                readiness,
            }),
            MemberId::Queue(_) => {}
        }
    }
    record::encode(VERSION, &all)
}

type Told = (Vec<(Key, Status)>, News);

fn decode(bytes: Bytes, node: NodeRef) -> Result<Told, RecordError> {
    let all: Record = record::decode(bytes, VERSION)?;
    let mut members = Vec::new();
    for record in all.members {
        let id = MemberId::Inbox {
            client: ClientId::new(&record.client).map_err(|_| RecordError::Invalid("client"))?,
            incarnation: record.incarnation,
        };
        let status = Status {
            readiness: Readiness::of_number(record.readiness),
            dormant: GroupSet(record.dormant),
        };
        members.push(((TenantNumber(record.tenant), id), status));
    }
    for record in all.live {
        let id = MemberId::Live(LiveMember {
            node,
            shard: u16::try_from(record.shard).map_err(|_| RecordError::Invalid("shard"))?,
            slot: record.slot,
            generation: record.generation,
        });
        let status = Status {
            readiness: Readiness::of_number(record.readiness),
            dormant: GroupSet::default(),
        };
        members.push(((TenantNumber(record.tenant), id), status));
    }
    let news = match (all.is_online, all.replaces_all) {
        (false, _) => News::Left,
        (true, false) => News::Online,
        (true, true) => News::Only,
    };
    Ok((members, news))
}

/// Fuzz check of messages about members.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &Bytes) {
    let node = NodeRef {
        id: bifrust_model::NodeId(1),
        incarnation: bifrust_model::Incarnation(1),
    };
    let decode = |bytes| decode(bytes, node);
    bifrust_model::fuzz::check_record(bytes, decode, |(members, news): &Told| {
        encode(members.iter().map(|(key, it)| (key, *it)), *news)
    });
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId, TopicFilter};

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

    #[test]
    fn a_repeated_list_removes_the_members_that_have_left() {
        let from = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        };
        let ids = ["left", "stayed"].map(|name| MemberId::Inbox {
            client: ClientId::new(name).unwrap(),
            incarnation: 7,
        });
        let (here, there) = (Node::default(), Node::default());
        // The other node hears only the repeated lists.
        here.online_members.share(Arc::new(Line {
            from,
            to: Arc::default(),
        }));
        let repeat = || {
            (here.online_members)
                .tell_again(|members| there.online_members.told(from, members, &there.loads));
            ids.each_ref()
                .map(|id| there.loads.of(TENANT, id).is_online())
        };
        let [left, stayed] = ids
            .each_ref()
            .map(|id| here.online_members.mark_online(TENANT, id));
        assert_eq!(repeat(), [true, true]);
        drop(left);
        assert_eq!(repeat(), [false, true]);
        drop(stayed);
        assert_eq!(repeat(), [false, false]);
    }

    #[test]
    fn other_nodes_learn_the_status_of_a_member_of_either_kind() {
        let node = |id| NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        let (here, there) = (Arc::new(Node::default()), Arc::new(Node::default()));
        there.loads.share(node(2));
        let (from, to) = (node(1), there.clone());
        here.online_members.share(Arc::new(Line { from, to }));
        let persistent = MemberId::Inbox {
            client: ClientId::new("c").unwrap(),
            incarnation: 7,
        };
        let live = MemberId::Live(LiveMember {
            node: from,
            shard: 1,
            slot: 2,
            generation: 3,
        });
        let groups = ["$share/g/a", "$share/g/b"].map(|it| TopicFilter::new(it.into()).unwrap());
        let mut online = here
            .loads
            .mark_online(TENANT, &persistent, &here.online_members);
        online.set_dormant(&groups[..1]);
        online.set_readiness(Readiness::Behind);
        let load = there.loads.of(TENANT, &persistent);
        let seen = groups.map(|it| load.readiness_in(GroupSet::of([&it])));
        assert_eq!(seen, [None, Some(Readiness::Behind)]);
        drop(online);
        for id in [persistent, live] {
            let online = here.loads.mark_online(TENANT, &id, &here.online_members);
            for readiness in [Readiness::Stalled, Readiness::Behind, Readiness::Ready] {
                online.set_readiness(readiness);
                assert_eq!(there.loads.of(TENANT, &id).readiness(), Some(readiness));
            }
        }
        assert!(there.online_members.lock().elsewhere[&from].is_empty());
    }
}
