//! The key of a route. A number after a name is the size of the field in bytes, a number alone the value of a byte.
//!
//! ```text
//! tenant 8 | filter levels | 1                           plain
//!                          | 2 or 3, length 2, group     share, oshare
//!                                                        | 1, node 16, incarnation 8     live
//!                                                        | 2, client, incarnation 8      inbox
//!                                                        | 3, node 16, incarnation 8,
//!                                                          shard 2, slot 4, generation 4 member
//!                                                        | 4                             queue
//! ```
//!
//! The key contains the incarnation, so a command for one session or node never changes a route of
//! the next one.

use bifrust_model::{
    ClientId, FilterScope, Incarnation, NodeId, NodeRef, TenantNumber, TopicFilter, levels,
};
use bytes::Bytes;

use crate::{LiveMember, Receiver};

/// The filter is not shared: all its receivers get each message.
const PLAIN: u8 = 1;
const SHARE: u8 = 2;
const ORDERED_SHARE: u8 = 3;

const LIVE: u8 = 1;
const INBOX: u8 = 2;
const MEMBER: u8 = 3;
const QUEUE: u8 = 4;

/// The receiver's part of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverKey {
    /// Live sessions of a node.
    Live(NodeRef),
    /// A persistent session.
    Inbox { client: ClientId, incarnation: u64 },
    /// A live session as a member of a group.
    Member(LiveMember),
    /// The queue of a group.
    Queue,
}

impl ReceiverKey {
    /// The node with whose process the route ends; `None` for persistent sessions and queues.
    pub(crate) fn node(&self) -> Option<NodeRef> {
        match self {
            Self::Live(node) => Some(*node),
            Self::Member(session) => Some(session.node),
            Self::Inbox { .. } | Self::Queue => None,
        }
    }

    /// The part of the key for this receiver.
    pub(crate) fn of(receiver: &Receiver) -> Self {
        match receiver {
            Receiver::Live { node, .. } => Self::Live(*node),
            Receiver::Inbox {
                client,
                incarnation,
                ..
            } => Self::Inbox {
                client: client.clone(),
                incarnation: *incarnation,
            },
            Receiver::Member { session, .. } => Self::Member(*session),
            Receiver::Queue { .. } => Self::Queue,
        }
    }
}

/// A decoded key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RouteKey {
    pub(crate) tenant: TenantNumber,
    pub(crate) filter: TopicFilter,
    pub(crate) receiver: ReceiverKey,
}

/// Encodes a key.
pub(crate) fn encode(tenant: TenantNumber, filter: &TopicFilter, receiver: &ReceiverKey) -> Bytes {
    let mut key = prefix(tenant, filter);
    push_receiver(&mut key, receiver);
    key.into()
}

/// Encodes the keys of one receiver for filters that are not shared. They are slices of one buffer.
pub(crate) fn encode_all(
    tenant: TenantNumber,
    filters: &[TopicFilter],
    receiver: &ReceiverKey,
) -> Vec<Bytes> {
    let (mut all, mut ends) = (Vec::new(), Vec::with_capacity(filters.len()));
    for filter in filters {
        all.extend_from_slice(&tenant.key());
        levels::push_name(&mut all, filter.as_str());
        all.push(PLAIN);
        push_receiver(&mut all, receiver);
        ends.push(all.len());
    }
    let (all, mut start) = (Bytes::from(all.into_boxed_slice()), 0);
    let key = |end| all.slice(std::mem::replace(&mut start, end)..end);
    ends.into_iter().map(key).collect()
}

/// Appends the receiver's part of a key.
pub(super) fn push_receiver(key: &mut Vec<u8>, receiver: &ReceiverKey) {
    match receiver {
        ReceiverKey::Live(node) => {
            key.push(LIVE);
            key.extend_from_slice(&node.id.0.to_be_bytes());
            key.extend_from_slice(&node.incarnation.0.to_be_bytes());
        }
        ReceiverKey::Inbox {
            client,
            incarnation,
        } => {
            key.push(INBOX);
            key.extend_from_slice(client.as_str().as_bytes());
            key.extend_from_slice(&incarnation.to_be_bytes());
        }
        ReceiverKey::Member(session) => {
            key.push(MEMBER);
            key.extend_from_slice(&session.node.id.0.to_be_bytes());
            key.extend_from_slice(&session.node.incarnation.0.to_be_bytes());
            key.extend_from_slice(&session.shard.to_be_bytes());
            key.extend_from_slice(&session.slot.to_be_bytes());
            key.extend_from_slice(&session.generation.to_be_bytes());
        }
        ReceiverKey::Queue => key.push(QUEUE),
    }
}

/// The common prefix of the keys of all receivers of a filter.
pub(crate) fn prefix(tenant: TenantNumber, filter: &TopicFilter) -> Vec<u8> {
    let mut key = Vec::with_capacity(filter.as_str().len() + 64);
    key.extend_from_slice(&tenant.key());
    levels::push_name(&mut key, filter.plain());
    match filter.scope() {
        FilterScope::Plain => key.push(PLAIN),
        FilterScope::Share(group) => push_group(&mut key, SHARE, group),
        FilterScope::OrderedShare(group) => push_group(&mut key, ORDERED_SHARE, group),
    }
    key
}

/// The key of the route to the queue of the group with this [`prefix`].
pub(crate) fn of_queue(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[QUEUE]].concat()
}

fn push_group(key: &mut Vec<u8>, kind: u8, group: &str) {
    key.push(kind);
    // A valid group name is part of an MQTT string, so its length fits into 2 bytes. A longer name
    // makes a key above the maximum length, which is refused.
    let length = u16::try_from(group.len()).unwrap_or(u16::MAX);
    key.extend_from_slice(&length.to_be_bytes());
    key.extend_from_slice(group.as_bytes());
}

/// Decodes a key; `None` if it is invalid.
pub(crate) fn decode(key: &[u8]) -> Option<RouteKey> {
    let (tenant, rest) = key.split_first_chunk::<8>()?;
    let (plain, rest) = levels::split_name(rest)?;
    let (scope, receiver) = decode_end(rest)?;
    Some(RouteKey {
        tenant: TenantNumber(u64::from_be_bytes(*tenant)),
        filter: scoped(scope, plain)?,
        receiver,
    })
}

/// Divides the key of a route, without the tenant, into the filter's levels and the rest.
pub(crate) fn split_levels(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let last = key.windows(2).position(|ends| ends == [levels::END; 2])?;
    key.split_at_checked(last + 2)
}

/// Whether a key with this end leads to live sessions that are not members of a group.
pub(crate) fn is_live(end: &[u8]) -> bool {
    end.starts_with(&[PLAIN, LIVE])
}

/// The largest key up to `key` that keeps the rows of a filter, kind and group together. A group in
/// two ranges would be two groups, and each would get a copy of every message.
pub(crate) fn align_split(key: &[u8]) -> Vec<u8> {
    let end_of_group = || {
        let (_, rest) = split_levels(key.get(8..)?)?;
        let (kind, rest) = rest.split_first()?;
        let rest = match *kind {
            SHARE | ORDERED_SHARE => {
                let (length, rest) = rest.split_first_chunk::<2>()?;
                rest.get(u16::from_be_bytes(*length).into()..)?
            }
            _ => rest,
        };
        Some(key.len() - rest.len())
    };
    // A key that is cut off before the receiver belongs to no row, and separates groups already.
    let end = end_of_group().unwrap_or(key.len());
    key[..end].to_vec()
}

/// The complete filter as sent by the client.
pub(crate) fn scoped(scope: FilterScope<'_>, plain: String) -> Option<TopicFilter> {
    let plain_len = plain.len();
    let filter = match scope {
        FilterScope::Plain => plain,
        FilterScope::Share(group) => format!("$share/{group}/{plain}"),
        FilterScope::OrderedShare(group) => format!("$oshare/{group}/{plain}"),
    };
    let filter = TopicFilter::new(filter.into()).ok()?;
    // Reject a key whose group or plain filter would be parsed differently in the complete filter.
    (filter.plain().len() == plain_len).then_some(filter)
}

/// Decodes the part of a key after the filter's levels.
pub(crate) fn decode_end(part: &[u8]) -> Option<(FilterScope<'_>, ReceiverKey)> {
    let (kind, rest) = part.split_first()?;
    let (scope, rest) = match *kind {
        PLAIN => (FilterScope::Plain, rest),
        SHARE | ORDERED_SHARE => {
            let (length, rest) = rest.split_first_chunk::<2>()?;
            let length = u16::from_be_bytes(*length).into();
            let (group, rest) = rest.split_at_checked(length)?;
            let group = std::str::from_utf8(group).ok()?;
            let scope = match *kind {
                SHARE => FilterScope::Share(group),
                _ => FilterScope::OrderedShare(group),
            };
            (scope, rest)
        }
        _ => return None,
    };
    Some((scope, decode_receiver(rest)?))
}

/// Decodes the receiver's part of a key.
pub(super) fn decode_receiver(part: &[u8]) -> Option<ReceiverKey> {
    let (kind, rest) = part.split_first()?;
    match *kind {
        LIVE => Some(ReceiverKey::Live(decode_node(rest)?)),
        INBOX => {
            let (client, incarnation) = rest.split_last_chunk::<8>()?;
            Some(ReceiverKey::Inbox {
                client: ClientId::new(std::str::from_utf8(client).ok()?).ok()?,
                incarnation: u64::from_be_bytes(*incarnation),
            })
        }
        QUEUE if rest.is_empty() => Some(ReceiverKey::Queue),
        MEMBER => {
            let (node, rest) = rest.split_first_chunk::<24>()?;
            let (shard, rest) = rest.split_first_chunk::<2>()?;
            let (slot, generation) = rest.split_first_chunk::<4>()?;
            Some(ReceiverKey::Member(LiveMember {
                node: decode_node(node)?,
                shard: u16::from_be_bytes(*shard),
                slot: u32::from_be_bytes(*slot),
                generation: u32::from_be_bytes(generation.try_into().ok()?),
            }))
        }
        _ => None,
    }
}

fn decode_node(part: &[u8]) -> Option<NodeRef> {
    let (id, incarnation) = part.split_first_chunk::<16>()?;
    Some(NodeRef {
        id: NodeId(u128::from_be_bytes(*id)),
        incarnation: Incarnation(u64::from_be_bytes(incarnation.try_into().ok()?)),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn receivers() -> impl Strategy<Value = ReceiverKey> {
        prop_oneof![
            (any::<u128>(), any::<u64>()).prop_map(|(id, incarnation)| {
                ReceiverKey::Live(NodeRef {
                    id: NodeId(id),
                    incarnation: Incarnation(incarnation),
                })
            }),
            ("[a-zü/\u{1}]{1,8}", any::<u64>()).prop_map(|(client, incarnation)| {
                ReceiverKey::Inbox {
                    client: ClientId::new(&client).unwrap(),
                    incarnation,
                }
            }),
            (any::<u128>(), any::<u64>(), any::<(u16, u32, u32)>()).prop_map(
                |(id, incarnation, (shard, slot, generation))| {
                    ReceiverKey::Member(LiveMember {
                        node: NodeRef {
                            id: NodeId(id),
                            incarnation: Incarnation(incarnation),
                        },
                        shard,
                        slot,
                        generation,
                    })
                }
            ),
        ]
    }

    fn filters() -> impl Strategy<Value = TopicFilter> {
        let scope = prop_oneof![Just(""), Just("$share/g ü/"), Just("$oshare/g/")];
        let levels = prop::collection::vec("[a-c+]|[a-c]{0,3}|\\$SYS", 1..5);
        (scope, levels, any::<bool>()).prop_filter_map("no filter", |(scope, levels, multi)| {
            let tail = if multi { "/#" } else { "" };
            TopicFilter::new(format!("{scope}{}{tail}", levels.join("/")).into()).ok()
        })
    }

    #[test]
    fn damaged_keys_are_not_read_as_others() {
        let receiver = [&[LIVE][..], &[0; 24]].concat();
        for middle in [
            &b"$share\0g\0a\0\0\x01"[..], // plain filter that starts with `$share`
            b"a\0\0\x02\0\x03g/h",        // group name with a slash
            b"a/b\0\0\x01",               // level with a slash
        ] {
            let key = [&[0; 8], middle, &receiver].concat();
            assert_eq!(decode(&key), None, "{middle:?}");
        }
    }

    proptest! {
        #[test]
        fn keys_read_back(tenant in any::<u64>(), filter in filters(), receiver in receivers()) {
            let tenant = TenantNumber(tenant);
            let key = encode(tenant, &filter, &receiver);
            prop_assert_eq!(decode(&key), Some(RouteKey { tenant, filter, receiver }));
        }

        #[test]
        fn a_split_keeps_filter_kind_and_group_together(
            filters in prop::collection::vec(filters(), 1..6),
            receivers in prop::collection::vec(receivers(), 1..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let tenant = TenantNumber(3);
            let rows = filters.iter().flat_map(|filter| {
                receivers.iter().map(move |receiver| (encode(tenant, filter, receiver), filter))
            });
            let rows: Vec<_> = rows.collect();
            let sampled = &rows[cut.index(rows.len())].0;
            let split = align_split(sampled);
            prop_assert!(split[..] <= sampled[..]);
            for filter in &filters {
                let mut of_filter = rows.iter().filter(|(_, of)| *of == filter);
                let is_left = of_filter.next().is_some_and(|(key, _)| key[..] < split[..]);
                prop_assert!(of_filter.all(|(key, _)| (key[..] < split[..]) == is_left), "{filter}");
            }
        }

        #[test]
        fn any_bytes_are_a_key_or_not(bytes in any::<Vec<u8>>()) {
            prop_assert!(align_split(&bytes) <= bytes);
            if let Some(key) = decode(&bytes) {
                prop_assert_eq!(&encode(key.tenant, &key.filter, &key.receiver)[..], &bytes[..]);
            }
        }
    }
}
