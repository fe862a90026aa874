//! What nodes tell each other about their debts.
//!
//! A message without topics stands for all topics, so its reader ends more sessions, and never fewer.

use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, TenantNumber, TopicFilter};
use bytes::Bytes;
use prost::Message as _;

use super::patterns::ANY;
use super::topics::{Content, Topics};
use crate::wire::Malformed;

/// Size in bytes above which a list of debts is sent without its topics. A control message may have 2 MiB.
const LIST_BYTES_MAX: usize = 1 << 20;

/// Which sessions of a node may have missed messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missed {
    pub(super) topics: Topics,
    /// All these messages were published before.
    pub(super) before: Hlc,
}

impl Missed {
    /// Whether a subscription may have missed a message, if its session began at this stamp.
    pub fn concerns(&self, tenant: TenantNumber, began: Hlc, filter: &TopicFilter) -> bool {
        began < self.before && self.topics.overlaps(tenant.0, filter.plain())
    }

    pub(super) fn add_parcel(&mut self, content: &Content, now: Hlc) {
        self.before = self.before.max(now);
        self.topics.add_parcel(content);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.before = self.before.max(other.before);
        self.topics.merge(&other.topics);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The receiver has missed messages.
    Notice(Missed),
    /// The version of a list, from 1 on, and the list: the nodes to which the sender owes messages, with the topics.
    Owed(u64, Vec<(NodeRef, Topics)>),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(oneof = "Kind", tags = "1, 2")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Notice(NoticeRecord),
    #[prost(message, tag = "2")]
    Owed(OwedRecord),
}

#[derive(Clone, PartialEq, prost::Message)]
struct NoticeRecord {
    #[prost(uint64, repeated, tag = "1")]
    tenants: Vec<u64>,
    #[prost(bool, tag = "2")]
    is_for_all: bool,
    #[prost(fixed64, tag = "3")]
    before: u64,
    #[prost(message, repeated, tag = "4")]
    topics: Vec<TopicsRecord>,
}

/// The topics of one tenant. A tenant without this record has missed messages of any topic.
#[derive(Clone, PartialEq, prost::Message)]
struct TopicsRecord {
    #[prost(uint64, tag = "1")]
    tenant: u64,
    #[prost(string, repeated, tag = "2")]
    patterns: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OwedRecord {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<NodeRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NodeRecord {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    /// The notice that the witness would have to send, without its stamp.
    #[prost(message, optional, tag = "3")]
    notice: Option<NoticeRecord>,
}

impl NoticeRecord {
    fn new(topics: &Topics, before: Hlc) -> Self {
        let detailed = topics.tenants.iter().filter(|(_, it)| !it.covers(ANY));
        let detailed = detailed.map(|(tenant, patterns)| TopicsRecord {
            tenant: *tenant,
            patterns: patterns.iter().map(str::to_owned).collect(),
        });
        Self {
            tenants: topics.tenants.keys().copied().collect(),
            is_for_all: topics.is_all,
            before: before.0,
            topics: detailed.collect(),
        }
    }

    fn to_topics(&self) -> Topics {
        if self.is_for_all {
            return Topics::all();
        }
        let mut topics = Topics::default();
        for record in &self.topics {
            for pattern in &record.patterns {
                topics.add(record.tenant, pattern);
            }
        }
        for tenant in &self.tenants {
            if !topics.tenants.contains_key(tenant) {
                topics.add(*tenant, ANY);
            }
        }
        topics
    }
}

impl Message {
    pub(super) fn encode(self) -> Bytes {
        let kind = match self {
            Self::Notice(missed) => Kind::Notice(NoticeRecord::new(&missed.topics, missed.before)),
            Self::Owed(version, nodes) => {
                let nodes = nodes.into_iter().map(|(node, topics)| NodeRecord {
                    id: node.id.0.to_be_bytes().into(),
                    incarnation: node.incarnation.0,
                    notice: Some(NoticeRecord::new(&topics, Hlc::default())),
                });
                let nodes = nodes.collect();
                let mut list = OwedRecord { version, nodes };
                if list.encoded_len() > LIST_BYTES_MAX {
                    for node in &mut list.nodes {
                        node.notice = None;
                    }
                }
                Kind::Owed(list)
            }
        };
        Record { kind: Some(kind) }.encode_to_vec().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let record = Record::decode(bytes).map_err(|_| Malformed)?;
        Ok(match record.kind.ok_or(Malformed)? {
            Kind::Notice(notice) => Self::Notice(Missed {
                topics: notice.to_topics(),
                before: Hlc(notice.before),
            }),
            Kind::Owed(owed) => {
                let nodes = owed.nodes.iter().map(|node| {
                    let id = NodeId::read(&node.id).map_err(|_| Malformed)?;
                    let incarnation = Incarnation(node.incarnation);
                    let topics = node
                        .notice
                        .as_ref()
                        .map_or_else(Topics::all, NoticeRecord::to_topics);
                    Ok((NodeRef { id, incarnation }, topics))
                });
                Self::Owed(owed.version, nodes.collect::<Result<_, _>>()?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODE: NodeRef = NodeRef {
        id: NodeId(0),
        incarnation: Incarnation(1),
    };

    #[test]
    fn a_notice_without_topics_is_for_all_topics_and_topics_follow_its_other_fields() {
        let notice = |pattern| {
            let mut topics = Topics::default();
            topics.add(7, pattern);
            Message::Notice(Missed {
                topics,
                before: Hlc(5),
            })
        };
        let old = [0x0a, 12, 0x0a, 1, 7, 0x19, 5, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(Message::decode(&old).unwrap(), notice(ANY));
        assert!(notice("t").encode()[2..].starts_with(&old[2..]));
    }

    #[test]
    fn a_list_without_topics_is_for_all_tenants() {
        let head = [0x12, 24, 0x08, 1, 0x12, 20, 0x0a, 16];
        let old = [&head[..], &[0; 16], &[0x10, 1]].concat();
        let list = Message::Owed(1, vec![(NODE, Topics::all())]);
        assert_eq!(Message::decode(&old).unwrap(), list);
    }

    #[test]
    fn a_list_that_is_too_long_is_for_all_tenants() {
        let mut topics = Topics::default();
        (0..200).for_each(|tenant| topics.add(tenant, &"t".repeat(120)));
        let bytes = Message::Owed(1, vec![(NODE, topics); 50]).encode();
        let list = Message::Owed(1, vec![(NODE, Topics::all()); 50]);
        assert_eq!(Message::decode(&bytes).unwrap(), list);
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Message::decode(&bytes);
        }
    }
}
