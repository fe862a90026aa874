//! The encoding of queries.

use bifrust_kv::Wire;
use bifrust_model::record::RecordError;
use bytes::{Bytes, BytesMut};

use super::field::{Field, by_kind, in_order};
use super::{decode, encode};
use crate::PageLimit;
use crate::schema::Reader;
use crate::store::query::{Page, Query};

const VERSION: u8 = 1;

/// Estimated size of a query in bytes.
const QUERY_BYTES: usize = 96;

impl Wire for Query {
    fn encode(&self) -> Bytes {
        encode(VERSION, self, QUERY_BYTES)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        decode(VERSION, bytes)
    }
}

// Numbers 13 and 17 are not reused: a node of release 0.5.0 asks its own ranges with them, and gives up when they have
// another leader.
by_kind! {
    Query, "kind of query" {
        1 => Exists(session)
        2 => RouteChange(session)
        3 => Subscriptions { session, incarnation, after, limit }
        4 => Entries(page)
        5 => Shared { session, incarnation, limit, bytes_max }
        6 => Publishers { session, incarnation, after, limit }
        7 => Will { session, epoch }
        8 => Deadlines { from, limit, until }
        9 => Sessions { prefix, from, limit }
        10 => QueueSize { session, incarnation }
        11 => HasRows(session)
        12 => Limits(session)
        14 => Search { prefix, from, limit, part }
        15 => Records { session, incarnation, after }
        16 => Survey { from, until }
        18 => Skipping(page)
        19 => Group(query)
        30 => CatchUp { page, skips }
        20 => LongQueue(session)
        21 => Evictable(session)
    }
}

in_order! {
    Page { session, incarnation, from, before, sent_before, limit, now_ms }
    PageLimit { messages, bytes }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::wire::tests::{any_filters, any_session};

    fn any_query() -> impl Strategy<Value = Query> {
        (
            0u8..12,
            any_session(),
            any::<[u64; 5]>(),
            any::<[usize; 2]>(),
            any_filters(),
            any::<Option<Vec<u8>>>(),
        )
            .prop_map(|(kind, session, numbers, limits, mut filters, key)| {
                let [incarnation, from, before, sent_before, now_ms] = numbers;
                let [limit, bytes] = limits;
                match kind {
                    0 => Query::Exists(session),
                    10 => Query::HasRows(session),
                    1 => Query::RouteChange(session),
                    2 => Query::Subscriptions {
                        session,
                        incarnation,
                        after: filters.pop(),
                        limit,
                    },
                    3 => Query::Entries(Page {
                        session,
                        incarnation,
                        from,
                        before,
                        sent_before,
                        limit: PageLimit {
                            messages: limit,
                            bytes,
                        },
                        now_ms,
                    }),
                    4 => Query::Shared {
                        bytes_max: limit / 2,
                        session,
                        incarnation,
                        limit,
                    },
                    5 => Query::Publishers {
                        after: key.map(|_| session.client.clone()),
                        session,
                        incarnation,
                        limit,
                    },
                    6 => Query::Will {
                        session,
                        epoch: incarnation,
                    },
                    7 => Query::Sessions {
                        prefix: key.unwrap_or_default().into(),
                        from: from.to_be_bytes().to_vec().into(),
                        limit,
                    },
                    11 => Query::Search {
                        prefix: key.unwrap_or_default().into(),
                        from: from.to_be_bytes().to_vec().into(),
                        limit,
                        part: session.client.as_str().into(),
                    },
                    8 => Query::QueueSize {
                        session,
                        incarnation,
                    },
                    _ => Query::Deadlines {
                        from: key.map(Bytes::from),
                        limit,
                        until: crate::store::AtEnd(
                            limit.is_multiple_of(2).then(|| Bytes::from_static(b"z")),
                        ),
                    },
                }
            })
    }

    proptest! {
        #[test]
        fn queries_read_back(query in any_query()) {
            prop_assert_eq!(Query::decode(query.encode()).unwrap(), query);
        }

        #[test]
        fn any_bytes_are_answered(kind in 0u8..15, bytes: Vec<u8>) {
            let bytes = [&[VERSION, kind][..], &bytes].concat();
            let _ = Query::decode(bytes.into()); // no panic
        }
    }
}
