//! What each persistent session has to get, and for which reasons it may lose a message.
//!
//! The ledger knows only what devices and the operator see. A session's copy of a message collects the reasons that
//! would allow its drop. Whenever the cluster is at rest, a connected client must have got each copy that it has the right
//! to and that has no reason. At the end, each lost copy needs a drop that the nodes have counted under one of its reasons.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bifrust_sim_kv::Broken;

use super::LifeSummary;
use super::tenants::{Client, User};

/// The labels of `bifrust_messages_dropped` under which a stored message may be lost.
pub(super) const REASONS: [&str; 4] = ["expired", "session_ended", "persistent_full", "withheld"];

/// A number for each of the [`REASONS`].
pub(super) type Drops = [u64; REASONS.len()];

/// The bits of the [`REASONS`] in a set.
const EXPIRED: u8 = 1;
const SESSION_ENDED: u8 = 2;
const FULL: u8 = 4;
const WITHHELD: u8 = 8;

/// The documented time within which a change of rights takes effect.
const RIGHTS_WITHIN: Duration = Duration::from_secs(1);

const ARRIVE: &str = "acknowledged messages arrive";
const COUNTED: &str = "drops are counted";
const PERMITTED: &str = "only what is permitted happens";

#[derive(Default)]
pub(super) struct Ledger {
    /// The virtual time, including the jumps.
    now: Duration,
    pub(super) summary: LifeSummary,
    messages: Vec<Message>,
    sessions: BTreeMap<Client, Session>,
    /// Since when users have had no right to topics.
    forbidden: BTreeMap<(User, u8), Duration>,
    /// The copies that were due and have not arrived.
    lost: BTreeMap<Client, Vec<Entry>>,
}

struct Message {
    tenant: usize,
    topic: u8,
    published: Duration,
    acknowledged: Option<Duration>,
    expires: Option<Duration>,
}

#[derive(Default)]
struct Session {
    expiry: Duration,
    away_since: Option<Duration>,
    /// Whether Session Present or a SUBACK has shown that the session exists.
    is_stored: bool,
    /// When a rule may last have ended a subscription. That marks the session, so its client gets Session Present 0.
    marked_at: Option<Duration>,
    /// The topics that the session may be subscribed to, and whether it certainly is.
    topics: BTreeMap<u8, bool>,
    /// The topics whose subscriptions may be dormant.
    dormant: BTreeSet<u8>,
    /// All copies that may be in the queue.
    queue: Vec<Entry>,
}

/// A session's copy of a message.
#[derive(Default)]
struct Entry {
    number: u32,
    topic: u8,
    /// Whether the session was certainly subscribed from the publish to its acknowledgement.
    is_subscribed: bool,
    is_acknowledged: bool,
    is_delivered: bool,
    /// Whether the session has had a connection since the publish. A message that was sent does not expire.
    may_be_sent: bool,
    /// Whether the connected client has lacked the right during a jump.
    was_held: bool,
    reasons: u8,
    /// Whether a node has failed that may have dropped the copy without counting it yet.
    may_be_uncounted: bool,
}

impl Entry {
    fn is_missing(&self) -> bool {
        self.is_subscribed && self.is_acknowledged && !self.is_delivered
    }
}

impl Session {
    /// The subscription may end. Its queued messages are then dropped if they are forbidden.
    fn doubt(&mut self, topic: u8) {
        self.topics.entry(topic).and_modify(|it| *it = false);
        for entry in self.queue.iter_mut().filter(|it| it.topic == topic) {
            entry.reasons |= WITHHELD;
            entry.is_subscribed &= entry.is_acknowledged;
        }
    }

    /// A full queue refuses the messages that are under way, or drops those of dormant subscriptions.
    fn allow_overflow(&mut self, size: u32) {
        let takes_room = |it: &&Entry| it.may_be_sent || it.reasons & EXPIRED == 0;
        if self.queue.iter().filter(takes_room).count() <= size as usize {
            return;
        }
        for entry in &mut self.queue {
            if !entry.is_acknowledged {
                entry.reasons |= FULL;
            }
            if self.dormant.contains(&entry.topic) {
                entry.reasons |= WITHHELD;
            }
        }
    }
}

impl Ledger {
    pub(super) fn set_time(&mut self, now: Duration) {
        self.now = now;
        self.apply_rights();
    }

    pub(super) fn set_right(&mut self, right: (User, u8), is_allowed: bool) {
        if is_allowed {
            self.forbidden.remove(&right);
        } else {
            self.forbidden.entry(right).or_insert(self.now);
            self.apply_rights();
        }
    }

    /// Only the subscriptions of connected clients become dormant, and only those end.
    fn apply_rights(&mut self) {
        for (&(user, topic), &since) in &self.forbidden {
            let sessions = self.sessions.iter_mut();
            for (_, session) in sessions.filter(|(client, _)| client.user == user) {
                // The broker notices the end of a connection a moment later.
                if session
                    .away_since
                    .is_none_or(|it| self.now < it + RIGHTS_WITHIN)
                {
                    session.dormant.insert(topic);
                    if self.now >= since + user.settings().dormancy {
                        session.doubt(topic);
                        session.marked_at = Some(self.now);
                    }
                }
            }
        }
    }

    /// A client sends CONNECT, with this session expiry in seconds.
    pub(super) fn connect(&mut self, client: Client, expiry: u32, is_clean: bool) {
        if is_clean {
            self.end_session(client);
        }
        let session = self.sessions.entry(client).or_default();
        (session.expiry, session.away_since) = (Duration::from_secs(expiry.into()), None);
        for entry in &mut session.queue {
            entry.may_be_sent = true;
        }
        self.apply_rights();
    }

    pub(super) fn accept(&mut self, client: Client, is_present: bool) -> Result<(), Broken> {
        let session = self.sessions.entry(client).or_default();
        let is_outdated = |at: &mut Duration| is_present && self.now > *at + 2 * RIGHTS_WITHIN;
        session.marked_at.take_if(is_outdated);
        let was_stored = std::mem::replace(&mut session.is_stored, is_present);
        if was_stored && !is_present && session.marked_at.is_none() {
            return Err((
                "sessions last until they expire",
                format!("{client} has lost its session"),
            ));
        }
        Ok(())
    }

    pub(super) fn disconnect(&mut self, client: Client) {
        self.sessions.entry(client).or_default().away_since = Some(self.now);
    }

    fn end_session(&mut self, client: Client) {
        let queue = self
            .sessions
            .remove(&client)
            .into_iter()
            .flat_map(|it| it.queue);
        for mut entry in queue.filter(Entry::is_missing) {
            entry.reasons |= SESSION_ENDED;
            self.lost.entry(client).or_default().push(entry);
        }
    }

    /// A client sends SUBSCRIBE. The messages that are under way may take room in its queue.
    pub(super) fn subscribe(&mut self, client: Client, topic: u8) {
        let session = self.sessions.entry(client).or_default();
        if session.topics.contains_key(&topic) {
            return;
        }
        session.topics.insert(topic, false);
        for (number, it) in (0..).zip(&self.messages) {
            if (it.tenant, it.topic, it.acknowledged) == (client.user.tenant, topic, None) {
                session.queue.push(Entry {
                    number,
                    topic,
                    may_be_sent: true,
                    ..Entry::default()
                });
            }
        }
    }

    /// A client gets a SUBACK that grants the subscription.
    pub(super) fn grant(&mut self, client: Client, topic: u8) {
        let session = self.sessions.entry(client).or_default();
        session.is_stored = true;
        session.topics.insert(topic, true);
    }

    pub(super) fn unsubscribe(&mut self, client: Client, topic: u8) {
        self.sessions.entry(client).or_default().doubt(topic);
    }

    /// Returns the number of a new message, which is due to no session.
    pub(super) fn add_message(&mut self, user: User, topic: u8, expiry: Option<u32>) -> u32 {
        let expiry = expiry.or_else(|| user.settings().default_expiry);
        self.messages.push(Message {
            tenant: user.tenant,
            topic,
            published: self.now,
            acknowledged: None,
            expires: expiry.map(|it| self.now + Duration::from_secs(it.into())),
        });
        self.messages.len() as u32 - 1
    }

    pub(super) fn publish(&mut self, user: User, topic: u8, expiry: Option<u32>) -> u32 {
        let number = self.add_message(user, topic, expiry);
        for (client, session) in &mut self.sessions {
            if client.user.tenant == user.tenant
                && let Some(&is_subscribed) = session.topics.get(&topic)
            {
                // After a node's failure, the end of a connection is stored seconds later.
                let is_recent = |since| self.now < since + Duration::from_secs(60);
                let may_be_sent = session.away_since.is_none_or(is_recent);
                session.queue.push(Entry {
                    number,
                    topic,
                    is_subscribed,
                    may_be_sent,
                    ..Entry::default()
                });
                session.allow_overflow(user.settings().queue_size);
            }
        }
        number
    }

    pub(super) fn acknowledge(&mut self, number: u32) {
        self.messages[number as usize].acknowledged = Some(self.now);
        self.summary.messages += 1;
        for (client, session) in &mut self.sessions {
            if let Some(at) = session.queue.iter().position(|it| it.number == number) {
                session.allow_overflow(client.user.settings().queue_size);
                session.queue[at].is_acknowledged = true;
            }
        }
    }

    /// Checks a message that any client gets, by whatever subscription.
    pub(super) fn check_right(&self, client: Client, number: u32) -> Result<(), Broken> {
        let message = &self.messages[number as usize];
        let since = self.forbidden.get(&(client.user, message.topic));
        if message.tenant != client.user.tenant
            || since.is_some_and(|it| self.now > *it + RIGHTS_WITHIN)
        {
            return Err((
                PERMITTED,
                format!("{client} got message {number} without the right"),
            ));
        }
        Ok(())
    }

    pub(super) fn deliver(
        &mut self,
        client: Client,
        number: u32,
        is_repeated: bool,
    ) -> Result<(), Broken> {
        self.summary.deliveries += 1;
        if self
            .lost
            .get(&client)
            .into_iter()
            .flatten()
            .any(|it| it.number == number)
        {
            return Err((
                ARRIVE,
                format!("{client} got message {number} hours too late"),
            ));
        }
        let queue = &mut self.sessions.entry(client).or_default().queue;
        let Some(at) = queue
            .iter()
            .position(|it| it.number == number && !it.is_delivered)
        else {
            return Ok(());
        };
        let message = &self.messages[number as usize];
        let is_later = |it: &Entry| {
            message
                .acknowledged
                .is_some_and(|at| at < self.messages[it.number as usize].published)
        };
        if queue
            .iter()
            .any(|it| it.topic == message.topic && it.is_delivered && is_later(it))
        {
            return Err((
                "queues keep their order",
                format!("{client} got message {number} after a later one"),
            ));
        }
        let entry = &mut queue[at];
        if entry.reasons & EXPIRED != 0 && !is_repeated {
            return Err((
                "expired messages are not sent",
                format!("{client} got message {number}"),
            ));
        }
        entry.is_delivered = true;
        self.summary.released += u64::from(entry.was_held);
        Ok(())
    }

    /// A node fails. Only a range's leader counts a drop, so the drops that are under way may stay uncounted.
    pub(super) fn fail_node(&mut self) {
        let queued = self.sessions.values_mut().flat_map(|it| &mut it.queue);
        for entry in queued.chain(self.lost.values_mut().flatten()) {
            entry.may_be_uncounted |= entry.reasons != 0;
        }
    }

    /// Whether a connected client lacks a message that it has to get.
    pub(super) fn awaits_message(&self) -> bool {
        self.sessions.iter().any(|(client, session)| {
            let is_due = |it: &Entry| {
                it.is_missing()
                    && it.reasons == 0
                    && !self.forbidden.contains_key(&(client.user, it.topic))
            };
            session.away_since.is_none() && session.queue.iter().any(is_due)
        })
    }

    /// Nothing is under way, so the queues of connected clients have only messages of forbidden topics.
    pub(super) fn come_to_rest(&mut self) -> Result<(), Broken> {
        let sessions = self.sessions.iter_mut();
        for (client, session) in sessions.filter(|(_, it)| it.away_since.is_none()) {
            session
                .dormant
                .retain(|topic| self.forbidden.contains_key(&(client.user, *topic)));
            let finished = session
                .queue
                .extract_if(.., |it| !session.dormant.contains(&it.topic));
            for entry in finished.filter(Entry::is_missing) {
                if entry.reasons == 0 {
                    let Entry { number, topic, .. } = entry;
                    return Err((
                        ARRIVE,
                        format!("{client} has not got message {number} of topic {topic}"),
                    ));
                }
                self.lost.entry(*client).or_default().push(entry);
            }
            session.queue.iter_mut().for_each(|it| it.was_held = true);
        }
        Ok(())
    }

    pub(super) fn jump(&mut self, time: Duration) {
        self.now += time;
        self.summary.hours += time.as_secs() / 3_600;
        let mut expired = Vec::new();
        for (client, session) in &mut self.sessions {
            for entry in &mut session.queue {
                if self.messages[entry.number as usize]
                    .expires
                    .is_some_and(|at| at <= self.now)
                {
                    entry.reasons |= EXPIRED;
                }
            }
            if session
                .away_since
                .is_some_and(|it| it + session.expiry <= self.now)
            {
                expired.push(*client);
            }
        }
        expired.into_iter().for_each(|it| self.end_session(it));
        self.apply_rights();
    }

    /// Checks the lost copies against the drops that the nodes have counted for each client, and in the metric.
    pub(super) fn check_counts(
        &mut self,
        drops_of: impl Fn(Client) -> Drops,
        metric: Drops,
    ) -> Result<(), Broken> {
        for (client, lost) in &self.lost {
            check_drops(lost.iter(), drops_of(*client))
                .map_err(|what| (COUNTED, format!("{client}: {what}")))?;
        }
        self.summary.lost = self.lost.values().flatten().count() as u64;
        self.summary.drops = metric;
        check_drops(self.lost.values().flatten(), metric)
            .map_err(|what| (COUNTED, format!("in the metric: {what}")))
    }
}

/// Each copy needs a drop of its own. By Hall's theorem, that holds if each set of reasons has enough drops for the
/// copies that have no other reason.
fn check_drops<'a>(
    lost: impl Iterator<Item = &'a Entry> + Clone,
    drops: Drops,
) -> Result<(), String> {
    for set in 0..1u8 << REASONS.len() {
        let reasons = (0..REASONS.len()).filter(|bit| set & (1 << bit) != 0);
        let counted: u64 = reasons.clone().map(|bit| drops[bit]).sum();
        let within = lost
            .clone()
            .filter(|it| it.reasons & !set == 0 && !it.may_be_uncounted);
        let numbers: Vec<_> = within.map(|it| it.number).collect();
        if numbers.len() as u64 > counted {
            let reasons: Vec<_> = reasons.map(|bit| REASONS[bit]).collect();
            return Err(format!(
                "the messages {numbers:?} are lost, but only {counted} count as {reasons:?}"
            ));
        }
    }
    Ok(())
}
