//! A SUBSCRIBE or UNSUBSCRIBE that is being processed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bifrust_model::{EventKind, Hlc, RetainHandling, SubscriptionOptions, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::Action;
use bifrust_usage::Reservation;

use crate::operator::SubscriptionOutcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Subscribe,
    Unsubscribe,
}

/// A SUBSCRIBE or UNSUBSCRIBE that is being processed.
pub(crate) struct FilterRequest {
    pub(crate) asker: Asker,
    pub(crate) operation: Operation,
    pub(crate) items: Vec<Item>,
    /// Number of outstanding answers: first about permissions, then about routes.
    pub(crate) waiting: usize,
    /// Whether the request waits until the client's earlier publishes are routed, or for room in its tenant's backlog.
    pub(crate) is_delayed: bool,
    /// Whether an UNSUBSCRIBE waits until the queues of its groups lend the session no more messages.
    pub(crate) awaits_seats: bool,
    /// The first item that may still wait for its route. Routes are mostly answered in order, so searches begin here.
    pub(crate) first_open: usize,
    /// Room for the new filters of a persistent session, until they are stored.
    pub(crate) reserved: Vec<Reservation>,
    /// Whether the rules of a transient session have changed during the request.
    pub(crate) has_new_rules: bool,
    /// The filters that these rules forbid. Their routes may be changing, so they stay until the request ends, and the
    /// session's messages wait in its queue until then.
    pub(crate) forbidden: BTreeSet<TopicFilter>,
    /// Set while a SUBSCRIBE reads retained messages before its SUBACK.
    pub(crate) reading: Option<Reading>,
}

/// The scans of a SUBSCRIBE that is not answered yet.
pub(crate) struct Reading {
    /// Every publish with a later stamp matches the subscriptions.
    pub(crate) begun: Hlc,
    /// Number of filters that are scanned.
    pub(crate) scans: usize,
    /// Whether a repeated SUBSCRIBE has found its routes, once that is known.
    pub(crate) had_routes: Option<bool>,
    pub(crate) stage: Stage,
}

/// What such a SUBSCRIBE waits for.
pub(crate) enum Stage {
    /// It repeats stored subscriptions, and is not stored if it finds their routes and no message by `until_ms`.
    Repeated { until_ms: u64 },
    /// It is being stored after all.
    Storing,
    /// The end of its scans, or of a round that advances the clocks of all nodes.
    Racing {
        /// Dropping this leaves a round that has not been sent.
        round: Option<Arc<()>>,
        /// Whether the round has been asked for as certainly needed.
        is_hurried: bool,
    },
}

impl FilterRequest {
    /// The shared subscriptions that the request has added or removed.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&TopicFilter, SubscriptionOptions)> {
        self.items.iter().filter_map(|item| {
            let is_done = item.reason.is_some_and(|it| !it.is_error());
            let filter = item.filter.as_ref().filter(|it| is_done && it.is_shared());
            Some((filter?, item.options))
        })
    }

    pub(crate) fn operator_since_ms(&self) -> Option<u64> {
        match self.asker {
            Asker::Client { .. } => None,
            Asker::Operator { since_ms, .. } | Asker::Waking { since_ms } => Some(since_ms),
        }
    }
}

/// Who gets the answer to a request.
pub(crate) enum Asker {
    /// The client, by the acknowledgement with this token.
    Client { token: u64 },
    /// No answer is sent: the broker tries to wake the dormant subscriptions of a transient session.
    Waking { since_ms: u64 },
    /// An operator. The client gets no packet.
    Operator {
        since_ms: u64,
        tell: Box<dyn FnOnce(SubscriptionOutcome) + Send>,
    },
}

/// One filter of the packet.
pub(crate) struct Item {
    pub(crate) filter: Option<TopicFilter>,
    pub(crate) options: SubscriptionOptions,
    /// The reason code for the filter, once known.
    pub(crate) reason: Option<ReasonCode>,
    /// The name of the setting or quota that has refused the filter.
    pub(crate) limit: Option<&'static str>,
    pub(crate) is_new: bool,
    /// Index of the shard's filter whose route is being changed.
    pub(crate) route: Option<usize>,
}

impl Item {
    /// Whether the subscription was granted, and gets the retained messages of its filter.
    pub(crate) fn wants_retained(&self) -> bool {
        self.asks_for_retained() && self.reason.is_some_and(|reason| !reason.is_error())
    }

    /// Whether the subscription gets the retained messages of its filter if it is granted.
    pub(crate) fn asks_for_retained(&self) -> bool {
        let asks = match self.options.retain_handling {
            RetainHandling::Send => true,
            RetainHandling::SendIfNew => self.is_new,
            RetainHandling::DoNotSend => false,
        };
        asks && (self.filter.as_ref()).is_some_and(|filter| !filter.is_shared())
    }

    /// The filter, unless the subscription gets no retained messages even if it is granted and new.
    pub(crate) fn may_get_retained(&self) -> Option<&TopicFilter> {
        let asks = self.options.retain_handling != RetainHandling::DoNotSend;
        self.filter.as_ref().filter(|it| asks && !it.is_shared())
    }

    pub(crate) fn beyond((reason, limit): (ReasonCode, &'static str)) -> Self {
        Self {
            limit: Some(limit),
            ..Self::refused(reason)
        }
    }

    /// Refuses a filter that was permitted.
    pub(crate) fn exceed(&mut self, limit: &'static str) {
        (self.reason, self.limit) = (Some(ReasonCode::QUOTA_EXCEEDED), Some(limit));
    }

    pub(crate) fn refused(reason: ReasonCode) -> Self {
        Self {
            filter: None,
            options: SubscriptionOptions::default(),
            reason: Some(reason),
            limit: None,
            is_new: false,
            route: None,
        }
    }

    pub(crate) fn open(filter: TopicFilter, options: SubscriptionOptions) -> Self {
        Self {
            filter: Some(filter),
            options,
            reason: None,
            limit: None,
            is_new: false,
            route: None,
        }
    }

    /// The filter, while its reason code is not known.
    pub(crate) fn undecided(&self) -> Option<&TopicFilter> {
        match self.reason {
            None => self.filter.as_ref(),
            Some(_) => None,
        }
    }
}

impl Operation {
    pub(crate) fn too_large(self) -> EventKind {
        match self {
            Self::Subscribe => EventKind::TooLargeSubscription,
            Self::Unsubscribe => EventKind::TooLargeUnsubscription,
        }
    }

    pub(crate) fn action(self, item: &Item) -> Option<Action<'_>> {
        let filter = item.undecided()?.plain();
        Some(match self {
            Self::Subscribe => Action::Subscribe {
                filter,
                qos: item.options.qos,
            },
            Self::Unsubscribe => Action::Unsubscribe { filter },
        })
    }
}
