//! What clients know of retained messages. Each topic has several, in places of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_sim_kv::Broken;

use super::{Outcome, Record, Sent};
use crate::packet::{Published, STATUS};

#[derive(Default)]
pub(super) struct Known {
    /// Subscriptions whose last SUBSCRIBE asked for retained messages, by client and topic.
    wishes: BTreeMap<(u8, u8), Wish>,
    /// When the newest message that arrived live on this connection was published, by client, topic and place.
    live: BTreeMap<(u8, u8, u8), Duration>,
}

/// A SUBSCRIBE that asks for retained messages.
#[derive(Default)]
struct Wish {
    /// When SUBACK arrived.
    granted: Option<Duration>,
    /// Whether the client has another connection since SUBACK. Then it may get messages twice.
    is_resumed: bool,
    /// Messages with RETAIN that have arrived since SUBSCRIBE was sent, live or retained.
    got: Vec<Published>,
    /// The same from groups. They take the place of older retained messages only.
    shared: Vec<Published>,
}

impl Sent {
    /// Whether it is certainly older than a message that was published at this time. One that was sent twice may have
    /// been stored at any time.
    fn is_before(&self, since: Duration) -> bool {
        self.attempts == 1 && self.until.is_some_and(|until| until < since)
    }
}

impl Known {
    /// The client sends SUBSCRIBE or UNSUBSCRIBE.
    pub(super) fn ask(&mut self, client: u8, topic: u8, wants_retained: bool) {
        self.wishes.remove(&(client, topic));
        if wants_retained {
            self.wishes.insert((client, topic), Wish::default());
        }
    }

    pub(super) fn granted(&mut self, client: u8, topic: u8, now: Duration) {
        if let Some(wish) = self.wishes.get_mut(&(client, topic)) {
            wish.granted = Some(now);
        }
    }

    /// The client has another connection. What an earlier one has sent live does not hold back retained messages that
    /// are already in the session's queue.
    pub(super) fn reconnected(&mut self, client: u8) {
        self.live
            .retain(|(subscriber, ..), _| *subscriber != client);
        let of_client = self.wishes.range_mut((client, 0)..=(client, u8::MAX));
        of_client.for_each(|(_, wish)| wish.is_resumed = true);
    }

    /// A session has ended, or may have.
    pub(super) fn end_session(&mut self, client: u8) {
        self.wishes
            .retain(|(subscriber, _), _| *subscriber != client);
    }

    /// A message has arrived live.
    pub(super) fn note_live(&mut self, client: u8, message: Published, sent: &Sent) {
        if let Some(wish) = self.note_newest(client, sent) {
            wish.got.push(message);
        }
    }

    /// A message has arrived live from a group.
    pub(super) fn note_share(&mut self, client: u8, message: Published, sent: &Sent) {
        if let Some(wish) = self.note_newest(client, sent) {
            wish.shared.push(message);
        }
    }

    fn note_newest(&mut self, client: u8, sent: &Sent) -> Option<&mut Wish> {
        let newest = self.live.entry((client, sent.topic, sent.place?));
        let newest = newest.or_default();
        *newest = sent.since.max(*newest);
        self.wishes.get_mut(&(client, sent.topic))
    }
}

impl Record {
    /// A client has got a message because it was retained.
    pub(crate) fn deliver_retained(
        &mut self,
        client: u8,
        message: Published,
        is_repeated: bool,
    ) -> Result<(), Broken> {
        let found = self.messages.get(&message);
        if found.is_some_and(|sent| sent.topic == STATUS) {
            return self.check_retained_status(client, message);
        }
        let Some((sent, place)) = found.and_then(|sent| Some((sent, sent.place?))) else {
            let what = format!("client {client} got {message:?}, which has no RETAIN");
            return Err(("the simulator", what));
        };
        if sent.outcome == Some(Outcome::Refused) && sent.attempts == 1 {
            return Err(super::refused(message, client));
        }
        let live = self.retained.live.get(&(client, sent.topic, place));
        if !is_repeated && live.is_some_and(|live| sent.is_before(*live)) {
            let what = format!(
                "client {client} got the retained {message:?} after a live one that was published at {live:.3?}"
            );
            return Err(("retained messages keep their place", what));
        }
        let Some(wish) = self.retained.wishes.get_mut(&(client, sent.topic)) else {
            return Ok(()); // An earlier subscription has asked for it.
        };
        wish.got.push(message);
        let is_later = wish.granted.is_some_and(|granted| sent.since > granted);
        if is_later && !wish.is_resumed && sent.attempts == 1 {
            let what = format!(
                "client {client} got {message:?} as a retained message, which was published after its SUBACK"
            );
            return Err(("live messages arrive once", what));
        }
        Ok(())
    }

    /// Each subscriber has got the last retained messages from before its SUBACK, or newer ones.
    pub(super) fn check_retained(&self) -> Result<(), Broken> {
        for ((client, topic), wish) in &self.retained.wishes {
            let Some(granted) = wish.granted else {
                continue;
            };
            let mut last = BTreeMap::new();
            for (message, sent) in &self.messages {
                let is_kept = sent.outcome == Some(Outcome::Acknowledged);
                if let Some(place) = sent.place
                    && (is_kept && sent.topic == *topic && sent.since <= granted)
                {
                    let newest = last.entry(place).or_insert((sent.since, *message));
                    *newest = (sent.since, *message).max(*newest);
                }
            }
            for (place, (since, message)) in last {
                let is_it = |got: &&Published| {
                    let sent = &self.messages[got];
                    sent.place == Some(place) && !sent.is_before(since)
                };
                let newer = wish.shared.iter().filter(|got| **got != message);
                if wish.got.iter().chain(newer).find(is_it).is_none() {
                    let what = format!(
                        "client {client} subscribed to topic {topic} before {granted:.3?} and got neither {message:?} nor a newer one"
                    );
                    return Err(("retained messages arrive", what));
                }
            }
        }
        Ok(())
    }
}
