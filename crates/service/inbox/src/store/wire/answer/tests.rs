use std::sync::Arc;

use bifrust_model::{Hlc, Qos, Subscription, SubscriptionOptions, TopicFilter};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::schema::any_message;
use crate::store::wire::tests::{
    any_delivery, any_filters, any_header, any_node, any_session, any_will,
};

fn any_subscriptions() -> impl Strategy<Value = Answer> {
    let options = (0u8..3, any::<u32>()).prop_map(|(level, id)| SubscriptionOptions {
        qos: Qos::from_level(level).unwrap(),
        id: std::num::NonZeroU32::new(id),
        ..SubscriptionOptions::default()
    });
    (any_filters(), any_filters(), any_filters(), options).prop_map(
        |(filters, owed, mut leaving, options)| {
            let subscribed = |filters: Vec<TopicFilter>| -> Vec<Subscription> {
                let filters = filters.into_iter();
                filters
                    .map(|filter| Subscription { filter, options })
                    .collect()
            };
            let mark = crate::DormantMark {
                counted_ms: 7,
                repeats: 2,
            };
            Answer::Subscriptions {
                marks: AtEnd(crate::store::query::Marks {
                    dormant: filters.iter().cloned().zip([mark]).collect(),
                    seated: leaving.clone(),
                    is_routed: AtEnd(owed.len() % 2 == 0),
                }),
                subscriptions: subscribed(filters),
                owed: subscribed(owed),
                last: leaving.pop(),
                leaving,
            }
        },
    )
}

fn any_entries() -> impl Strategy<Value = Answer> {
    let deliveries = vec(any_delivery(), 0..4);
    (deliveries, any::<Vec<u64>>(), any::<u64>()).prop_map(|(deliveries, expired, next)| {
        Answer::Entries {
            skipped: Default::default(),
            deliveries,
            expired,
            next,
        }
    })
}

fn any_shared() -> impl Strategy<Value = Answer> {
    let entry = (any_header(), any_message()).prop_map(|(header, message)| Entry {
        header,
        message: Arc::new(message),
    });
    (vec(entry, 0..4), 0u32..3).prop_map(|(entries, passed)| Answer::Shared {
        entries,
        cut_after: crate::store::AtEnd(passed),
    })
}

fn any_due() -> impl Strategy<Value = Due> {
    (
        0u8..3,
        any::<[u64; 3]>(),
        proptest::option::of(any_node()),
        any::<Option<u64>>(),
        any::<u32>(),
        any::<bool>(),
    )
        .prop_map(|(kind, numbers, owner, due, delay_seconds, is_unrouted)| {
            let [epoch, incarnation, changed_at] = numbers;
            match kind {
                0 => Due::Session(SessionDeadline {
                    epoch,
                    incarnation,
                    owner,
                    due_ms: due,
                    is_unrouted,
                    changed_at,
                }),
                1 => Due::Will {
                    epoch,
                    deadline: WillDeadline {
                        is_claim_lasting: false,
                        owner,
                        due: due.map(Hlc),
                        delay_seconds,
                    },
                },
                _ => Due::Sweep { incarnation },
            }
        })
}

fn any_deadlines() -> impl Strategy<Value = Answer> {
    let found = vec((any_session(), any_due()), 0..4);
    (found, any::<Option<Vec<u8>>>()).prop_map(|(found, next)| Answer::Deadlines {
        found,
        next: next.map(Bytes::from),
    })
}

fn any_sessions() -> impl Strategy<Value = Answer> {
    let parts = (
        any_session(),
        any_node(),
        any::<([u64; 4], u32, Option<u64>)>(),
    );
    let session =
        parts.prop_map(
            |(key, node, (numbers, expiry_seconds, expires_ms))| StoredSession {
                user: expires_ms.map(|number| number.to_string().into()),
                key,
                incarnation: numbers[0],
                epoch: numbers[1],
                owner: None,
                node,
                connected_at: Hlc(numbers[2]),
                expiry_seconds,
                expires_ms,
                queued: numbers[3],
                certificates: expires_ms.map(u128::from).into_iter().collect(),
                address: None,
                last_end: None,
                marked_ms: expires_ms.filter(|it| it % 2 == 0),
            },
        );
    let last_end = proptest::option::of(crate::schema::any_ended());
    let session = (session, crate::schema::any_address(), last_end).prop_map(
        |(session, address, last_end)| StoredSession {
            address,
            last_end,
            ..session
        },
    );
    (vec(session, 0..4), proptest::option::of(any_session()))
        .prop_map(|(sessions, last)| Answer::Sessions(SessionPage { sessions, last }))
}

fn any_small() -> impl Strategy<Value = Answer> {
    let sessions = vec(any_session(), 0..4);
    (0u8..3, any::<bool>(), any::<[u64; 2]>(), sessions).prop_map(
        |(kind, flag, [incarnation, changed_at], sessions)| match kind {
            0 => Answer::Exists(flag),
            1 => Answer::RouteChange(flag.then_some(RouteChange {
                incarnation,
                changed_at,
                epoch: incarnation,
            })),
            _ => {
                let clients = sessions.into_iter().map(|session| session.client);
                Answer::Publishers(clients.collect())
            }
        },
    )
}

proptest! {
    #[test]
    fn answers_read_back(
        answer in prop_oneof![
            any_subscriptions(),
            any_entries(),
            any_shared(),
            any_deadlines(),
            any_small(),
            any_sessions(),
            any::<[u64; 3]>().prop_map(|[messages, qos0_messages, bytes]| {
                Answer::QueueSize(QueueSize { messages, qos0_messages, bytes, oldest_ms: bytes.checked_mul(2) })
            }),
            proptest::option::of(any_will())
                .prop_map(|will| Answer::Will(will.map(|will| (will, None)))),
        ],
    ) {
        prop_assert_eq!(Answer::decode(answer.encode()).unwrap(), answer);
    }

    #[test]
    fn any_bytes_are_answered(kind in 0u8..13, bytes: Vec<u8>) {
        let bytes = [&[VERSION, kind][..], &bytes].concat();
        let _ = Answer::decode(bytes.into()); // no panic
    }

    #[test]
    fn a_message_does_not_keep_the_answer_in_memory(delivery in any_delivery()) {
        let answer = Answer::Entries { deliveries: vec![delivery], expired: Vec::new(), next: 9, skipped: Default::default() };
        let bytes = answer.encode();
        let Answer::Entries { deliveries, .. } = Answer::decode(bytes.clone()).unwrap() else {
            panic!("another kind of answer");
        };
        let topic = deliveries[0].message.topic.as_str().as_ptr();
        prop_assert!(!bytes.as_ptr_range().contains(&topic));
    }
}
