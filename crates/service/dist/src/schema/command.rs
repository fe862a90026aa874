//! Commands as stored in the range's log.

use bifrust_kv::{Stamped, Wire};
use bifrust_lease::RosterCommand;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, SubscriptionOptions};
use bytes::Bytes;

use super::{inbox_route, live_route::SHARDS_MAX};

const VERSION: u8 = 1;

/// A change of routes. Keys have the format of [`super::route_key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Adds a connection shard to the live route under `key`.
    SetShard { key: Bytes, shard: u16, stamp: Hlc },
    /// Adds a shard to several live routes. Without a cluster, the reply has the mask of shards of each, in 8 bytes.
    SetShards {
        keys: Vec<Bytes>,
        shard: u16,
        stamp: Hlc,
    },
    /// Removes a connection shard from the live route under `key`.
    ClearShard { key: Bytes, shard: u16, stamp: Hlc },
    /// Adds the session's route under `key`, or replaces its options.
    PutInbox {
        key: Bytes,
        options: SubscriptionOptions,
        stamp: Hlc,
    },
    /// Removes the session's route under `key`.
    DropInbox { key: Bytes, stamp: Hlc },
    /// Removes live routes of ended node incarnations, which never get new sessions.
    Sweep { keys: Vec<Bytes> },
    /// Deletes the records of removals whose stamps are exactly these.
    Forget(Vec<Stamped>),
    /// Changes which nodes may have a lease on the routes.
    Roster(RosterCommand),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(fixed64, tag = "3")]
    stamp: u64,
    #[prost(uint32, tag = "4")]
    shard: u32,
    #[prost(uint32, tag = "5")]
    flags: u32,
    #[prost(uint32, tag = "6")]
    id: u32,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    keys: Vec<Bytes>,
    #[prost(fixed64, repeated, tag = "8")]
    stamps: Vec<u64>,
}

const SET_SHARD: u32 = 1;
const CLEAR_SHARD: u32 = 2;
const PUT_INBOX: u32 = 3;
const DROP_INBOX: u32 = 4;
const SWEEP: u32 = 5;
const FORGET: u32 = 6;
const ENTER: u32 = 7;
const LEAVE: u32 = 8;
const SET_SHARDS: u32 = 9;

/// Estimated size of a command without its key, in bytes.
const HEAD_BYTES: usize = 20;

/// Bytes that each route of [`Command::SetShards`] counts besides its key: as many as a command of its own would take
/// in the range's queue.
const ROUTE_BYTES: usize = HEAD_BYTES + 128;

impl Wire for Command {
    fn size(&self) -> usize {
        match self {
            Self::SetShard { key, .. }
            | Self::ClearShard { key, .. }
            | Self::PutInbox { key, .. }
            | Self::DropInbox { key, .. } => HEAD_BYTES + key.len(),
            Self::SetShards { keys, .. } => keys.iter().map(|key| ROUTE_BYTES + key.len()).sum(),
            Self::Sweep { .. } | Self::Forget(_) | Self::Roster(_) => self.encode().len(),
        }
    }

    fn encode(&self) -> Bytes {
        let mut record = Record::default();
        match self {
            Self::SetShard { key, shard, stamp } | Self::ClearShard { key, shard, stamp } => {
                record.kind = match self {
                    Self::SetShard { .. } => SET_SHARD,
                    _ => CLEAR_SHARD,
                };
                record.key = key.clone();
                record.shard = u32::from(*shard);
                record.stamp = stamp.0;
            }
            Self::PutInbox {
                key,
                options,
                stamp,
            } => {
                record.kind = PUT_INBOX;
                record.key = key.clone();
                (record.flags, record.id) = inbox_route::pack(options);
                record.stamp = stamp.0;
            }
            Self::DropInbox { key, stamp } => {
                record.kind = DROP_INBOX;
                record.key = key.clone();
                record.stamp = stamp.0;
            }
            Self::SetShards { keys, shard, stamp } => {
                record.kind = SET_SHARDS;
                record.keys.clone_from(keys);
                record.shard = u32::from(*shard);
                record.stamp = stamp.0;
            }
            Self::Sweep { keys } => {
                record.kind = SWEEP;
                record.keys.clone_from(keys);
            }
            Self::Forget(removals) => {
                record.kind = FORGET;
                record.keys = removals.iter().map(|one| one.key.clone()).collect();
                record.stamps = removals.iter().map(|one| one.stamp.0).collect();
            }
            Self::Roster(command) => {
                let node = match command {
                    RosterCommand::Enter(node) => {
                        record.kind = ENTER;
                        node
                    }
                    RosterCommand::Remove(node) => {
                        record.kind = LEAVE;
                        node
                    }
                };
                record.key = Bytes::copy_from_slice(&node.id.0.to_be_bytes());
                record.stamp = node.incarnation.0;
            }
        }
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        let (key, stamp) = (record.key, Hlc(record.stamp));
        let shard = u16::try_from(record.shard).ok();
        let shard = shard
            .filter(|shard| *shard < SHARDS_MAX)
            .ok_or(RecordError::Invalid("shard"))?;
        Ok(match record.kind {
            SET_SHARD => Self::SetShard { key, shard, stamp },
            SET_SHARDS => Self::SetShards {
                keys: record.keys,
                shard,
                stamp,
            },
            CLEAR_SHARD => Self::ClearShard { key, shard, stamp },
            PUT_INBOX => Self::PutInbox {
                key,
                options: inbox_route::unpack(record.flags, record.id)?,
                stamp,
            },
            DROP_INBOX => Self::DropInbox { key, stamp },
            SWEEP => Self::Sweep { keys: record.keys },
            FORGET if record.keys.len() == record.stamps.len() => {
                let removals = record.keys.into_iter().zip(record.stamps);
                let removals = removals.map(|(key, stamp)| Stamped {
                    key,
                    stamp: Hlc(stamp),
                });
                Self::Forget(removals.collect())
            }
            ENTER | LEAVE => {
                let node = NodeRef {
                    id: NodeId::read(&key)?,
                    incarnation: Incarnation(stamp.0),
                };
                Self::Roster(if record.kind == ENTER {
                    RosterCommand::Enter(node)
                } else {
                    RosterCommand::Remove(node)
                })
            }
            FORGET => return Err(RecordError::Invalid("removals without stamps")),
            _ => return Err(RecordError::Invalid("command kind")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::inbox_route::tests::options;
    use super::*;

    fn commands() -> impl Strategy<Value = Command> {
        let key = || any::<Vec<u8>>().prop_map(Bytes::from);
        let stamp = || any::<u64>().prop_map(Hlc);
        let shard = || 0..SHARDS_MAX;
        prop_oneof![
            (key(), shard(), stamp()).prop_map(|(key, shard, stamp)| Command::SetShard {
                key,
                shard,
                stamp
            }),
            (key(), shard(), stamp()).prop_map(|(key, shard, stamp)| Command::ClearShard {
                key,
                shard,
                stamp
            }),
            (prop::collection::vec(key(), 0..4), shard(), stamp())
                .prop_map(|(keys, shard, stamp)| Command::SetShards { keys, shard, stamp }),
            (key(), options(), stamp()).prop_map(|(key, options, stamp)| Command::PutInbox {
                key,
                options,
                stamp
            }),
            (key(), stamp()).prop_map(|(key, stamp)| Command::DropInbox { key, stamp }),
            prop::collection::vec(key(), 0..4).prop_map(|keys| Command::Sweep { keys }),
            prop::collection::vec((key(), stamp()), 0..4).prop_map(|removals| {
                let removals = removals.into_iter();
                Command::Forget(
                    removals
                        .map(|(key, stamp)| Stamped { key, stamp })
                        .collect(),
                )
            }),
            (any::<bool>(), any::<u128>(), any::<u64>()).prop_map(|(enters, id, incarnation)| {
                let node = NodeRef {
                    id: NodeId(id),
                    incarnation: Incarnation(incarnation),
                };
                Command::Roster(if enters {
                    RosterCommand::Enter(node)
                } else {
                    RosterCommand::Remove(node)
                })
            }),
        ]
    }

    proptest! {
        #[test]
        fn commands_read_back(command in commands()) {
            prop_assert_eq!(Command::decode(command.encode()).unwrap(), command);
        }

        #[test]
        fn any_bytes_are_a_command_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Command::decode(bytes.into());
        }
    }
}
