//! QoS 2 publishes from persistent sessions.

use bifrust_dist::{RoutingKey, StoredPick};
use bifrust_kv::{ExecuteError, Then};
use bifrust_model::Message;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Inbox, refusal};
use crate::store::{BeginInbound, Command, InboundContent, ReleaseInbound, Reply, StorePicks};
use crate::{InboundId, InboxError, PicksError, SessionRef};

impl Inbox {
    /// Assigns a routing key to the packet identifier before the message is routed, or returns the
    /// key that it already has. The key is durable when `done` runs. `is_repeated` is the DUP flag.
    pub fn begin_inbound(
        &self,
        session: &SessionRef,
        packet_id: u16,
        message: &Message,
        is_repeated: bool,
        done: Then<Result<InboundId, InboxError>>,
    ) {
        let key = session.key();
        let topic_hash = xxh3_64(message.topic.as_str().as_bytes());
        let command = Command::BeginInbound(BeginInbound {
            session: key.clone(),
            epoch: session.epoch,
            stamp: self.hub().clock.stamp(),
            packet_id,
            content: Some(InboundContent {
                is_repeated,
                hash: xxh3_64_with_seed(&message.payload, topic_hash),
            }),
        });
        let (inbox, lane, epoch) = (self.clone(), key.clone(), session.epoch);
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Inbound {
                    generation,
                    incarnation,
                    is_routed,
                    begun,
                    floor,
                    picks,
                }) => {
                    inbox.hub().online.raise_floor(&key, epoch, floor);
                    let key = RoutingKey {
                        session: incarnation,
                        packet_id,
                        generation,
                    };
                    let picks = StoredPick::decode(picks).map_err(|error| {
                        tracing::error!(
                            %error,
                            "could not decode the stored record of which members of shared subscriptions got a QoS 2 message"
                        );
                        InboxError::Unknown
                    });
                    picks.map(|picks| InboundId {
                        packet_id,
                        key,
                        is_routed,
                        begun,
                        picks,
                    })
                }
                Ok(reply) => Err(refusal(&reply)),
                Err(error) => Err(error.into()),
            });
        };
        self.execute(&lane, command, Box::new(replied));
    }

    /// Stores which group members get the publish with this `key`. Call this before the message is
    /// delivered to them. The picks are durable when `done` runs.
    pub fn store_picks(
        &self,
        session: &SessionRef,
        key: RoutingKey,
        picks: &[StoredPick],
        done: Then<Result<(), PicksError>>,
    ) {
        let of = session.key();
        let command = Command::StorePicks(StorePicks {
            session: of.clone(),
            epoch: session.epoch,
            packet_id: key.packet_id,
            generation: key.generation,
            picks: StoredPick::encode(picks),
        });
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Done) => Ok(()),
                Ok(reply) => Err(PicksError {
                    error: refusal(&reply),
                    may_be_stored: false,
                }),
                Err(error) => Err(PicksError {
                    error: error.into(),
                    may_be_stored: !error.is_known_not_applied(),
                }),
            });
        };
        self.execute(&of, command, Box::new(replied));
    }

    /// Releases a packet identifier after PUBREL. This is durable when `done` runs; send PUBCOMP
    /// only then.
    pub fn release_inbound(
        &self,
        session: &SessionRef,
        packet_id: u16,
        done: Then<Result<(), InboxError>>,
    ) {
        let key = session.key();
        let command = Command::ReleaseInbound(ReleaseInbound {
            session: key.clone(),
            epoch: session.epoch,
            stamp: self.hub().clock.stamp(),
            packet_id,
        });
        let (inbox, lane, epoch) = (self.clone(), key.clone(), session.epoch);
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(match result {
                Ok(Reply::Released { floor, .. }) => {
                    inbox.hub().online.raise_floor(&key, epoch, floor);
                    Ok(())
                }
                Ok(reply) => Err(refusal(&reply)),
                Err(error) => Err(error.into()),
            });
        };
        self.execute(&lane, command, Box::new(replied));
    }
}
