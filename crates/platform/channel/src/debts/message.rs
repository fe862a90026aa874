//! What nodes tell each other about their debts.

use std::collections::BTreeSet;

use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, TenantNumber};
use bytes::Bytes;
use prost::Message as _;

use crate::wire::Malformed;

/// Maximum number of tenants that a notice names. Beyond it, the notice is for all.
const TENANTS_MAX: usize = 16_384;

/// Which sessions of a node may have missed messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missed {
    tenants: BTreeSet<u64>,
    is_for_all: bool,
    /// All these messages were published before.
    before: Hlc,
}

impl Missed {
    /// Whether a session of this tenant that began at this stamp may have missed one.
    pub fn concerns(&self, tenant: TenantNumber, began: Hlc) -> bool {
        began < self.before && (self.is_for_all || self.tenants.contains(&tenant.0))
    }

    pub(super) fn by_all(before: Hlc) -> Self {
        Self {
            tenants: BTreeSet::new(),
            is_for_all: true,
            before,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_for_all && self.tenants.is_empty()
    }

    pub(super) fn before(&self) -> Hlc {
        self.before
    }

    pub(super) fn add(&mut self, tenant: u64, now: Hlc) {
        self.before = self.before.max(now);
        if !self.is_for_all {
            self.tenants.insert(tenant);
        }
        if self.tenants.len() > TENANTS_MAX {
            *self = Self::by_all(self.before);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        if other.is_for_all {
            *self = Self::by_all(self.before.max(other.before));
        }
        for tenant in other.tenants {
            self.add(tenant, other.before);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The receiver has missed messages.
    Notice(Missed),
    /// The nodes to which the sender owes messages, and the version of this list, from 1 on.
    Owed(u64, Vec<NodeRef>),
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
}

impl Message {
    pub(super) fn encode(self) -> Bytes {
        let kind = match self {
            Self::Notice(missed) => Kind::Notice(NoticeRecord {
                tenants: missed.tenants.into_iter().collect(),
                is_for_all: missed.is_for_all,
                before: missed.before.0,
            }),
            Self::Owed(version, nodes) => {
                let nodes = nodes.into_iter().map(|node| NodeRecord {
                    id: node.id.0.to_be_bytes().into(),
                    incarnation: node.incarnation.0,
                });
                let nodes = nodes.collect();
                Kind::Owed(OwedRecord { version, nodes })
            }
        };
        Record { kind: Some(kind) }.encode_to_vec().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let record = Record::decode(bytes).map_err(|_| Malformed)?;
        Ok(match record.kind.ok_or(Malformed)? {
            Kind::Notice(notice) => Self::Notice(Missed {
                tenants: notice.tenants.into_iter().collect(),
                is_for_all: notice.is_for_all,
                before: Hlc(notice.before),
            }),
            Kind::Owed(owed) => {
                let nodes = owed.nodes.iter().map(|node| {
                    Ok(NodeRef {
                        id: NodeId::read(&node.id).map_err(|_| Malformed)?,
                        incarnation: Incarnation(node.incarnation),
                    })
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

    #[test]
    fn a_notice_for_too_many_tenants_is_for_all_of_them() {
        let mut missed = Missed::default();
        (0..=TENANTS_MAX as u64).for_each(|tenant| missed.add(tenant, Hlc(5)));
        assert_eq!(missed, Missed::by_all(Hlc(5)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Message::decode(&bytes);
        }
    }
}
