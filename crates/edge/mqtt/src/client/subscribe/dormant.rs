//! A forbidden subscription is dormant until its right returns, or until it is [overdue](crate::session::dormancy).
//!
//! A transient session gives up the subscription's route, and subscribes again later. A persistent session keeps the
//! route, and its queue holds the messages.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_inbox::{DormantMark, ListedSubscription};
use bifrust_model::{EventKind, Subscription, TopicFilter};
use bifrust_plugin_api::{Access, Answer};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::scheduler::FILTER_WORK;
use crate::context::timer::Timer;
use crate::mailbox::Completion;
use crate::session::dormancy::{CHECK_EVERY_MS, Outcome};
use crate::session::request::{Asker, Item, Operation};

impl Client<'_, Connected> {
    /// How long a subscription stays dormant, in milliseconds.
    fn dormancy_ms(&self) -> u64 {
        let registry = &self.cx.edge.services.registry;
        u64::from(registry.setting(self.state.tenant.number, |it| {
            it.dormant_subscription_seconds
        })) * 1000
    }

    /// Records that a dormant subscription is still forbidden; `None` if it is not dormant.
    fn note_refusal(&mut self, filter: &TopicFilter, node_ms: u64) -> Option<Outcome> {
        let now = (self.cx.now_ms, node_ms);
        let period_ms = self.dormancy_ms();
        let (outcome, end_ms) = self.state.dormancy_mut()?.refuse(filter, now, period_ms)?;
        self.plan_check((outcome != Outcome::Overdue).then_some(end_ms));
        Some(outcome)
    }

    /// Makes a forbidden subscription dormant at this time of the node, unless it has to end at once.
    fn begin_dormancy(&mut self, subscription: &Subscription, counted_ms: u64) -> Outcome {
        if self.dormancy_ms() == 0 {
            return Outcome::Overdue;
        }
        let mark = DormantMark {
            counted_ms,
            repeats: 0,
        };
        self.add_dormant(subscription.clone(), mark);
        self.note_refusal(&subscription.filter, counted_ms);
        Outcome::Marked(mark)
    }

    /// Takes the dormant subscriptions of a persistent session from its rows.
    pub(crate) fn load_dormant(&mut self, stored: &[ListedSubscription]) {
        let known = self.state.dormant_subscriptions();
        let mut gone: BTreeSet<_> = known.map(|it| it.subscription.filter).collect();
        for it in stored {
            if let Some(mark) = it.dormant {
                gone.remove(&it.filter);
                self.add_dormant(it.subscription.clone(), mark);
            }
        }
        // A request that has failed may still have changed the rows.
        for filter in gone {
            self.state.remove_dormant(&filter);
            self.rewind();
        }
        self.state.report_dormant_groups();
    }

    fn add_dormant(&mut self, subscription: Subscription, mark: DormantMark) {
        self.state
            .dormancy_slot()
            .get_or_insert_default()
            .insert(subscription, mark);
        self.plan_check(None);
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
            self.quit_group(filter);
            if let Some((at, step)) = self.remove_filter(self.state.tenant.number, filter) {
                self.cx.step_route(at, step);
            }
            if existed && self.state.dormancy().is_none_or(|it| it.count() < max) {
                self.begin_dormancy(&subscription, now_ms);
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
        let (mut marked, mut ended) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for subscription in refused {
            let outcome = self.note_refusal(&subscription.filter, now_ms);
            match outcome.unwrap_or_else(|| self.begin_dormancy(&subscription, now_ms)) {
                Outcome::Unchanged => {}
                Outcome::Marked(mark) => marked.entry(mark).or_default().push(subscription.filter),
                Outcome::Overdue => {
                    self.end_dormant(&subscription.filter);
                    self.quit_group(&subscription.filter);
                    ended.push(subscription.filter);
                }
            }
        }
        for (mark, filters) in marked {
            self.store_dormant(filters, Some(mark));
        }
        if !ended.is_empty() {
            self.rewind();
            self.await_for_recheck(|_| {});
            let stored = |result: Result<_, _>| Completion::ReviewStored(result.map(drop));
            let done = self.cx.reply(self.id, stored);
            let incarnation = (self.state.persistent.as_ref()).map_or(0, |it| it.incarnation);
            let inbox = &self.cx.edge.services.inbox;
            inbox.end_forbidden(self.state.reference(), incarnation, ended, done);
        }
        self.plan_check(None);
        self.state.report_dormant_groups();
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
        self.state.report_dormant_groups();
    }

    fn store_dormant(&mut self, filters: Vec<TopicFilter>, mark: Option<DormantMark>) {
        self.await_for_recheck(|_| {});
        let done = self.cx.reply(self.id, Completion::ReviewStored);
        self.cx
            .edge
            .services
            .inbox
            .set_dormant(&self.state.reference(), filters, mark, done);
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

    /// Sets the timer for the next check, or for the end of a period if that comes first.
    fn plan_check(&mut self, end_ms: Option<u64>) {
        let due_ms = (self.cx.now_ms + CHECK_EVERY_MS).min(end_ms.unwrap_or(u64::MAX));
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
        let now_ms = self.cx.edge.services.clock.now_ms();
        for (filter, access) in answers {
            match access {
                Ok(false) => match self.note_refusal(&filter, now_ms) {
                    // The review starts from the stored mark, reaches this outcome again, and stores it.
                    Some(Outcome::Marked(_) | Outcome::Overdue) if is_persistent => {
                        needs_review = true
                    }
                    Some(Outcome::Overdue) => self.end_dormant(&filter),
                    _ => {}
                },
                Ok(true) => needs_review |= self.state.is_dormant(&filter),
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
