//! What members of shared groups have to get.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bifrust_mqtt_codec::Qos;
use bifrust_sim_kv::Broken;

use super::{Interest, Outcome, Record, Sent, refused};
use crate::brokers::is_transient;
use crate::packet::{Delivery, FIRST_MIXED, Filter, GROUPS, Published};

/// Time after which all nodes know of a change of members, while there are no faults.
const KNOWN_AFTER: Duration = Duration::from_millis(300);

/// Time after the last fault in which a range may still change its leader, and a lost request is repeated.
const SETTLES_FOR: Duration = Duration::from_secs(3);

/// How long after its acknowledgement a message may be only in the memory of a node, on its way between transient
/// members: during faults, and after them.
const MOVES_FOR: (Duration, Duration) = (Duration::from_secs(25), Duration::from_secs(4));

/// A transient client has waited this long for SUBACK or UNSUBACK. Its broker reads no acknowledgements meanwhile, so
/// messages for the client stay in memory. A request between nodes that a fault has lost can cause 10 s of this.
pub(super) struct Stall {
    client: u8,
    time: Range<Duration>,
}

/// A client has joined or left a group, or, without a group, has connected or disconnected.
pub(super) struct Change {
    client: u8,
    group: Option<Filter>,
    at: Duration,
}

/// A connection as the member of a group.
#[derive(Clone, Copy)]
pub(super) struct Seat {
    /// When the client sent CONNECT.
    connected: Duration,
    /// The number of the connection's first delivery from the group.
    first_delivery: Option<u64>,
}

/// What a group does with a message.
pub(super) struct Share {
    /// Members since before it was published, unless they have begun to leave before it was acknowledged.
    due: BTreeSet<u8>,
    /// Clients that must not get it.
    barred: BTreeSet<u8>,
    /// Clients that have got it.
    pub(super) got: BTreeSet<u8>,
    /// The number of changes before its first delivery. A group's queue picks the member only when it lends the message,
    /// which can be long after the acknowledgement.
    changes_before_delivery: usize,
    /// The number of its first delivery, among those of all groups.
    delivery: u64,
    /// The connection of its first receiver.
    seat: Option<Seat>,
    /// Whether no client has joined or left from its publish to its acknowledgement.
    is_certain: bool,
    /// Clients that have got it, and from which it cannot move on: those that got it with QoS 2.
    keepers: BTreeSet<u8>,
    /// Whether the node of a transient member has not confirmed it. That member may have it, and another one may get it.
    is_in_doubt: bool,
}

impl Share {
    fn is_lost(&self) -> bool {
        !self.due.is_empty() && self.got.is_empty()
    }
}

impl Record {
    /// What the groups of a topic have to do with a new message.
    pub(super) fn shares(&self, topic: u8) -> BTreeMap<Filter, Share> {
        let groups = (0..GROUPS).map(Filter::Group);
        let groups = groups.filter(|group| group.topic() == topic);
        let share = |group| {
            let share = Share {
                due: self.with(group, Interest::Held),
                barred: self.with(group, Interest::None),
                got: BTreeSet::new(),
                changes_before_delivery: 0,
                delivery: 0,
                seat: None,
                keepers: BTreeSet::new(),
                is_in_doubt: false,
                is_certain: self.with(group, Interest::Unknown).is_empty(),
            };
            (group, share)
        };
        groups.map(share).collect()
    }

    /// A client has joined or left a group, or, without a group, has connected or disconnected.
    pub(crate) fn change_member(&mut self, client: u8, group: Option<Filter>, now: Duration) {
        self.changes.push(Change {
            client,
            group,
            at: now,
        });
    }

    /// A client sends CONNECT. Only a message of a group shows that the group's queue knows of the new connection.
    pub(super) fn await_seats(&mut self, client: u8, now: Duration) {
        let seat = Seat {
            connected: now,
            first_delivery: None,
        };
        let groups = (0..GROUPS).map(|group| ((client, Filter::Group(group)), seat));
        self.seats.extend(groups);
    }

    fn open_shares(&mut self, group: Filter) -> impl Iterator<Item = &mut Share> {
        let open = self.open(group.topic());
        open.filter_map(move |sent| sent.shares.get_mut(&group))
    }

    /// A client has the answer to its SUBSCRIBE or UNSUBSCRIBE, or has stopped waiting for it.
    pub(crate) fn end_request(&mut self, client: u8, time: Range<Duration>) {
        if is_transient(client) && time.end > time.start + KNOWN_AFTER {
            self.stalls.push(Stall { client, time });
        }
    }

    /// A process has ended.
    pub(crate) fn end_process(&mut self, now: Duration) {
        self.ended_processes.push(now);
    }

    /// A node has stopped waiting for a running process. Messages that wait for its members move, which is a limit of C5.
    pub(crate) fn give_up_process(&mut self, now: Duration) {
        self.given_up_at = Some(now);
    }

    /// The node of a transient member has not confirmed a message.
    pub(crate) fn doubt_member(&mut self, message: Published) {
        let sent = self.messages.get_mut(&message).into_iter();
        for share in sent.flat_map(|sent| sent.shares.values_mut()) {
            share.is_in_doubt = true;
        }
    }

    pub(super) fn joining(&mut self, client: u8, group: Filter) {
        // Messages from before may still wait.
        let all = self.messages.values_mut();
        for share in all.filter_map(|sent| sent.shares.get_mut(&group)) {
            share.barred.remove(&client);
        }
        for share in self.open_shares(group) {
            share.barred.remove(&client);
            share.is_certain = false;
        }
    }

    pub(super) fn leaving(&mut self, client: u8, group: Filter) {
        for share in self.open_shares(group) {
            share.due.remove(&client);
            share.is_certain = false;
        }
    }

    /// The group that the client has left, if a message without a subscription identifier may be from that group. A QoS 2
    /// message that may have been sent stays with its member, and has no identifier once that member has unsubscribed.
    pub(crate) fn former_group(&self, client: u8, delivery: &Delivery) -> Option<u8> {
        let is_bound = delivery.is_repeated && delivery.qos == Qos::ExactlyOnce;
        let sent = self.messages.get(&delivery.message).filter(|_| is_bound)?;
        (0..GROUPS).find(|group| {
            let group = Filter::Group(*group);
            let has_left = self.interests.get(&(client, group)) != Some(&Interest::Held);
            let share = sent.shares.get(&group);
            // A message can move on from a member that got it with QoS 1.
            let may_move = |it: &Share| {
                it.got.is_empty() || it.keepers.is_empty() && sent.barred.contains(&client)
            };
            has_left && share.is_some_and(|it| !it.barred.contains(&client) && may_move(it))
        })
    }

    /// A client has got a message that may be from its [former group](Self::former_group).
    pub(crate) fn deliver_to_former(
        &mut self,
        client: u8,
        group: u8,
        message: Published,
    ) -> Result<(), Broken> {
        let may_be_plain =
            |sent: &&mut Sent| !sent.barred.contains(&client) && !sent.got.contains(&client);
        let Some(sent) = self.messages.get_mut(&message).filter(may_be_plain) else {
            return self.deliver_share(client, group, message, Qos::ExactlyOnce, true);
        };
        // The client cannot tell which of its two copies this is.
        sent.due.remove(&client);
        let share = sent.shares.entry(Filter::Group(group));
        share.and_modify(|it| it.due.clear());
        Ok(())
    }

    /// A client has got a message as a member of a group.
    pub(crate) fn deliver_share(
        &mut self,
        client: u8,
        group: u8,
        message: Published,
        qos: Qos,
        is_repeated: bool,
    ) -> Result<(), Broken> {
        if self.is_excused(message) {
            self.retained
                .note_share(client, message, &self.messages[&message]);
            return Ok(());
        }
        let group = Filter::Group(group);
        let found = self.messages.get_mut(&message);
        let found = found.filter(|sent| sent.shares.contains_key(&group));
        let Some(sent) = found else {
            let what = format!("client {client} got {message:?} from {group:?}");
            return Err(("the simulator", what));
        };
        if sent.outcome == Some(Outcome::Refused) && sent.attempts == 1 {
            return Err(refused(message, client));
        }
        self.retained.note_share(client, message, sent);
        let (of_publish, attempts, since) = (sent.qos, sent.attempts, sent.since);
        // Only the node of a transient member knows whether that has got a message.
        let is_exact = of_publish == Qos::ExactlyOnce
            && self.ended_processes.iter().all(|at| *at < sent.since);
        let was_given_up = self.given_up_at.is_some_and(|at| at >= sent.since);
        let Some(share) = sent.shares.get_mut(&group) else {
            return Ok(());
        };
        if share.barred.contains(&client) && attempts == 1 {
            let what = format!("client {client} got {message:?}, but is not in {group:?}");
            return Err(("UNSUBACK takes effect", what));
        }
        self.group_deliveries += 1;
        let seat = self.seats.get_mut(&(client, group)).map(|seat| {
            seat.first_delivery.get_or_insert(self.group_deliveries);
            *seat
        });
        if share.got.is_empty() {
            share.changes_before_delivery = self.changes.len();
            (share.delivery, share.seat) = (self.group_deliveries, seat);
        }
        // An ordered group lends a message again only if the member that had it has been away.
        let has_been_away = |member: &u8| {
            self.changes
                .iter()
                .any(|it| it.client == *member && it.at >= since)
        };
        // A member with QoS 1 may have had a message that the next one gets with QoS 2.
        let may_move = of_publish == Qos::AtLeastOnce && attempts > 1
            || share.keepers.is_empty() && share.got.iter().any(has_been_away);
        let keeps = qos == Qos::ExactlyOnce;
        let has_returned =
            !share.got.is_empty() && (share.got.iter().any(has_been_away) || was_given_up);
        if !group.is_mixed()
            && (!group.is_ordered() || has_returned)
            && share.keepers.is_empty()
            && !keeps
        {
            // A message that a member has not acknowledged in time goes to another one, and may come back.
            share.got.insert(client);
        } else if group.is_mixed() {
            share.got.insert(client);
            let is_again = keeps && !share.keepers.insert(client) && !is_repeated;
            let is_single = (is_exact && !was_given_up) || (attempts == 1 && !share.is_in_doubt);
            if (is_again || share.keepers.len() > 1) && is_single {
                let what = format!("clients {:?} got {message:?} from {group:?}", share.keepers);
                return Err(("one member gets it", what));
            }
        } else if !share.got.insert(client) {
            if qos == Qos::ExactlyOnce || attempts == 1 && !is_repeated {
                let what = format!("client {client} got {message:?} twice from {group:?}");
                return Err(("exactly once", what));
            }
        } else if share.got.len() > 1 && !may_move {
            let what = format!("clients {:?} got {message:?} from {group:?}", share.got);
            return Err(("one member gets it", what));
        } else {
            share.keepers.extend(keeps.then_some(client));
            if group.is_ordered() {
                self.note_order(client, group, message, qos);
            }
        }
        Ok(())
    }

    /// Checks that groups have lost nothing.
    pub(super) fn check_groups(&self, calm: Duration) -> Result<(), Broken> {
        for group in (FIRST_MIXED..GROUPS).map(Filter::Group) {
            self.check_mixed(group, calm)?;
        }
        for (message, sent) in &self.messages {
            let is_acknowledged = sent.outcome == Some(Outcome::Acknowledged);
            let mut shares = sent.shares.iter().filter(|_| is_acknowledged);
            let lost = shares.find(|(group, share)| !group.is_mixed() && share.is_lost());
            if let Some((group, share)) = lost {
                let what = format!(
                    "none of {:?} got {message:?} with {:?} from {group:?}",
                    share.due, sent.qos
                );
                return Err(("one member gets it", what));
            }
        }
        Ok(())
    }

    /// Checks that a group with transient members has reported as many drops as it has lost messages, apart from those
    /// that may have ended with a process.
    fn check_mixed(&self, group: Filter, calm: Duration) -> Result<(), Broken> {
        let is_lost = |sent: &Sent| {
            let (Some(share), Some(until)) = (sent.shares.get(&group), sent.until) else {
                return false;
            };
            let latest = (until + MOVES_FOR.0).min(until.max(calm + MOVES_FOR.1) + MOVES_FOR.1);
            let stalls = self.stalls.iter().filter(|stall| {
                let overlaps = stall.time.start < until && sent.since < stall.time.end;
                overlaps && !share.barred.contains(&stall.client)
            });
            let ends = stalls.map(|stall| stall.time.end + MOVES_FOR.1);
            let moves = sent.since..ends.fold(latest, Ord::max);

            share.is_lost() && !self.ended_processes.iter().any(|at| moves.contains(at))
        };
        let lost = self.messages.iter().filter(|(_, sent)| is_lost(sent));
        let lost: Vec<_> = lost.map(|(message, _)| message).collect();
        let reported = self.group_drops.get(&group).copied().unwrap_or_default();
        if lost.len() > reported {
            let what = format!("{group:?} has reported {reported} drops, and lost {lost:?}");
            return Err(("drops of groups are reported", what));
        }
        Ok(())
    }

    /// Checks that ordered groups give all messages of a publisher to the same member, from `since` until `until`, while
    /// there are no faults. Returns for how many pairs of messages this was certain.
    pub(crate) fn check_ordered(&self, since: Duration, until: Duration) -> Result<u64, Broken> {
        let mut before = BTreeMap::new();
        let mut pairs = 0;
        // By publisher, in the order of their numbers.
        for (message, sent) in &self.messages {
            let is_within = sent.since >= since && sent.until.is_some_and(|end| end < until);
            let shares = (sent.shares.iter()).filter(|_| is_within && sent.attempts == 1);
            for (group, share) in
                shares.filter(|(group, _)| group.is_ordered() && !group.is_mixed())
            {
                let Some(member) = share.got.first().filter(|_| share.is_certain) else {
                    continue;
                };
                let earlier = before.insert(
                    (message.publisher, *group),
                    (sent.since, member, share.delivery),
                );
                let is_steady = |(from, _, _): &_| {
                    let known = *from - KNOWN_AFTER;
                    let changes = self.changes.iter().enumerate();
                    changes
                        .filter(|(_, change)| change.at > known)
                        .all(|(index, change)| {
                            let is_later = index >= share.changes_before_delivery
                                && sent.until.is_some_and(|until| change.at > until);
                            let is_involved = change.client == message.publisher
                                || share.due.contains(&change.client);
                            is_later || change.group.map_or(!is_involved, |other| other != *group)
                        })
                };
                let Some((from, earlier, delivery)) = earlier.filter(is_steady) else {
                    continue;
                };
                // A member that connected during a fault or just after it may have joined after the earlier message.
                let is_late = |it: Seat| {
                    it.connected < since + SETTLES_FOR && it.first_delivery > Some(delivery)
                };
                if share.seat.is_some_and(is_late) {
                    continue;
                }
                pairs += 1;
                if earlier != member {
                    let what = format!(
                        "client {member} got {message:?} from {group:?}, and {earlier} the one before, sent at {from:.3?}"
                    );
                    return Err(("ordered groups keep the member", what));
                }
            }
        }
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests;
