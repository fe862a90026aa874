//! How a part of a route reports its trouble. Repeated lines are left out of the log.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Fate, Part, Route};

/// Minimum time between two lines about the same trouble, and between two of any kind.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const NEXT_AFTER: Duration = Duration::from_secs(1);

const LIMITED_AT_SOURCE: &str = "the broker drops the route's messages when its session reaches the tenant's SessionInboxSize \
    or SessionInboxBytes; run `bifrust-connect sessions`, so that the broker refuses publishers instead, and restart this program";

const LIMITED_AT_TARGET: &str = "the other broker drops the route's messages when its session reaches the tenant's \
    SessionInboxSize or SessionInboxBytes; run `bifrust client limit ID --refuse-publishers` there";

/// Something that the operator should know, although the route goes on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The session expiry is `None` if the broker has not lowered it.
    Subscribing {
        has_origin: bool,
        /// Whether the session drops messages at a limit that nobody has chosen for it.
        is_limited: bool,
        expiry_seconds: Option<u32>,
    },
    SessionLost,
    /// The broker still has the session, and says that it has lost messages.
    SessionMarked,
    /// Kafka no longer has the offset at which the route would go on.
    RecordsLost {
        partition: i32,
        offset: i64,
    },
    /// The Kafka topic was deleted and created again.
    TopicRecreated,
    /// The addresses of Kafka lead to another cluster than before.
    OtherCluster,
    /// A consumer group without offsets starts behind existing records.
    RecordsSkipped,
    /// The group of a route that has run before has no offsets.
    OffsetsLost,
    /// The first connection of this process has found no session.
    SessionMissing,
    /// The session with this client id, which kept dead letters, has ended while the process ran.
    LettersLost(String),
    /// This many received messages were skipped, and the broker will not send them again.
    MessagesLost(usize),
    /// The broker does not allow what the config asks for, and the link does with less.
    Fallback(&'static str),
    DeadLetter {
        topic: String,
        why: String,
        is_received: bool,
    },
    StateRefused {
        topic: String,
        why: String,
    },
}

pub(crate) struct Health {
    route: Arc<Route>,
    part: Part,
    /// Whether the route is known to have no trouble with this part, which saves its lock.
    is_well: Cell<bool>,
    /// The last warning, and its time.
    logged: RefCell<Option<(String, Instant)>>,
    /// Whether the log knows of the present trouble.
    is_trouble_logged: Cell<bool>,
    /// Whether the last SUBSCRIBE asked for origins.
    subscribed: Cell<Option<bool>>,
    /// Whether the last CONNACK said that the session drops messages at a limit.
    is_limited: Cell<bool>,
}

impl Health {
    pub(crate) fn new(route: Arc<Route>, part: Part) -> Self {
        Self {
            route,
            part,
            is_well: Cell::new(false),
            logged: RefCell::default(),
            is_trouble_logged: Cell::new(true),
            subscribed: Cell::new(None),
            is_limited: Cell::new(false),
        }
    }

    /// An attempt has failed, and will be repeated.
    pub(crate) fn fail(&self, why: String) {
        self.is_well.set(false);
        self.route.failures[self.part as usize].fetch_add(1, Ordering::Relaxed);
        if self.may_log(&why) {
            self.is_trouble_logged.set(true);
            tracing::warn!(route = %self.route.name, part = %self.part.name(), "{why}; trying again");
        }
        self.route.troubles.lock().insert(self.part, why);
    }

    /// The same for a state that is reported again and again.
    pub(crate) fn fail_once(&self, why: &str) {
        if self
            .route
            .troubles
            .lock()
            .get(&self.part)
            .is_none_or(|known| known != why)
        {
            self.fail(why.to_owned());
        }
    }

    /// The part is not ready yet, although nothing has failed.
    pub(crate) fn prepare(&self, doing: &str) {
        self.is_well.set(false);
        self.route
            .troubles
            .lock()
            .insert(self.part, doing.to_owned());
    }

    /// Ends [`Self::prepare`] without claiming in the log that the part works.
    pub(crate) fn end_preparation(&self) {
        self.route.troubles.lock().remove(&self.part);
    }

    pub(crate) fn recover(&self) {
        if !self.is_well.replace(true)
            && self.route.troubles.lock().remove(&self.part).is_some()
            && self.is_trouble_logged.replace(false)
        {
            tracing::info!(route = %self.route.name, part = %self.part.name(), "works");
        }
    }

    fn may_log(&self, why: &str) -> bool {
        let mut logged = self.logged.borrow_mut();
        let is_due = logged.as_ref().is_none_or(|(last, at)| {
            at.elapsed()
                >= if last == why {
                    REPEAT_AFTER
                } else {
                    NEXT_AFTER
                }
        });
        if is_due {
            *logged = Some((why.to_owned(), Instant::now()));
        }
        is_due
    }

    pub(crate) fn notice(&self, notice: Notice) {
        let (route, part) = (&self.route.name, self.part.name());
        match notice {
            Notice::Subscribing {
                has_origin,
                is_limited,
                expiry_seconds,
            } => {
                self.note_limit(is_limited);
                self.subscribing(has_origin, expiry_seconds);
            }
            Notice::RecordsLost { partition, offset } => {
                self.route.sessions_lost.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%route, partition, offset, "Kafka no longer has this offset, so records may be lost; going on at the oldest one");
            }
            Notice::TopicRecreated => {
                self.route.sessions_lost.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%route, "the Kafka topic was deleted and created again, so unread records of the old topic are lost; going on at the first record of the new topic");
            }
            Notice::OtherCluster => {
                tracing::warn!(%route, "the servers now belong to another Kafka cluster; going on at the offsets that the group has there");
            }
            Notice::RecordsSkipped => {
                tracing::warn!(%route, "the group has no offsets, so the route skips the records that the topic has now: the route is new, or has start_from = \"latest\"");
            }
            Notice::OffsetsLost => {
                tracing::warn!(%route, "Kafka no longer has the offsets of the group; going on at the oldest record, so records may be published again");
            }
            Notice::SessionLost => {
                self.route.sessions_lost.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%route, %part, "the broker no longer has the route's session, so messages may be lost: it has expired, was ended, or was not on disk");
            }
            Notice::SessionMarked => {
                self.route.sessions_lost.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%route, %part, "the broker has dropped messages of this session, because its queue was full or a topic rule has ended a subscription; run `bifrust-connect sessions`, so that the broker refuses publishers instead");
            }
            Notice::LettersLost(session) => {
                self.route.sessions_lost.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%route, %session, "the session for dead letters has ended, and its letters are deleted; run `bifrust-connect sessions`");
            }
            Notice::SessionMissing => {
                self.route.sessions_missing.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%route, %part, "the broker has no session for the route, so it has kept no messages: either this is the route's first start, or the session has ended while the connector was down");
            }
            Notice::MessagesLost(count) => {
                let is_inward = self.part == Part::Target;
                let flow = if is_inward {
                    &self.route.inward
                } else {
                    &self.route.outward
                };
                flow.count(Fate::Dropped, count);
            }
            Notice::Fallback(what) if self.may_log(what) => tracing::warn!(%route, %part, "{what}"),
            Notice::Fallback(_) => {}
            Notice::DeadLetter { why, .. } if !self.may_log(&why) => {}
            Notice::DeadLetter {
                topic,
                why,
                is_received: true,
            } => tracing::warn!(%route, topic, "a message became a dead letter: {why}"),
            Notice::DeadLetter {
                topic,
                why,
                is_received: false,
            } => {
                tracing::error!(%route, topic, "a message is discarded, because no session subscribes to the route's dead letters: {why}");
            }
            Notice::StateRefused { topic, why } => {
                tracing::warn!(%route, topic, "the state of the bridge is not published any more: {why}")
            }
        }
    }

    /// The route goes on, because its session would only fill sooner otherwise.
    fn note_limit(&self, is_limited: bool) {
        let mut why = LIMITED_AT_TARGET;
        if self.part == Part::Source {
            why = LIMITED_AT_SOURCE;
            let mut troubles = self.route.troubles.lock();
            troubles.remove(&Part::SourceSession);
            troubles.extend(is_limited.then(|| (Part::SourceSession, why.to_owned())));
        }
        if !self.is_limited.replace(is_limited) && is_limited {
            tracing::error!(route = %self.route.name, part = %self.part.name(), "{why}");
        }
    }

    fn subscribing(&self, has_origin: bool, expiry_seconds: Option<u32>) {
        let (route, part) = (&self.route.name, self.part.name());
        if self.part == Part::Source {
            self.route.has_origin.store(has_origin, Ordering::Relaxed);
        }
        // A refused filter ends the connection, and the next one subscribes again.
        if self.subscribed.replace(Some(has_origin)) == Some(has_origin) {
            return;
        }
        match expiry_seconds {
            Some(0) => {
                tracing::warn!(%route, %part, "the broker allows no persistent session, so messages are lost while the route is disconnected")
            }
            Some(seconds) => {
                tracing::info!(%route, %part, "the broker keeps the session for {seconds} s without a connection")
            }
            None => {}
        }
        if !has_origin && self.route.needs_times && expiry_seconds != Some(0) {
            tracing::warn!(
                %route, %part,
                "max_age_seconds cannot drop messages that have waited at this broker, because the broker does not say \
                 when they were published; set clean_session = true, or publish with a Message Expiry Interval, or with \
                 BifRust turn on the tenant's setting MessageOrigin and restart this program"
            );
        }
    }
}
