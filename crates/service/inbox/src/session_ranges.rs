//! The sessions of some ranges, as a new leader names them to other nodes.

use bifrust_kv::Bounds;
use bifrust_model::SessionKey;
use bytes::Bytes;
use prost::Message as _;

/// The sessions whose keys are in one of some ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRanges(pub(crate) Vec<Bounds>);

#[derive(Clone, PartialEq, prost::Message)]
struct RangesRecord {
    #[prost(message, repeated, tag = "1")]
    ranges: Vec<BoundsRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct BoundsRecord {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    end: Option<Bytes>,
}

impl SessionRanges {
    /// All sessions.
    pub fn all() -> Self {
        Self(vec![Bounds::default()])
    }

    /// Whether there is no range.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// This runs for each connection of a node, so it compares without building the key.
    pub(crate) fn contains(&self, session: &SessionKey) -> bool {
        let (tenant, client) = (session.tenant.key(), session.client.as_str().as_bytes());
        let is_before = |bound: &Bytes| tenant.iter().chain(client).chain(&[0]).lt(bound.iter());
        (self.0.iter())
            .any(|keys| !is_before(&keys.start) && keys.end.as_ref().is_none_or(is_before))
    }

    /// Whether one of the ranges has this partition of a group's queue.
    pub fn has_partition(&self, key: &crate::PartitionKey) -> bool {
        let prefix = crate::schema::GroupPrefix::new(key);
        self.0.iter().any(|keys| keys.contains(prefix.as_bytes()))
    }

    /// Encodes at least one range for another node.
    pub fn encode(&self) -> Bytes {
        let ranges = self.0.iter().cloned();
        let ranges = ranges.map(|Bounds { start, end }| BoundsRecord { start, end });
        let ranges = ranges.collect();
        RangesRecord { ranges }.encode_to_vec().into()
    }

    /// Bytes that name no range stand for all sessions, which is never too few.
    pub(crate) fn decode(bytes: Bytes) -> Self {
        match RangesRecord::decode(bytes) {
            Ok(RangesRecord { ranges }) if !ranges.is_empty() => {
                let bounds = |BoundsRecord { start, end }| Bounds { start, end };
                Self(ranges.into_iter().map(bounds).collect())
            }
            _ => Self::all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, TenantNumber};
    use proptest::prelude::*;

    use super::*;
    use crate::schema::Prefix;

    fn session() -> impl Strategy<Value = SessionKey> {
        (1..3_u64, "[ab]{1,3}").prop_map(|(tenant, client)| SessionKey {
            tenant: TenantNumber(tenant),
            client: ClientId::new(&client).unwrap(),
        })
    }

    proptest! {
        #[test]
        fn another_node_finds_the_sessions_whose_rows_the_range_has(
            session in session(), start in session(), end in proptest::option::of(session()), cut in 0..14_usize,
        ) {
            let start = Prefix::new(&start).into_bytes();
            let keys = Bounds {
                start: start.slice(..cut.min(start.len())),
                end: end.map(|end| Prefix::new(&end).into_bytes()),
            };
            let ranges = SessionRanges::decode(SessionRanges(vec![keys.clone()]).encode());
            prop_assert_eq!(ranges.contains(&session), keys.contains(Prefix::new(&session).as_bytes()));
            prop_assert!(SessionRanges::decode(Bytes::new()).contains(&session));
        }
    }
}
