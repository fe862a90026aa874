//! A forbidden subscription is dormant until its right returns, or until `DormantSubscriptionSeconds` have passed.
//!
//! A transient session gives up the subscription's route, and subscribes again later. A persistent session keeps the
//! route, and its queue holds the messages. Only a connection can tell that a right is still missing, so no dormancy
//! ends while the client is offline.

use bifrust_inbox::ListedSubscription;
use bifrust_model::{EventKind, Subscription, TopicFilter};
use bifrust_plugin_api::{Access, Answer};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::scheduler::FILTER_WORK;
use crate::context::timer::Timer;
use crate::mailbox::Completion;
use crate::session::request::{Asker, Item, Operation};

/// Milliseconds between two checks of dormant subscriptions. An HTTP service does not announce that a right is back.
const CHECK_EVERY_MS: u64 = 60_000;

impl Client<'_, Connected> {
    /// How long a subscription stays dormant, in milliseconds.
    fn dormancy_ms(&self) -> u64 {
        let registry = &self.cx.edge.services.registry;
        u64::from(registry.dormancy_seconds(self.state.tenant.number)) * 1000
    }

    /// Whether a subscription has to end if it is forbidden now.
    fn is_overdue(&self, filter: &TopicFilter) -> bool {
        let services = &self.cx.edge.services;
        match self.state.dormant_since_ms(filter) {
            Some(since_ms) => services.clock.now_ms() >= since_ms + self.dormancy_ms(),
            None => {
                self.dormancy_ms() == 0
                    || services.registry.cluster_version() < bifrust_versions::QUEUE_INDEX
            }
        }
    }

    /// Takes the dormant subscriptions of a persistent session from its rows.
    pub(crate) fn load_dormant(&mut self, stored: &[ListedSubscription]) {
        let known: Vec<_> = self.state.dormant_subscriptions().collect();
        for it in &known {
            self.state.remove_dormant(&it.filter);
        }
        for it in stored {
            if let Some(since_ms) = it.dormant_since_ms {
                self.add_dormant(it.subscription.clone(), since_ms);
            }
        }
        // A request that has failed may still have changed the rows.
        if known
            .iter()
            .any(|it| self.state.dormant_since_ms(&it.filter).is_none())
        {
            self.rewind();
        }
        self.update_groups();
    }

    fn add_dormant(&mut self, subscription: Subscription, since_ms: u64) {
        self.state
            .dormancy_slot()
            .get_or_insert_default()
            .insert(subscription, since_ms);
        self.plan_check(Some(since_ms));
    }

    fn end_dormant(&mut self, filter: &TopicFilter) {
        if self.state.remove_dormant(filter) {
            self.emit(EventKind::SubActionDisallow, |event| {
                event.detail(format!(
                    "{filter} has ended after DormantSubscriptionSeconds"
                ))
            });
        }
    }

    pub(super) fn suspend_transient(&mut self, refused: Vec<Subscription>) {
        let now_ms = self.cx.edge.services.clock.now_ms();
        let max = self
            .state
            .tenant
            .settings
            .load()
            .max_topic_filters_per_inbox as usize;
        for subscription in refused {
            let filter = &subscription.filter;
            let existed = self.state.subscriptions.remove(filter);
            if let Some((at, step)) = self.remove_filter(self.state.tenant.number, filter) {
                self.cx.step_route(at, step);
            }
            if existed
                && !self.is_overdue(filter)
                && self.state.dormancy().is_none_or(|it| it.count() < max)
            {
                self.add_dormant(subscription, now_ms);
            }
        }
    }

    /// Takes the way of a SUBSCRIBE, with its checks and quotas. Subscriptions that are refused stay dormant.
    pub(super) fn wake_transient(
        &mut self,
        dormant: Vec<ListedSubscription>,
    ) -> Result<(), Ending> {
        if dormant.is_empty() || self.state.filter_request.is_some() {
            return Ok(());
        }
        let items = dormant
            .iter()
            .map(|it| Item::open(it.filter.clone(), it.options));
        let since_ms = self.cx.now_ms;
        self.check_filters(
            Asker::Waking { since_ms },
            Operation::Subscribe,
            items.collect(),
        )
    }

    /// Makes forbidden subscriptions dormant, and ends the overdue ones.
    pub(super) fn suspend_persistent(&mut self, refused: Vec<Subscription>) {
        let now_ms = self.cx.edge.services.clock.now_ms();
        let (mut new, mut ended) = (Vec::new(), Vec::new());
        for subscription in refused {
            if self.is_overdue(&subscription.filter) {
                self.end_dormant(&subscription.filter);
                ended.push(subscription.filter);
            } else if self.state.dormant_since_ms(&subscription.filter).is_none() {
                new.push(subscription.filter.clone());
                self.add_dormant(subscription, now_ms);
            }
        }
        if !new.is_empty() {
            self.store_dormant(new, Some(now_ms));
        }
        if !ended.is_empty() {
            self.rewind();
            self.await_for_recheck(|_| {});
            let stored = |result: Result<_, _>| Completion::ReviewStored(result.map(drop));
            let done = self.cx.reply(self.id, stored);
            self.cx
                .edge
                .services
                .inbox
                .unsubscribe(&self.state.reference(), ended, done);
        }
        self.plan_check(None);
        self.update_groups();
        self.end_awaiting();
    }

    pub(super) fn wake_persistent(&mut self, filters: Vec<TopicFilter>) {
        if filters.is_empty() || self.state.persistent.is_none() {
            return;
        }
        for filter in &filters {
            self.state.remove_dormant(filter);
            self.permit_queued(filter.clone());
        }
        self.store_dormant(filters, None);
        self.rewind();
        self.update_groups();
    }

    fn store_dormant(&mut self, filters: Vec<TopicFilter>, since_ms: Option<u64>) {
        self.await_for_recheck(|_| {});
        let done = self.cx.reply(self.id, Completion::ReviewStored);
        self.cx
            .edge
            .services
            .inbox
            .set_dormant(&self.state.reference(), filters, since_ms, done);
    }

    /// A persistent member with a dormant shared subscription counts as absent, so that its group prefers the members
    /// that still have the right.
    fn update_groups(&mut self) {
        let Some(dormancy) = self.state.dormancy_mut() else {
            return;
        };
        let is_absent = dormancy.has_shared();
        let was_absent = std::mem::replace(&mut dormancy.has_left_groups, is_absent);
        if is_absent {
            self.state.shares = None;
        } else if was_absent {
            self.mark_persistent_online();
        }
    }

    /// Takes the result of a SUBSCRIBE or UNSUBSCRIBE, which replaces or removes dormant subscriptions.
    pub(super) fn note_changed_filters(&mut self, items: &[Item]) {
        if self.state.dormancy().is_none() {
            return;
        }
        for item in items {
            let Some(filter) = item
                .filter
                .as_ref()
                .filter(|_| item.reason.is_some_and(|it| !it.is_error()))
            else {
                continue;
            };
            if self.state.remove_dormant(filter) || item.is_new {
                self.rewind();
            }
            if let Some(recheck) = self.state.recheck() {
                recheck.is_outdated = true;
            }
        }
        self.mark_dirty();
    }

    /// Sets the timer for the next check, or for the end of a subscription that is dormant since this time.
    fn plan_check(&mut self, since_ms: Option<u64>) {
        let now_ms = self.cx.edge.services.clock.now_ms();
        let left_ms = since_ms.and_then(|it| (it + self.dormancy_ms()).checked_sub(now_ms));
        let due_ms = self.cx.now_ms + left_ms.unwrap_or(CHECK_EVERY_MS).min(CHECK_EVERY_MS);
        if let Some(dormancy) = self.state.dormancy_mut()
            && dormancy.check_ms.is_none_or(|it| due_ms < it)
        {
            dormancy.check_ms = Some(due_ms);
            self.cx.wheel.arm(due_ms, self.id, Timer::Dormancy);
        }
    }

    /// Handles [`Timer::Dormancy`].
    pub(crate) fn check_dormancy(&mut self) -> Result<(), Ending> {
        let is_reviewing = self.state.awaits_review();
        let Some(dormancy) = self.state.dormancy_mut() else {
            return Ok(());
        };
        if dormancy
            .check_ms
            .take_if(|it| *it <= self.cx.now_ms)
            .is_none()
        {
            return Ok(());
        }
        if dormancy.is_idle && !is_reviewing {
            *self.state.dormancy_slot() = None;
            // What is queued by now is still checked.
            self.await_for_recheck(|it| it.until = None);
            self.end_awaiting();
            return Ok(());
        }
        dormancy.is_idle = dormancy.count() == 0;
        self.plan_check(None);
        let (dormant, mut answers): (Vec<_>, _) =
            (self.state.dormant_subscriptions().collect(), Vec::new());
        for it in dormant {
            self.cx.work += FILTER_WORK;
            self.plan_check(it.dormant_since_ms);
            match (self.ask_about(&it), it.subscription.filter) {
                (Answer::Now(access), filter) => answers.push((filter, access)),
                (Answer::Later(answer), filter) => {
                    self.cx.ask(self.id, answer, move |access| {
                        Completion::DormantChecked(filter, access)
                    });
                }
            }
        }
        self.dormant_checked(answers)
    }

    pub(crate) fn dormant_checked(
        &mut self,
        answers: Vec<(TopicFilter, Access)>,
    ) -> Result<(), Ending> {
        let (is_persistent, mut needs_review) = (self.state.persistent.is_some(), false);
        for (filter, access) in answers {
            match access {
                Ok(false) if !self.is_overdue(&filter) => {}
                Ok(false) if !is_persistent => self.end_dormant(&filter),
                Ok(_) => needs_review |= self.state.dormant_since_ms(&filter).is_some(),
                Err(_) => {}
            }
        }
        if needs_review && is_persistent {
            self.review_stored();
        } else if needs_review {
            self.wake_transient(self.state.dormant_subscriptions().collect())?;
        }
        Ok(())
    }
}
