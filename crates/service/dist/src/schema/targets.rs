//! The receivers of a topic, as part of an answer. Each is encoded as in the keys of its routes.

use bifrust_model::record::RecordError;
use bifrust_model::{SubscriptionOptions, TopicFilter};
use bytes::Bytes;

use super::route_key::{self, ReceiverKey};
use super::route_value::{pack_options, unpack_options};
use crate::share::GroupRoutes;
use crate::store::Targets;
use crate::{InboxTarget, LiveTarget, MemberId};

/// The encoding of [`Targets`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TargetsRecord {
    #[prost(message, repeated, tag = "1")]
    live: Vec<ReceiverRecord>,
    #[prost(message, repeated, tag = "2")]
    inboxes: Vec<InboxRecord>,
    #[prost(message, repeated, tag = "3")]
    groups: Vec<GroupRecord>,
}

/// A node with live sessions, or a member of a group.
#[derive(Clone, PartialEq, prost::Message)]
struct ReceiverRecord {
    #[prost(bytes = "bytes", tag = "1")]
    receiver: Bytes,
    /// The connection shards of the node as a bit mask, or the options of the member.
    #[prost(uint64, tag = "2")]
    value: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct InboxRecord {
    #[prost(bytes = "bytes", tag = "1")]
    receiver: Bytes,
    /// The options of each matching subscription.
    #[prost(uint64, repeated, tag = "2")]
    options: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct GroupRecord {
    #[prost(string, tag = "1")]
    filter: String,
    #[prost(message, repeated, tag = "2")]
    members: Vec<ReceiverRecord>,
}

impl From<&Targets> for TargetsRecord {
    fn from(targets: &Targets) -> Self {
        let live = targets.live.iter().map(|target| ReceiverRecord {
            receiver: encode_receiver(&ReceiverKey::Live(target.node)),
            value: target.shards,
        });
        let inboxes = targets.inboxes.iter().map(|inbox| InboxRecord {
            receiver: encode_receiver(&ReceiverKey::Inbox {
                client: inbox.client.clone(),
                incarnation: inbox.incarnation,
            }),
            options: inbox.subscriptions.iter().map(pack_options).collect(),
        });
        let groups = targets.groups.iter().map(|group| GroupRecord {
            filter: group.filter.to_string(),
            members: group.members.iter().map(encode_member).collect(),
        });
        Self {
            live: live.collect(),
            inboxes: inboxes.collect(),
            groups: groups.collect(),
        }
    }
}

impl TryFrom<TargetsRecord> for Targets {
    type Error = RecordError;

    fn try_from(record: TargetsRecord) -> Result<Self, RecordError> {
        let live = record.live.iter().map(decode_live);
        let inboxes = record.inboxes.iter().map(decode_inbox);
        let groups = record.groups.into_iter().map(decode_group);
        Ok(Self {
            live: live.collect::<Result<_, _>>()?,
            inboxes: inboxes.collect::<Result<_, _>>()?,
            groups: groups.collect::<Result<_, _>>()?,
        })
    }
}

fn encode_receiver(receiver: &ReceiverKey) -> Bytes {
    let mut bytes = Vec::new();
    route_key::push_receiver(&mut bytes, receiver);
    bytes.into()
}

fn encode_member((id, options): &(MemberId, SubscriptionOptions)) -> ReceiverRecord {
    let receiver = match id {
        MemberId::Live(session) => ReceiverKey::Member(*session),
        MemberId::Queue(_) => ReceiverKey::Queue,
        MemberId::Inbox {
            client,
            incarnation,
        } => ReceiverKey::Inbox {
            client: client.clone(),
            incarnation: *incarnation,
        },
    };
    ReceiverRecord {
        receiver: encode_receiver(&receiver),
        value: pack_options(options),
    }
}

fn decode_live(record: &ReceiverRecord) -> Result<LiveTarget, RecordError> {
    match route_key::decode_receiver(&record.receiver) {
        Some(ReceiverKey::Live(node)) => Ok(LiveTarget {
            node,
            shards: record.value,
        }),
        _ => Err(RecordError::Invalid("node with live sessions")),
    }
}

fn decode_inbox(record: &InboxRecord) -> Result<InboxTarget, RecordError> {
    let options = record.options.iter().copied().map(unpack_options);
    match route_key::decode_receiver(&record.receiver) {
        Some(ReceiverKey::Inbox {
            client,
            incarnation,
        }) => Ok(InboxTarget {
            client,
            incarnation,
            subscriptions: options.collect::<Result<_, _>>()?,
        }),
        _ => Err(RecordError::Invalid("persistent session")),
    }
}

fn decode_group(record: GroupRecord) -> Result<GroupRoutes, RecordError> {
    let filter = TopicFilter::new(record.filter.into());
    let members = record.members.iter().map(decode_member);
    Ok(GroupRoutes {
        filter: filter.map_err(|_| RecordError::Invalid("filter of a group"))?,
        members: members.collect::<Result<_, _>>()?,
    })
}

fn decode_member(record: &ReceiverRecord) -> Result<(MemberId, SubscriptionOptions), RecordError> {
    let id = route_key::decode_receiver(&record.receiver).and_then(member_id);
    let id = id.ok_or(RecordError::Invalid("member of a group"))?;
    Ok((id, unpack_options(record.value)?))
}

/// The receiver as a member of a group; `None` for a node, which cannot be one.
fn member_id(receiver: ReceiverKey) -> Option<MemberId> {
    match receiver {
        ReceiverKey::Live(_) => None,
        ReceiverKey::Inbox {
            client,
            incarnation,
        } => Some(MemberId::Inbox {
            client,
            incarnation,
        }),
        ReceiverKey::Member(session) => Some(MemberId::Live(session)),
        ReceiverKey::Queue => Some(MemberId::Queue(0)),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bifrust_model::{Incarnation, NodeId, NodeRef};
    use proptest::prelude::*;

    use super::super::inbox_route::tests::options;
    use super::super::route_key::tests::receivers;
    use super::*;

    /// Receivers of all kinds, for the tests of answers.
    pub(crate) fn targets() -> impl Strategy<Value = Targets> {
        let subscriptions = prop::collection::vec(options(), 0..3);
        let found = (receivers(), any::<u64>(), subscriptions);
        let members = prop::collection::vec((receivers(), options()), 0..4);
        let groups = ("\\$(share|oshare)/[a-z]{1,4}/[a-z]{1,4}", members);
        let all = (
            prop::collection::vec(found, 0..6),
            prop::collection::vec(groups, 0..3),
        );
        all.prop_map(|(found, groups)| {
            let mut targets = Targets::default();
            for (receiver, shards, subscriptions) in found {
                match receiver {
                    ReceiverKey::Live(node) => targets.live.push(LiveTarget { node, shards }),
                    ReceiverKey::Inbox {
                        client,
                        incarnation,
                    } => targets.inboxes.push(InboxTarget {
                        client,
                        incarnation,
                        subscriptions: subscriptions.into(),
                    }),
                    ReceiverKey::Member(_) | ReceiverKey::Queue => {} // only in groups
                }
            }
            for (filter, members) in groups {
                let members = members.into_iter();
                let members = members.filter_map(|(one, options)| Some((member_id(one)?, options)));
                targets.groups.push(GroupRoutes {
                    filter: TopicFilter::new(filter.into()).unwrap(),
                    members: members.collect(),
                });
            }
            targets
        })
    }

    #[test]
    fn a_node_is_neither_a_member_nor_a_persistent_session() {
        let node = ReceiverKey::Live(NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        });
        let live = ReceiverRecord {
            receiver: encode_receiver(&node),
            value: 1,
        };
        assert!(decode_live(&live).is_ok());
        assert!(decode_member(&live).is_err());
        let inbox = InboxRecord {
            receiver: live.receiver,
            options: Vec::new(),
        };
        assert!(decode_inbox(&inbox).is_err());
    }
}
