//! Stores the picked group members of a publish, so that a repetition goes to the same members.

use std::num::NonZeroU32;
use std::sync::Arc;

use bifrust_model::record::{self, RecordError};
use bifrust_model::{
    ClientId, Incarnation, Message, NodeId, NodeRef, Qos, SubscriptionOptions, TopicFilter,
};
use bytes::Bytes;

use super::pick::pick;
use super::{Group, LiveMember, Load, Member, MemberId, Picks};
use crate::Matched;

const VERSION: u8 = 1;

/// A group and the member picked from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPick {
    /// The complete filter of the group.
    pub filter: TopicFilter,
    /// The picked member.
    pub member: MemberId,
    /// What its subscription says about deliveries: the QoS, the RETAIN flag and the identifier. `None` in records of
    /// earlier versions.
    pub options: Option<SubscriptionOptions>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(message, repeated, tag = "1")]
    picks: Vec<PickRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PickRecord {
    #[prost(string, tag = "1")]
    filter: String,
    /// The client identifier of a persistent session; absent for a live one.
    #[prost(string, optional, tag = "2")]
    client: Option<String>,
    /// The incarnation of the persistent session, or of the live session's node.
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
    #[prost(bytes = "vec", tag = "4")]
    node: Vec<u8>,
    #[prost(uint32, tag = "5")]
    shard: u32,
    #[prost(uint32, tag = "6")]
    slot: u32,
    #[prost(uint32, tag = "7")]
    generation: u32,
    /// The QoS of the subscription.
    #[prost(uint32, optional, tag = "8")]
    qos: Option<u32>,
    #[prost(bool, tag = "9")]
    retain_as_published: bool,
    /// The subscription identifier, or 0.
    #[prost(uint32, tag = "10")]
    id: u32,
    /// Set instead of a session if the group has a queue.
    #[prost(uint32, optional, tag = "11")]
    partition: Option<u32>,
}

impl StoredPick {
    /// Encodes picks as one record.
    pub fn encode(picks: &[Self]) -> Bytes {
        let of = |pick: &Self| {
            let filter = pick.filter.to_string();
            let options = pick.options.unwrap_or_default();
            let record = PickRecord {
                filter,
                qos: pick.options.map(|options| options.qos.level().into()),
                retain_as_published: options.retain_as_published,
                id: options.id.map_or(0, NonZeroU32::get),
                ..PickRecord::default()
            };
            match &pick.member {
                MemberId::Inbox {
                    client,
                    incarnation,
                } => PickRecord {
                    client: Some(client.to_string()),
                    incarnation: *incarnation,
                    ..record
                },
                MemberId::Live(live) => PickRecord {
                    incarnation: live.node.incarnation.0,
                    node: live.node.id.0.to_be_bytes().to_vec(),
                    shard: live.shard.into(),
                    slot: live.slot,
                    generation: live.generation,
                    ..record
                },
                MemberId::Queue(partition) => PickRecord {
                    partition: Some((*partition).into()),
                    ..record
                },
            }
        };
        let picks = picks.iter().map(of).collect();
        record::encode(VERSION, &Record { picks })
    }

    /// Decodes the result of [`Self::encode`]. Empty input means no picks.
    pub fn decode(bytes: Bytes) -> Result<Vec<Self>, RecordError> {
        if bytes.is_empty() {
            return Ok(Vec::new());
        }
        let record: Record = record::decode(bytes, VERSION)?;
        record.picks.into_iter().map(Self::take).collect()
    }

    fn take(record: PickRecord) -> Result<Self, RecordError> {
        let level = record.qos.and_then(|level| u8::try_from(level).ok());
        let options = level
            .and_then(Qos::from_level)
            .map(|qos| SubscriptionOptions {
                qos,
                retain_as_published: record.retain_as_published,
                id: NonZeroU32::new(record.id),
                ..SubscriptionOptions::default()
            });
        let filter = TopicFilter::new(record.filter.into());
        let member = match record.client {
            _ if let Some(partition) = record.partition => MemberId::Queue(
                u8::try_from(partition).map_err(|_| RecordError::Invalid("partition"))?,
            ),
            Some(client) => MemberId::Inbox {
                client: ClientId::new(&client).map_err(|_| RecordError::Invalid("client"))?,
                incarnation: record.incarnation,
            },
            None => MemberId::Live(LiveMember {
                node: NodeRef {
                    id: NodeId::read(&record.node)?,
                    incarnation: Incarnation(record.incarnation),
                },
                shard: u16::try_from(record.shard).map_err(|_| RecordError::Invalid("shard"))?,
                slot: record.slot,
                generation: record.generation,
            }),
        };
        Ok(Self {
            filter: filter.map_err(|_| RecordError::Invalid("filter"))?,
            member,
            options,
        })
    }

    /// The picked session as a member, whether it still is one or not. A live one only if it is on one of `nodes`.
    fn former(&self, nodes: &[NodeRef]) -> Option<Member> {
        let options = self
            .options
            .filter(|_| self.member.node().is_none_or(|node| nodes.contains(&node)))?;
        let load = Arc::new(Load::default());
        Some(Member::new(self.member.clone(), options, load))
    }
}

/// The picks for one publish with a routing key. Until the message is delivered, picks are only
/// added.
#[derive(Debug, Default)]
pub struct KeyedPicks {
    /// Picks from an earlier connection of the publisher. That one delivers the message to the live
    /// sessions among them.
    resumed: Vec<StoredPick>,
    /// Whether this connection sends it to them too, because the node of the earlier one may have failed.
    reaches_live: bool,
    /// The nodes that know whether their members among them have got the message, also if these have left.
    remembering: Vec<NodeRef>,
    /// All picks, in the form to be stored.
    stored: Vec<StoredPick>,
    /// The picks of this connection, as indexes into `matched`.
    picks: Picks,
    matched: Option<Arc<Matched>>,
}

impl KeyedPicks {
    /// Continues with the picks stored by an earlier connection of the publisher. `reaches_live` if the nodes of transient
    /// members recognise a repeated message.
    pub fn resume(stored: Vec<StoredPick>, reaches_live: bool) -> Self {
        Self {
            reaches_live,
            resumed: stored.clone(),
            stored,
            ..Self::default()
        }
    }

    /// Also sends the message to the nodes of live members that have left, if these still know whether they have passed it on.
    #[must_use]
    pub fn remembered_by(mut self, remembers: impl Fn(NodeRef) -> bool) -> Self {
        let nodes = self.resumed.iter().filter_map(|pick| pick.member.node());
        self.remembering = nodes.filter(|node| remembers(*node)).collect();
        self
    }

    /// Picks a member of each group that `groups_max` does not leave out, and that has no pick yet. Picks from
    /// earlier matches of this publish remain. Returns whether there are new picks, which have to
    /// be stored before the message is delivered. A stored pick cannot change, so it avoids nodes that are not `is_live`.
    pub fn extend(
        &mut self,
        matched: &Arc<Matched>,
        message: &Message,
        seed: u64,
        groups_max: usize,
        is_live: impl Fn(NodeRef) -> bool,
    ) -> bool {
        let (first, merged) = match &self.matched {
            None => (0, self.with_former(matched)),
            Some(before) => (before.groups.len(), merge(before, matched)),
        };

        let known = self.stored.len();
        let mut counted = 0;
        for (at, group) in merged.groups.iter().enumerate() {
            // A group that does not count can follow the others here, if only a later match has it.
            let counts = group.counts_for_fanout();
            counted += usize::from(counts);
            if at < first || counts && counted > groups_max {
                continue;
            }
            let resumed = self.resumed.iter().find(|old| old.filter == group.filter);
            let member = match resumed.map(|old| &old.member) {
                // The earlier connection sends the message to this live session, also if it gives the
                // publish up.
                Some(MemberId::Live(_)) if !self.reaches_live => None,
                // Deliver to the same session again: it accepts each routing key only once.
                Some(old) => group.position(old),
                None => {
                    let seed = seed ^ at as u64;
                    let picked = (group
                        .choose(message, seed, |it| it.id.node().is_none_or(&is_live)))
                    .or_else(|| group.choose(message, seed, |_| true));
                    if let Some(member) = picked.and_then(|picked| group.receiver(picked)) {
                        member.load.add();
                        self.stored.push(StoredPick {
                            filter: group.filter.clone(),
                            member: member.id.clone(),
                            options: Some(member.options),
                        });
                    }
                    picked
                }
            };
            self.picks
                .extend(member.and_then(|member| pick(at, member)));
        }
        self.matched = Some(merged);
        self.stored.len() > known
    }

    /// Adds the sessions that were picked before and have left their groups since. They may have the message,
    /// so no other member can get it.
    fn with_former(&self, matched: &Arc<Matched>) -> Arc<Matched> {
        let is_member = |old: &StoredPick| {
            let mut groups = matched.groups.iter();
            let group = groups.find(|group| group.filter == old.filter);
            group.is_some_and(|group| group.position(&old.member).is_some())
        };
        let gone = self.resumed.iter().filter(|old| !is_member(old));
        let mut gone = gone
            .filter_map(|old| Some((&old.filter, old.former(&self.remembering)?)))
            .peekable();
        if gone.peek().is_none() {
            return matched.clone();
        }
        let mut groups = matched.groups.clone();
        for (filter, member) in gone {
            match groups.iter_mut().find(|group| group.filter == *filter) {
                Some(group) => group.members.push(member),
                None => groups.push(Group::new(filter.clone(), vec![member])),
            }
        }
        regrouped(matched, groups)
    }

    /// The groups whose stored pick is a live session that is not among the [targets](Self::targets), each with the node of
    /// that session. Only the earlier connection can have sent the message to these groups.
    pub fn unreached(&self) -> impl Iterator<Item = (&TopicFilter, NodeRef)> {
        let is_target = move |filter: &TopicFilter| {
            let picks = self.picks.iter();
            let mut picked = picks.filter_map(|pick| self.matched.as_ref()?.picked(*pick));
            picked.any(|(group, _)| group.filter == *filter)
        };
        let unreached = (self.resumed.iter()).filter(move |old| !is_target(&old.filter));
        unreached.filter_map(|old| Some((&old.filter, old.member.node()?)))
    }

    /// Delivers only to the first `count` of the [targets](Self::targets), because the others could not be stored.
    pub fn keep_targets(&mut self, count: usize) {
        self.picks.truncate(count);
    }

    /// All picks, in the form to be stored.
    pub fn stored(&self) -> &[StoredPick] {
        &self.stored
    }

    /// The match and the picks to deliver to. `None` before the first match.
    pub fn targets(&self) -> Option<(&Arc<Matched>, &Picks)> {
        Some((self.matched.as_ref()?, &self.picks))
    }
}

/// Combines two matches: the receivers of the later one, and the groups of both. The earlier groups
/// keep their indexes.
fn merge(before: &Matched, later: &Matched) -> Arc<Matched> {
    let mut groups = before.groups.clone();
    let is_new = |filter: &TopicFilter| before.groups.iter().all(|group| group.filter != *filter);
    let new = later.groups.iter().filter(|group| is_new(&group.filter));
    groups.extend(new.cloned());
    regrouped(later, groups)
}

/// The same receivers with other groups, for one publish. It is stale from the start, because the cache does not know it
/// and would never mark it: a connection that kept it for its next publishes would miss all later subscriptions.
fn regrouped(matched: &Matched, groups: Vec<Group>) -> Arc<Matched> {
    let copy = Matched::new(matched.live.clone(), matched.inboxes.clone()).with_groups(groups);
    copy.set_stale();
    Arc::new(copy)
}
