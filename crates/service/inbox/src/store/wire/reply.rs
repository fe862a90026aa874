//! The encoding of replies to commands.

use bifrust_kv::Wire;
use bifrust_model::record::RecordError;
use bytes::{Bytes, BytesMut};

use super::field::{Field, by_kind, in_order};
use super::{decode, encode};
use crate::schema::{Reader, put_byte};
use crate::store::command::{Attached, Reply, Sessions};
use crate::{EarlierWill, Subscribed};

const VERSION: u8 = 1;

/// Estimated size of a reply with fields, in bytes.
const FIELDS_BYTES: usize = 64;

impl Wire for Reply {
    fn encode(&self) -> Bytes {
        let size_hint = match self {
            // The version and the kind. Most replies are this short.
            Self::Done => 2,
            _ => FIELDS_BYTES,
        };
        encode(VERSION, self, size_hint)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        decode(VERSION, bytes)
    }

    /// Only inserts are divided.
    fn merge(self, other: Self) -> Self {
        Self::of_insert([self.full_sessions(), other.full_sessions()].concat())
    }
}

by_kind! {
    Reply, "kind of reply" {
        1 => Done
        2 => Fenced
        3 => Attached(attached)
        4 => OtherUser
        5 => Refused
        6 => Subscribed { results, was_unrouted }
        7 => Unsubscribed { existed, was_unrouted }
        8 => Taken { taken, end }
        9 => Inbound { generation, incarnation, is_routed, begun, floor, picks }
        10 => Released { incarnation, floor }
        11 => Swept { more }
        12 => TakenOver { attached, wills }
        13 => Full(sessions)
        14 => Late
        16 => Gone(seqs)
        17 => Group(reply)
        18 => Resumed { attached, wills, subscriptions }
        ; 15 => take_full_members
    }
    Subscribed, "result of a subscription" {
        1 => New
        2 => Replaced
        3 => QuotaExceeded
        4 => Failed
    }
}

/// A leader of release 0.5.0 also lists the full members of groups, which no node uses.
fn take_full_members(from: &mut Reader) -> Result<Reply, RecordError> {
    let (refusing, _members): (Sessions, Sessions) = Field::take(from)?;
    Ok(Reply::of_insert(refusing))
}

in_order! {
    EarlierWill { epoch, topic }
}

const SESSION_PRESENT: u8 = 1;
const IS_UNTOLD: u8 = 1 << 1;
const IS_MARKED: u8 = 1 << 2;
const HAS_RESERVED: u8 = 1 << 3;
const HAS_TENANT_LIMITS: u8 = 1 << 4;

/// Before cluster version 8, the flags were the truth value `session_present`.
impl Field for Attached {
    fn put(&self, out: &mut BytesMut) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        put_byte(
            out,
            flag(self.session_present, SESSION_PRESENT)
                | flag(self.is_untold, IS_UNTOLD)
                | flag(self.is_marked, IS_MARKED)
                | flag(self.has_tenant_limits, HAS_TENANT_LIMITS)
                | flag(self.reserved.is_some(), HAS_RESERVED),
        );
        self.epoch.put(out);
        self.incarnation.put(out);
        self.is_durable.put(out);
        self.inbound.put(out);
        self.released.put(out);
        self.first_seq.put(out);
        self.next_seq.put(out);
        self.sent_before.put(out);
        self.floor.put(out);
        if let Some(reserved) = &self.reserved {
            reserved.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let flags = from.u8()?;
        if flags & !(SESSION_PRESENT | IS_UNTOLD | IS_MARKED | HAS_RESERVED | HAS_TENANT_LIMITS)
            != 0
        {
            return Err(RecordError::Invalid("flags"));
        }
        Ok(Self {
            session_present: flags & SESSION_PRESENT != 0,
            is_untold: flags & IS_UNTOLD != 0,
            is_marked: flags & IS_MARKED != 0,
            has_tenant_limits: flags & HAS_TENANT_LIMITS != 0,
            epoch: Field::take(from)?,
            incarnation: Field::take(from)?,
            is_durable: Field::take(from)?,
            inbound: Field::take(from)?,
            released: Field::take(from)?,
            first_seq: Field::take(from)?,
            next_seq: Field::take(from)?,
            sent_before: Field::take(from)?,
            floor: Field::take(from)?,
            reserved: (flags & HAS_RESERVED != 0)
                .then(|| Field::take(from))
                .transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Hlc, Topic};
    use proptest::prelude::*;

    use super::*;

    fn any_attached() -> impl Strategy<Value = Attached> {
        (
            any::<[u64; 6]>(),
            any::<[bool; 4]>(),
            any::<Vec<(u16, u64, bool)>>(),
            any::<Vec<u64>>(),
        )
            .prop_map(|(numbers, flags, inbound, released)| Attached {
                session_present: flags[0],
                is_untold: flags[2],
                is_marked: flags[3],
                has_tenant_limits: flags[1],
                epoch: numbers[0],
                incarnation: numbers[1],
                is_durable: flags[1],
                inbound,
                released,
                reserved: flags[0].then_some(crate::ReservedId {
                    seq: numbers[3],
                    packet_id: 7,
                }),
                first_seq: numbers[2],
                next_seq: numbers[3],
                sent_before: numbers[4],
                floor: numbers[5],
            })
    }

    fn any_subscribed() -> impl Strategy<Value = Subscribed> {
        prop_oneof![
            Just(Subscribed::New),
            Just(Subscribed::Replaced),
            Just(Subscribed::QuotaExceeded),
            Just(Subscribed::Failed),
        ]
    }

    fn any_small() -> impl Strategy<Value = Reply> {
        (
            0u8..9,
            any::<[u64; 4]>(),
            any::<bool>(),
            any::<usize>(),
            any::<Vec<bool>>(),
            any::<Vec<u8>>(),
        )
            .prop_map(
                |(kind, [incarnation, generation, floor, end], flag, taken, existed, picks)| {
                    match kind {
                        0 => Reply::Done,
                        1 => Reply::Fenced,
                        2 => Reply::OtherUser,
                        3 => Reply::Refused,
                        4 => Reply::Unsubscribed {
                            existed,
                            was_unrouted: flag,
                        },
                        5 => Reply::Taken { taken, end },
                        6 => Reply::Inbound {
                            generation,
                            incarnation,
                            is_routed: flag,
                            begun: Hlc(end),
                            floor,
                            picks: picks.into(),
                        },
                        7 => Reply::Released { incarnation, floor },
                        _ => Reply::Swept { more: flag },
                    }
                },
            )
    }

    fn any_reply() -> impl Strategy<Value = Reply> {
        let results = proptest::collection::vec(any_subscribed(), 0..4);
        let subscribed =
            (results, any::<bool>()).prop_map(|(results, was_unrouted)| Reply::Subscribed {
                results,
                was_unrouted,
            });
        let will = (any::<u64>(), "[a-z/]{1,9}").prop_map(|(epoch, topic)| EarlierWill {
            epoch,
            topic: Topic::new(topic.into()).unwrap(),
        });
        let taken_over = (any_attached(), proptest::collection::vec(will, 0..3))
            .prop_map(|(attached, wills)| Reply::TakenOver { attached, wills });
        prop_oneof![
            taken_over,
            any_small(),
            any_attached().prop_map(Reply::Attached),
            subscribed,
        ]
    }

    #[test]
    fn a_reply_with_full_members_names_only_the_sessions_that_refuse_publishers() {
        let decode = |bytes| Reply::decode(Bytes::from_static(bytes)).unwrap();
        assert_eq!(decode(&[1, 15, 0, 1, 1, b'm', 4]), Reply::Done);
        assert_eq!(
            decode(&[1, 15, 1, 1, b'c', 3, 1, 1, b'm', 4]),
            Reply::Full(vec![(ClientId::new("c").unwrap(), 3)])
        );
    }

    proptest! {
        #[test]
        fn replies_read_back(reply in any_reply()) {
            prop_assert_eq!(Reply::decode(reply.encode()).unwrap(), reply);
        }

        #[test]
        fn any_bytes_are_answered(kind in 0u8..16, bytes: Vec<u8>) {
            let bytes = [&[VERSION, kind][..], &bytes].concat();
            let _ = Reply::decode(bytes.into()); // no panic
        }
    }
}
