//! The quotas on SUBSCRIBE and UNSUBSCRIBE. A filter is refused before it is added, so a refusal leaves nothing.

use std::collections::HashSet;

use bifrust_inbox::{InboxError, ListedSubscription};
use bifrust_model::{RetainHandling, TopicFilter};
use bifrust_registry::Quota;
use bifrust_usage::{Level, Levels, NoRoom};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::timer::{STEP_MS, Timer};
use crate::context::usage_counters::Limited;
use crate::mailbox::Completion;
use crate::session::request::{Item, Operation};

/// What is known about the subscriptions that a session already has. Repeating one needs no room.
enum Held {
    /// A transient session has them in memory.
    InSession,
    /// Those of a persistent session have not been read.
    Unknown,
    Read(HashSet<TopicFilter>),
}

impl Client<'_, Connected> {
    /// Applies the tenant's quotas to the permitted filters of a request, then carries it out.
    pub(super) fn limit_filters(&mut self, limited: &Limited) -> Result<(), Ending> {
        let is_persistent = self.state.persistent.is_some();
        let has_retained = self.state.tenant.settings.load().retain_enabled;
        let Some(request) = &mut self.state.filter_request else {
            return Ok(());
        };
        let rate = match (request.operation, is_persistent) {
            (Operation::Subscribe, false) => Quota::TotalTransientSubscribePerSecond,
            (Operation::Subscribe, true) => Quota::TotalPersistentSubscribePerSecond,
            (Operation::Unsubscribe, false) => Quota::TotalTransientUnsubscribePerSecond,
            (Operation::Unsubscribe, true) => Quota::TotalPersistentUnsubscribePerSecond,
        };
        if request.operation == Operation::Unsubscribe {
            // Never refused: it frees resources, and an UNSUBACK of MQTT 3 could not report a refusal.
            let count = request.items.iter().filter_map(Item::undecided).count();
            self.charge(rate, count);
            return self.change_filters();
        }
        let mut refused = Vec::new();
        for item in &mut request.items {
            let Some(filter) = item.undecided() else {
                continue;
            };
            let is_searching = has_retained
                && !filter.is_shared()
                && item.options.retain_handling != RetainHandling::DoNotSend;
            let search = is_searching.then_some(Quota::TotalRetainMatchPerSeconds);
            let mut rates = [rate].into_iter().chain(search);
            if let Some(quota) = rates.find(|quota| !limited.take(*quota)) {
                item.exceed(quota.name());
                refused.push(quota);
            }
        }
        self.report_refusals(refused);
        self.retry_room()
    }

    /// Finds room for the new filters of a SUBSCRIBE, then carries it out.
    pub(crate) fn retry_room(&mut self) -> Result<(), Ending> {
        let is_persistent = self.state.persistent.is_some();
        self.find_room(if is_persistent {
            &Held::Unknown
        } else {
            &Held::InSession
        })
    }

    /// The subscriptions of a persistent session near a limit have been read.
    pub(crate) fn held_read(
        &mut self,
        result: Result<Vec<ListedSubscription>, InboxError>,
    ) -> Result<(), Ending> {
        match result {
            Ok(held) => {
                let held = held.into_iter().map(|it| it.subscription.filter);
                self.find_room(&Held::Read(held.collect()))
            }
            Err(error) => self.filters_failed(error),
        }
    }

    fn find_room(&mut self, held: &Held) -> Result<(), Ending> {
        let Some(limited) = self.limited() else {
            return self.change_filters();
        };
        let Some(request) = &mut self.state.filter_request else {
            return Ok(());
        };
        let (mut reserved, mut full, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
        let mut own = Levels::default();
        for (at, item) in request.items.iter().enumerate() {
            let Some(filter) = item.undecided() else {
                continue;
            };
            let (is_held, plain) = match held {
                Held::InSession => (
                    self.state.subscriptions.get(filter).is_some(),
                    Quota::TotalTransientSubscriptions,
                ),
                Held::Unknown => (false, Quota::TotalPersistentSubscriptions),
                Held::Read(held) => (held.contains(filter), Quota::TotalPersistentSubscriptions),
            };
            let quota = if filter.is_shared() {
                Quota::TotalSharedSubscriptions
            } else {
                plain
            };
            let (Some(level), Some(limit)) = (Level::of(quota), limited.limits.get(quota)) else {
                continue;
            };
            if is_held || seen.contains(filter) {
                continue;
            }
            match (limited.account.reserve(level, 1, limit), held) {
                (Ok(reservation), _) => {
                    seen.insert(filter.clone());
                    own[level] += 1;
                    reserved.push(reservation);
                }
                (Err(_), Held::Unknown) => {
                    let reference = self.state.reference();
                    let done = self.cx.reply(self.id, Completion::HeldRead);
                    self.cx.edge.services.inbox.subscriptions(&reference, done);
                    self.watch_answers();
                    return Ok(());
                }
                // The totals will be known soon, and the requests of other clients may end without using the room.
                (Err(why @ (NoRoom::Unknown | NoRoom::Reserved)), _)
                    if why == NoRoom::Unknown
                        || (limited.account).has_room(level, own.amount(level) + 1, limit) =>
                {
                    self.cx
                        .wheel
                        .arm(self.cx.now_ms + STEP_MS, self.id, Timer::Room);
                    self.watch_answers();
                    return Ok(());
                }
                (Err(_), _) => full.push((at, quota)),
            }
        }
        for (at, quota) in &full {
            request.items[*at].exceed(quota.name());
        }
        // The filters of a transient session count as soon as they are added, which happens below.
        if !matches!(held, Held::InSession) {
            request.reserved = std::mem::take(&mut reserved);
        }
        self.report_refusals(full.into_iter().map(|(_, quota)| quota).collect());
        self.change_filters()
    }

    fn report_refusals(&mut self, quotas: Vec<Quota>) {
        for quota in quotas {
            let exceeded = self.cx.edge.services.usage.exceeded(quota);
            self.report().exceeded(exceeded, None);
        }
    }
}
