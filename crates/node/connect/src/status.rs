//! What the routes tell the operator: log lines, readiness and metrics.

mod backlog;
mod health;
mod metrics;
mod server;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use parking_lot::Mutex;

pub(crate) use self::backlog::watch_backlog;
pub(crate) use self::health::{Health, Notice};
pub(crate) use self::metrics::troubles;
pub(crate) use self::server::serve;
use crate::config;

/// A part of a route that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Source,
    Target,
    Inward,
    State,
    /// The connection that publishes dead letters.
    DeadLetterLink,
    /// The outward and the inward flow, while they hold messages that the target refuses.
    Refusals,
    InwardRefusals,
    /// The dead letters of either flow, while nothing keeps them.
    DeadLetters,
    InwardDeadLetters,
    /// The copying of retained messages after a connect.
    Retained,
    /// The member of a consumer group of Kafka.
    Consumer,
    /// The session that keeps the dead letters, until the first attempt to renew it has ended.
    LettersSession,
    /// The route's session at the source, while it would drop messages at a limit.
    SourceSession,
}

impl Part {
    const ALL: [Self; 13] = [
        Self::Source,
        Self::Target,
        Self::Inward,
        Self::State,
        Self::DeadLetterLink,
        Self::Refusals,
        Self::InwardRefusals,
        Self::DeadLetters,
        Self::InwardDeadLetters,
        Self::Retained,
        Self::Consumer,
        Self::LettersSession,
        Self::SourceSession,
    ];

    fn name(self) -> &'static str {
        [
            "source",
            "target",
            "inward",
            "state",
            "dead_letter_link",
            "refusals",
            "inward_refusals",
            "dead_letters",
            "inward_dead_letters",
            "retained",
            "consumer",
            "letters_session",
            "source_session",
        ][self as usize]
    }
}

/// What became of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    Delivered,
    /// The route had published it itself.
    Own,
    Expired,
    DeadLetter,
    /// It became a dead letter that no client had subscribed to.
    DeadLetterUnreceived,
    /// A route that keeps nothing during an outage has dropped it, or a blocked link has skipped it for good.
    Dropped,
}

impl Fate {
    const NAMES: [&str; 6] = [
        "delivered",
        "own",
        "expired",
        "dead_letter",
        "dead_letter_unreceived",
        "dropped",
    ];
}

/// The state of a route.
pub(crate) struct Route {
    name: String,
    pub(crate) outward: Arc<Flow>,
    pub(crate) inward: Arc<Flow>,
    /// Whether it has each of these directions.
    directions: [bool; 2],
    /// Whether it limits the age of messages that may have waited in a session.
    needs_times: bool,
    /// The parts that do not work, and why.
    troubles: Mutex<BTreeMap<Part, String>>,
    failures: [AtomicU64; Part::ALL.len()],
    sessions_lost: AtomicU64,
    sessions_missing: AtomicU64,
    has_origin: AtomicBool,
    /// The length of the session's queue, if the source's API tells it.
    backlog: Mutex<Option<u64>>,
}

/// The state of one direction.
#[derive(Default)]
pub(crate) struct Flow {
    messages: [AtomicU64; Fate::NAMES.len()],
    oldest: Mutex<Option<SystemTime>>,
}

impl Route {
    pub(crate) fn of(route: &config::Route) -> Self {
        let bridge = route.bridge();
        let directions = [!route.outward.is_empty(), !route.inward().is_empty()];
        let has_state = bridge.is_some_and(|it| it.state_topic.is_some());
        let needed = [
            (Part::Source, directions[0]),
            (Part::Target, directions[0] || bridge.is_some()),
            (Part::Consumer, directions[1] && bridge.is_none()),
            (Part::Inward, directions[1]),
            (Part::State, has_state),
            (Part::Retained, route.copies_retained()),
        ];
        let needed = needed.into_iter().filter(|(_, is_needed)| *is_needed);
        Self {
            name: route.name.clone(),
            outward: Arc::default(),
            inward: Arc::default(),
            directions,
            needs_times: route.age_max.is_some() && !route.has_clean_session,
            troubles: Mutex::new(
                needed
                    .map(|(part, _)| (part, "connecting".to_owned()))
                    .collect(),
            ),
            failures: Default::default(),
            sessions_lost: AtomicU64::new(0),
            sessions_missing: AtomicU64::new(0),
            has_origin: AtomicBool::new(false),
            backlog: Mutex::default(),
        }
    }

    /// For a command that starts only some parts of a route.
    pub(crate) fn without_troubles(route: &config::Route) -> Self {
        Self {
            troubles: Mutex::default(),
            ..Self::of(route)
        }
    }
}

impl Flow {
    pub(crate) fn count(&self, fate: Fate, messages: usize) {
        self.messages[fate as usize].fetch_add(messages as u64, Ordering::Relaxed);
    }

    /// Sets when the oldest message was published that the target has not acknowledged.
    pub(crate) fn set_oldest(&self, time: Option<SystemTime>) {
        *self.oldest.lock() = time;
    }
}
