use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_model::{
    ClientId, Hlc, Incarnation, NodeId, NodeRef, Qos, Subscription, SubscriptionOptions,
    TenantNumber,
};
use bifrust_session_dict::ConnectionRef;
use proptest::prelude::*;

use super::*;
use crate::schema::any_message;
use crate::store::wire::tests::{any_filters, any_header, any_session, any_will, session};

fn any_attach() -> impl Strategy<Value = Command> {
    (
        any_session(),
        any::<[u64; 2]>(),
        any::<u128>(),
        any::<[u16; 2]>(),
        any::<[u32; 3]>(),
        proptest::option::of("[a-z]{0,4}"),
        proptest::option::of(any_will()),
        (any::<bool>(), 0..4usize, crate::schema::any_address()),
    )
        .prop_map(
            |(session, numbers, id, shorts, ints, user, will, (clean_start, kind, address))| {
                let mode = [
                    AttachMode::Plain,
                    AttachMode::TakeOver,
                    AttachMode::Repeat,
                    AttachMode::Resume,
                ][kind];
                Command::Attach(Box::new(Attach {
                    mode,
                    session,
                    stamp: Hlc(numbers[0]),
                    user: user.map(Into::into),
                    owner: ConnectionRef {
                        node: NodeRef {
                            id: NodeId(id),
                            incarnation: Incarnation(numbers[1]),
                        },
                        shard: shorts[0],
                        slot: ints[0],
                        generation: ints[1],
                    },
                    clean_start,
                    expiry_seconds: ints[2],
                    window: shorts[1],
                    will,
                    certificates: crate::store::AtEnd(vec![id; usize::from(shorts[0] % 3)]),
                    address,
                    begins_untold: address.is_some() && shorts[1].is_multiple_of(2),
                }))
            },
        )
}

fn any_bounds() -> impl Strategy<Value = Bounds> {
    any::<(u32, u64, bool, bool)>().prop_map(|(messages, bytes, queues_qos0, drops_oldest_qos0)| {
        Bounds {
            messages,
            bytes,
            queues_qos0,
            drops_oldest_qos0,
            drops_held: messages.is_multiple_of(2),
            now_ms: bytes.checked_mul(2),
            long_from: messages.checked_mul(2),
            room: match messages % 3 {
                0 => None,
                1 => Some(crate::store::Room::AMPLE.into()),
                _ => Some(crate::store::Room::AMPLE.below(bytes).into()),
            },
        }
    })
}

fn any_insert() -> impl Strategy<Value = Command> {
    let target =
        ("[a-z]{1,8}", any::<u64>(), any_header()).prop_map(|(client, incarnation, header)| {
            Target {
                client: ClientId::new(&client).unwrap(),
                incarnation,
                header,
            }
        });
    (
        any::<u64>(),
        any_message(),
        any::<Option<(u64, u16, u64, u64)>>(),
        any_bounds(),
        proptest::collection::vec(target, 0..4),
    )
        .prop_map(|(tenant, message, key, bounds, targets)| {
            Command::Insert(Insert {
                tenant: TenantNumber(tenant),
                message: Arc::new(message),
                key: key.map(|(session, packet_id, generation, floor)| Keyed {
                    key: RoutingKey {
                        session,
                        packet_id,
                        generation,
                    },
                    floor,
                }),
                bounds,
                targets,
                is_stored_once: crate::store::AtEnd(tenant.is_multiple_of(2)),
            })
        })
}

fn any_small() -> impl Strategy<Value = Command> {
    (
        0u8..17,
        any_session(),
        any::<[u64; 2]>(),
        any::<u16>(),
        any::<u32>(),
        any::<[Vec<u64>; 2]>(),
        any_filters(),
        any::<Vec<u16>>(),
    )
        .prop_map(
            |(kind, session, [epoch, number], packet_id, limit, lists, filters, routed)| {
                let stamp = Hlc(number);
                let [received, done] = lists;
                match kind {
                    0 => Command::Settle(Settle {
                        session,
                        epoch,
                        received,
                        done,
                        mode: Default::default(),
                    }),
                    1 => Command::BeginInbound(BeginInbound {
                        session,
                        epoch,
                        stamp,
                        packet_id,
                        content: None,
                    }),
                    9 => Command::StorePicks(StorePicks {
                        session,
                        epoch,
                        packet_id,
                        generation: stamp.0,
                        picks: vec![1; received.len()].into(),
                    }),
                    2 => Command::ReleaseInbound(ReleaseInbound {
                        session,
                        epoch,
                        stamp,
                        packet_id,
                    }),
                    3 => Command::Expire(Expire {
                        session,
                        epoch,
                        stamp,
                    }),
                    14 => Command::End(End {
                        session,
                        epoch,
                        stamp,
                    }),
                    15 => Command::Unsubscribe(Unsubscribe {
                        session,
                        epoch,
                        stamp,
                        filters,
                        is_connected: false,
                    }),
                    16 => Command::Subscribe(Subscribe {
                        session,
                        epoch,
                        stamp,
                        subscriptions: Vec::new(),
                        max_filters: limit,
                        is_connected: false,
                    }),
                    4 => Command::WillSent(WillSent { session, epoch }),
                    11 => Command::ClaimWill(ClaimWill {
                        session,
                        epoch,
                        node: NodeRef {
                            id: NodeId(u128::from(epoch)),
                            incarnation: Incarnation(stamp.0),
                        },
                        ended: None,
                        is_lasting: epoch % 2 == 1,
                    }),
                    13 => Command::ReleaseWill(ReleaseWill {
                        session,
                        stamp,
                        user: (epoch % 2 == 0).then(|| "ada".into()),
                        away: vec![(
                            NodeRef {
                                id: NodeId(u128::from(epoch)),
                                incarnation: Incarnation(stamp.0),
                            },
                            epoch,
                        )],
                    }),
                    5 => Command::Sweep(Sweep {
                        session,
                        incarnation: epoch,
                        filters,
                        limit,
                        resumes: false,
                    }),
                    6 => Command::Unsubscribe(Unsubscribe {
                        session,
                        epoch,
                        stamp,
                        filters,
                        is_connected: true,
                    }),
                    7 => Command::ConfirmRoutes(ConfirmRoutes {
                        session,
                        incarnation: epoch,
                        changed_at: number,
                        gone: filters,
                    }),
                    10 => Command::EndRetained(EndRetained {
                        session,
                        queued: filters.into_iter().map(|filter| (filter, stamp)).collect(),
                    }),
                    8 => Command::Tidy(Tidy {
                        publishers: vec![session.client.clone()],
                        session,
                        incarnation: epoch,
                    }),
                    _ => Command::Detach(Box::new(Detach {
                        session,
                        epoch,
                        stamp,
                        will: if limit % 2 == 0 {
                            WillFate::Due
                        } else {
                            WillFate::Dropped
                        },
                        expiry_seconds: (limit % 3 == 0).then_some(limit),
                        sent_before: (limit % 5 == 0).then_some(number),
                        report: crate::store::AtEnd((limit % 7 < 4).then_some(EndReport::Now {
                            reason: crate::EndReason::Kicked,
                            reason_code: u8::try_from(packet_id % 512).ok(),
                        })),
                        routed,
                    })),
                }
            },
        )
}

fn any_lists() -> impl Strategy<Value = Command> {
    let subscriptions = (any_filters(), 0u8..3, any::<bool>(), any::<u32>());
    let messages = proptest::collection::vec((any_header(), any_message()), 0..3);
    (
        any_session(),
        any::<u64>(),
        subscriptions,
        messages,
        any_bounds(),
        any::<bool>(),
    )
        .prop_map(
            |(session, epoch, (filters, level, no_local, id), messages, bounds, which)| {
                if which {
                    let messages = messages.into_iter();
                    return Command::InsertRetained(InsertRetained {
                        session,
                        epoch,
                        bounds,
                        messages: messages
                            .map(|(header, message)| (header, Arc::new(message)))
                            .collect(),
                    });
                }
                let options = SubscriptionOptions {
                    qos: Qos::from_level(level).unwrap(),
                    no_local,
                    id: std::num::NonZeroU32::new(id),
                    ..SubscriptionOptions::default()
                };
                let filters = filters.into_iter();
                Command::Subscribe(Subscribe {
                    session,
                    epoch,
                    stamp: Hlc(epoch),
                    subscriptions: filters
                        .map(|filter| Subscription { filter, options })
                        .collect(),
                    max_filters: id,
                    is_connected: true,
                })
            },
        )
}

proptest! {
    #[test]
    fn commands_survive_the_log(
        command in prop_oneof![any_attach(), any_insert(), any_small(), any_lists()],
    ) {
        prop_assert_eq!(Command::decode(command.encode()).unwrap(), command);
    }

    #[test]
    fn any_bytes_are_answered(kind in 0u8..45, bytes: Vec<u8>) {
        let bytes = [&[VERSION, kind][..], &bytes].concat();
        let _ = Command::decode(bytes.into()); // no panic
    }
}

#[test]
fn the_bytes_of_commands_do_not_change() {
    let detach = Command::Detach(Box::new(Detach {
        session: session(),
        epoch: 3,
        stamp: Hlc(4),
        will: WillFate::Due,
        expiry_seconds: None,
        sent_before: Some(5),
        routed: vec![6],
        report: Default::default(),
    }));
    assert_eq!(
        detach.encode()[..],
        [1, 2, 7, 1, b'c', 3, 4, 1, 0, 1, 5, 1, 6]
    );
    let sent = Command::WillSent(WillSent {
        session: session(),
        epoch: 3,
    });
    assert_eq!(sent.encode()[..], [1, 12, 7, 1, b'c', 3]);
}
