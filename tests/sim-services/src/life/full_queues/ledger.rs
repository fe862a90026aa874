//! The rule that a session that is resumed with Session Present lacks no acknowledged message.
//!
//! The ledger knows only what devices send and read. Session Present 0 tells an application to fetch the state anew, so
//! that CONNACK excuses all that was published before. Each later message that the broker acknowledges is *due*.
//!
//! | A due message | Must have arrived |
//! |---|---|
//! | of a plain subscription | before a later message of its topic, if the session was resumed after the acknowledgement. In any case at the end, so a client that stays connected must be told too |
//! | of a group with an automatic queue | at the end, at one member, unless all members were told. With QoS 2 it may also be lost with the session of the member that has QoS 2 |
//! | of a declared group | at the end, whatever the member was told |
//!
//! The rule does not bind during a rollback or before an upgrade, and then excuses the past.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bifrust_mqtt_codec::Qos;
use bifrust_sim_kv::Broken;

use crate::Summary;

pub(crate) const RULE: &str = "a resumed session lacks no message";

/// The filter for each topic.
pub(super) const FILTERS: [&str; 4] = ["site/0/+", "site/1/+", "$share/w/site/2/+", DECLARED];
pub(super) const DECLARED: &str = "$share/w/site/3/+";

const AUTOMATIC_TOPIC: u8 = 2;
const DECLARED_TOPIC: u8 = 3;

/// The topics that each device subscribes to. The last two devices only publish.
pub(super) const TOPICS: [&[u8]; 10] = [
    &[0],
    &[2],
    &[1],
    &[0, 2],
    &[1],
    &[0, 1],
    &[3],
    &[0],
    &[],
    &[],
];
pub(super) const DEVICES: u8 = TOPICS.len() as u8;

/// The one member of a group that subscribes with QoS 2.
const MEMBER_WITH_QOS_2: u8 = 3;

/// The QoS of a device's subscriptions.
pub(super) fn qos_of(device: u8) -> Qos {
    match device {
        0 | MEMBER_WITH_QOS_2 | 4 | 5 => Qos::ExactlyOnce,
        _ => Qos::AtLeastOnce,
    }
}

struct Message {
    topic: u8,
    qos: Qos,
    published_at: Duration,
    acknowledged_at: Option<Duration>,
    /// Whether the publisher has sent it again. An earlier copy can then be stored long after the acknowledgement.
    is_repeated: bool,
    /// A bit for each device that has got it.
    receivers: u16,
}

#[derive(Clone, Copy, Default)]
struct Session {
    /// When the device last read Session Present 0.
    told_at: Option<Duration>,
    /// When the device sent the CONNECT that has last got Session Present 1.
    resumed_at: Duration,
    /// The messages that are published after this time are due; `None` while the session may lack its subscriptions.
    due_after: Option<Duration>,
    /// Whether the device's last SUBSCRIBE was granted.
    is_granted: bool,
    /// Whether that was so at `told_at`. The session then had either all its subscriptions, or none and no queue.
    was_granted: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) now: Duration,
    pub(super) seen: FullQueueSummary,
    messages: Vec<Message>,
    sessions: [Session; TOPICS.len()],
    /// Since when the rule binds.
    binds_since: Option<Duration>,
    declared_at: Option<Duration>,
}

impl Message {
    /// Whether the message is acknowledged, and was published after `time`.
    fn is_due_after(&self, time: Option<Duration>) -> bool {
        self.acknowledged_at.is_some() && time.is_some_and(|it| self.published_at > it)
    }

    fn is_acknowledged_before(&self, time: Duration) -> bool {
        self.acknowledged_at.is_some_and(|it| it < time)
    }

    /// Whether a device that subscribes to the topic lacks the message. A group needs only one receiver.
    fn is_missed_by(&self, device: u8) -> bool {
        let has_it = match self.topic {
            AUTOMATIC_TOPIC.. => self.receivers != 0,
            _ => self.receivers & (1 << device) != 0,
        };
        !has_it && TOPICS[usize::from(device)].contains(&self.topic)
    }
}

impl Ledger {
    pub(super) fn is_binding(&self) -> bool {
        self.binds_since.is_some()
    }

    /// Excuses all messages so far.
    pub(super) fn set_binding(&mut self, is_binding: bool) {
        self.binds_since = is_binding.then_some(self.now);
        (self.sessions, self.declared_at) = Default::default();
    }

    /// The declaration of the group is confirmed.
    pub(super) fn declare(&mut self) {
        self.declared_at.get_or_insert(self.now);
    }

    /// Returns the number of the message.
    pub(super) fn publish(&mut self, topic: u8, qos: Qos) -> u32 {
        self.messages.push(Message {
            topic,
            qos,
            published_at: self.now,
            acknowledged_at: None,
            is_repeated: false,
            receivers: 0,
        });
        self.messages.len() as u32 - 1
    }

    pub(super) fn repeat(&mut self, number: u32) {
        self.messages[number as usize].is_repeated = true;
    }

    pub(super) fn acknowledge(&mut self, number: u32) {
        let message = &mut self.messages[number as usize];
        message.acknowledged_at.get_or_insert(self.now);
    }

    /// A device reads the CONNACK for the CONNECT that it sent at `connected_at`.
    pub(super) fn accept(
        &mut self,
        device: u8,
        connected_at: Duration,
        is_present: bool,
    ) -> Result<(), Broken> {
        let session = &mut self.sessions[usize::from(device)];
        if !is_present {
            self.seen.told += u64::from(session.due_after.is_some());
            (session.told_at, session.due_after) = (Some(self.now), None);
            session.was_granted = session.is_granted;
            return Ok(());
        }
        self.seen.resumed += u64::from(session.due_after.is_some());
        session.resumed_at = connected_at;
        // Such a device would never subscribe. A session from before an upgrade or a rollback has an excuse.
        if session.told_at.is_none() && self.binds_since == Some(Duration::ZERO) {
            let what = format!("device {device} resumes a session that it has never heard of");
            return Err((RULE, what));
        }
        Ok(())
    }

    /// A device sends SUBSCRIBE for all its topics.
    pub(super) fn subscribe(&mut self, device: u8) {
        self.sessions[usize::from(device)].is_granted = false;
    }

    /// A device reads the SUBACK that grants all its topics.
    pub(super) fn grant(&mut self, device: u8) {
        let session = &mut self.sessions[usize::from(device)];
        session.is_granted = true;
        session.due_after.get_or_insert(self.now);
    }

    /// A device hands a message to its application.
    pub(super) fn deliver(&mut self, device: u8, number: u32) -> Result<(), Broken> {
        let message = &mut self.messages[number as usize];
        message.receivers |= 1 << device;
        if message.topic >= AUTOMATIC_TOPIC {
            return Ok(());
        }
        let session = &mut self.sessions[usize::from(device)];
        let is_old = (session.told_at).is_some_and(|it| message.is_acknowledged_before(it));
        // The queue has carried over, and so have the subscriptions.
        if is_old && !message.is_repeated && std::mem::take(&mut session.was_granted) {
            session.due_after = session.told_at;
            self.seen.carried_over += 1;
        }
        self.check_earlier(device, number)
    }

    /// A queue keeps its order, so a message that a later one has overtaken is not in the queue.
    fn check_earlier(&self, device: u8, number: u32) -> Result<(), Broken> {
        let (session, later) = (
            self.sessions[usize::from(device)],
            &self.messages[number as usize],
        );
        let is_lacking = |it: &Message| {
            (it.topic, it.qos) == (later.topic, later.qos)
                && it.is_due_after(session.due_after)
                && it.is_acknowledged_before(later.published_at.min(session.resumed_at))
                && it.is_missed_by(device)
        };
        match self.messages[..number as usize].iter().position(is_lacking) {
            Some(lacking) if self.is_binding() => Err((
                RULE,
                format!(
                    "device {device} was resumed at {:?}, and gets {number} without {lacking}",
                    session.resumed_at
                ),
            )),
            _ => Ok(()),
        }
    }

    /// The time after which the messages of this kind are due to a device.
    fn due_after(&self, device: u8, message: &Message) -> Option<Duration> {
        let of = |device: u8| self.sessions[usize::from(device)].due_after;
        match (message.topic, message.qos) {
            (DECLARED_TOPIC, _) => self.declared_at,
            (AUTOMATIC_TOPIC, Qos::ExactlyOnce) => Some(of(device)?.max(of(MEMBER_WITH_QOS_2)?)),
            _ => of(device),
        }
    }

    /// All devices have returned, and had time for their messages.
    pub(super) fn check_end(&self) -> Result<(), Broken> {
        for device in 0..DEVICES {
            let has_topics = !TOPICS[usize::from(device)].is_empty();
            let is_subscribed = self.sessions[usize::from(device)].due_after.is_some();
            if !self.is_binding() || has_topics && !is_subscribed {
                return Err(("healing", format!("device {device} is not subscribed")));
            }
            let is_lacking = |it: &Message| {
                it.is_missed_by(device) && it.is_due_after(self.due_after(device, it))
            };
            if let Some(lacking) = self.messages.iter().position(is_lacking) {
                let what = format!("device {device} lacks {lacking}, and was not told");
                return Err((RULE, what));
            }
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> FullQueueSummary {
        let mut seen = self.seen;
        for message in (self.messages.iter()).filter(|it| it.is_due_after(self.binds_since)) {
            seen.messages += 1;
            let missed = (0..DEVICES).filter(|it| message.is_missed_by(*it)).count() as u64;
            match message.topic {
                AUTOMATIC_TOPIC.. => seen.lost_in_groups += missed.min(1),
                _ => seen.lost += missed,
            }
        }
        seen
    }
}

/// What happened in one seed of full queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FullQueueSummary {
    messages: u64,
    lost: u64,
    lost_in_groups: u64,
    resumed: u64,
    told: u64,
    carried_over: u64,
    pub(super) closed: u64,
    pub(super) refused: u64,
    pub(super) abandoned: u64,
}

/// How often each scenario has occurred in many seeds of full queues.
pub type FullQueueHistogram = crate::life::summary::Counts<FullQueueSummary>;

impl FullQueueHistogram {
    /// Adds a seed.
    pub fn add(&mut self, seen: &Summary) {
        let own = seen.full_queues;
        self.add_counts(&[
            ("acknowledged messages", own.messages),
            ("copies that sessions have lost", own.lost),
            ("messages that groups have lost", own.lost_in_groups),
            ("messages that a full group has refused", own.refused),
            ("sessions resumed with Session Present 1", own.resumed),
            ("clients told with Session Present 0", own.told),
            ("queues that carried over after that", own.carried_over),
            ("clients closed with 0x97", own.closed),
            ("marked sessions that the broker ended", seen.ended_marked),
            ("connections given up before CONNACK", own.abandoned),
            ("crashes", seen.crashes),
            ("changes of leaders", seen.leader_changes),
            ("splits of ranges", seen.splits),
        ]);
        // Few seeds have these, so a short run may have none.
        let upgrades = seen.deliveries_before_upgrade.is_some().into();
        let rare = [("rollbacks", seen.rollbacks), ("upgrades", upgrades)];
        self.add_counts(&Vec::from_iter(rare.into_iter().filter(|it| it.1 > 0)));
    }
}
