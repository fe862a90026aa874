//! SUBSCRIBE: a filter is granted once it matches every later publish (guarantee C2).

use bifrust_inbox::{InboxError, Subscribed};
use bifrust_model::{
    EventKind, FilterScope, Hlc, Qos, RetainHandling, Settings, Subscription, SubscriptionOptions,
    TenantNumber, TopicError, TopicFilter,
};
use bifrust_mqtt_codec::origin::REQUEST;
use bifrust_mqtt_codec::{ReasonCode, Subscribe, Version};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytestring::ByteString;

use crate::client::{Client, Connected, explain};
use crate::connection::ending::{Ending, protocol_error};
use crate::convert::model_qos;
use crate::habits::foreign_filter;
use crate::mailbox::Completion;
use crate::origin;
use crate::refusals::Sender;
use crate::session::filters::Added;
use crate::session::request::{Asker, Item, Operation};
use crate::subscriptions::RouteStep;

impl Client<'_, Connected> {
    pub(crate) fn handle_subscribe(&mut self, subscribe: Subscribe) -> Result<(), Ending> {
        let version = self.connection.version;
        let habits = self.cx.edge.habits(self.connection.listener);
        let is_v3_bridge = self.state.is_v3_bridge;
        let settings = self.state.tenant.settings.load();
        let id = subscribe
            .subscription_id
            .filter(|_| !planted(Fault::SubscriptionIdentifierLost));
        let asks_origin = subscribe.user_properties.iter().any(|it| it == REQUEST);
        let id = origin::option(id, asks_origin);
        let registry = &self.cx.edge.services.registry;
        let may_ask = asks_origin && registry.records_origin(self.state.tenant.number);
        let max = settings.max_topic_filters_per_sub as usize;
        let mut items = Vec::with_capacity(subscribe.subscriptions.len());
        for asked in subscribe.subscriptions {
            let options = SubscriptionOptions {
                qos: model_qos(asked.options.qos),
                no_local: asked.options.no_local || is_v3_bridge,
                retain_as_published: asked.options.retain_as_published || is_v3_bridge,
                retain_handling: RetainHandling::from_number(asked.options.retain_handling as u8)
                    .unwrap_or_default(),
                id,
            };
            let filter = habits.filter(asked.filter);
            if let Some(advice) = foreign_filter(&filter) {
                (self.cx.edge.refusals).advise(
                    self.cx.now_ms,
                    Sender::of(&self.state.client),
                    &filter,
                    advice,
                );
            }
            let text = filter.clone();
            let item = if items.len() >= max {
                Item::beyond((ReasonCode::QUOTA_EXCEEDED, "MaxTopicFiltersPerSub"))
            } else if habits.refuses_filter(&filter) {
                Item::beyond((ReasonCode::TOPIC_FILTER_INVALID, "emqx_prefixes"))
            } else {
                judge(filter, options, version, (&settings, may_ask))?
            };
            if let Some(reason) = item.reason {
                self.log_refused_filter(&text, reason, explain::filter(reason), item.limit);
            }
            items.push(item);
        }
        drop(settings);
        self.warn_of_silent_sys(&items);
        if asks_origin && !may_ask {
            self.emit(EventKind::SubActionDisallow, |event| {
                event.detail(
                    "the SUBSCRIBE asks for origins, and the tenant's setting MessageOrigin is off",
                )
            });
        }
        self.defer_live(&items);
        let (packet_id, operation) = (subscribe.packet_id, Operation::Subscribe);
        self.begin_filters(packet_id, operation, items, max)
    }

    /// A filter below `$SYS/` is granted in every tenant, so its client cannot tell why no message arrives.
    fn warn_of_silent_sys(&self, items: &[Item]) {
        let (services, client) = (&self.cx.edge.services, &self.state.client);
        let silent = items.iter().find_map(|item| {
            let filter = item.filter.as_ref()?;
            let why = services.why_sys_is_silent(&client.tenant, filter.plain())?;
            Some((filter.as_str(), why))
        });
        if let Some((filter, why)) = silent {
            (self.cx.edge.refusals).advise(self.cx.now_ms, Sender::of(client), filter, why);
        }
    }

    pub(super) fn subscribe_transient(&mut self) -> Result<(), Ending> {
        let Some(mut request) = self.state.filter_request.take() else {
            return Ok(());
        };
        let tenant = self.state.tenant.number;
        let max = self
            .state
            .tenant
            .settings
            .load()
            .max_topic_filters_per_inbox as usize;
        let mut steps = Vec::new();
        for item in &mut request.items {
            let Some(filter) = item.undecided() else {
                continue;
            };
            // A dormant subscription that wakes was granted earlier, and its client would not learn of a refusal.
            if matches!(request.asker, Asker::Client { .. }) && self.lacks_memory_for(filter) {
                item.exceed("limits.memory_limit");
                continue;
            }
            let filter = &self.cx.subscriptions.own(tenant, filter);
            let Some(added) = self.state.subscriptions.add(filter, item.options, max) else {
                item.exceed("MaxTopicFiltersPerInbox");
                continue;
            };
            item.is_new = added == Added::New;
            let (at, step) = self.add_filter(tenant, filter, item.options);
            match step {
                RouteStep::Nothing => item.reason = Some(granted(item.options.qos)),
                step => {
                    item.route = Some(at);
                    request.waiting += 1;
                    self.cx.subscriptions.wait(at, self.id);
                    steps.push((at, step));
                }
            }
        }
        let new = request.items.iter().filter(|item| item.is_new);
        self.count_filters(new.filter_map(|item| item.filter.as_ref()), 1);
        self.await_routes(request, steps)
    }

    /// Removes a subscription whose route could not be added.
    pub(super) fn take_back(&mut self, tenant: TenantNumber, filter: &TopicFilter) {
        self.state.subscriptions.remove(filter);
        self.quit_group(filter);
        // The removal of its route is already under way.
        self.remove_filter(tenant, filter);
        self.emit(EventKind::MatchError, |event| {
            event.detail(filter.to_string())
        });
    }

    pub(super) fn subscribe_persistent(&mut self) -> Result<(), Ending> {
        let max = self
            .state
            .tenant
            .settings
            .load()
            .max_topic_filters_per_inbox;
        let (reference, tenant) = (self.state.reference(), self.state.tenant.number);
        let Some(request) = &self.state.filter_request else {
            return Ok(());
        };
        let may_repeat = request.reading.is_none();
        let undecided = request.items.iter().filter_map(|item| {
            Some(Subscription {
                filter: item.undecided()?.clone(),
                options: item.options,
            })
        });
        let subscriptions: Vec<Subscription> = undecided.collect();
        if subscriptions.is_empty() {
            return self.finish_filters();
        }
        if subscriptions.iter().any(|new| new.filter.is_shared()) {
            self.mark_persistent_online();
        }
        (subscriptions.iter()).for_each(|new| self.permit_queued(new.filter.clone()));
        if may_repeat && self.is_repeating(&subscriptions) {
            return self.repeat_filters(subscriptions);
        }
        self.state.doubt_subscriptions();
        let done = self.stored_reply(tenant, subscriptions.len(), Completion::Subscribed);
        let inbox = &self.cx.edge.services.inbox;
        inbox.subscribe(&reference, subscriptions, max, done);
        self.watch_answers();
        Ok(())
    }

    pub(crate) fn subscribed(
        &mut self,
        result: Result<Vec<Subscribed>, InboxError>,
    ) -> Result<(), Ending> {
        self.filters_changed(result, |item, outcome| {
            item.is_new = outcome == Subscribed::New;
            if outcome == Subscribed::QuotaExceeded {
                let is_shared = item.filter.as_ref().is_some_and(TopicFilter::is_shared);
                item.limit = Some(if is_shared {
                    "MaxTopicFiltersPerInbox or MaxSharedGroupMembers"
                } else {
                    "MaxTopicFiltersPerInbox"
                });
            }
            item.reason = Some(match outcome {
                Subscribed::New | Subscribed::Replaced => granted(item.options.qos),
                Subscribed::QuotaExceeded => ReasonCode::QUOTA_EXCEEDED,
                Subscribed::Failed => ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
            });
        })
    }

    /// Starts to send retained messages, after the SUBACK.
    pub(super) fn scan_granted(&mut self, items: Vec<Item>, begun: Hlc) {
        for item in items {
            if item.wants_retained()
                && let Some(filter) = item.filter
            {
                self.scan(filter, item.options, begun);
            }
        }
    }
}

pub(super) fn granted(qos: Qos) -> ReasonCode {
    match qos {
        Qos::AtMostOnce => ReasonCode::GRANTED_QOS_0,
        Qos::AtLeastOnce => ReasonCode::GRANTED_QOS_1,
        Qos::ExactlyOnce => ReasonCode::GRANTED_QOS_2,
    }
}

/// Checks one filter against the standard and the tenant's settings.
fn judge(
    text: ByteString,
    mut options: SubscriptionOptions,
    version: Version,
    (settings, records_origin): (&Settings, bool),
) -> Result<Item, Ending> {
    let Ok(filter) = TopicFilter::new(text) else {
        return Ok(Item::refused(ReasonCode::TOPIC_FILTER_INVALID));
    };
    if filter.is_shared() {
        if options.no_local && version == Version::V5 {
            // MQTT-3.8.3-4.
            return Err(protocol_error("no-local on a shared subscription"));
        }
        // The no-local option was set for a v3 bridge, which did not ask for it.
        options.no_local = false;
    }
    Ok(
        match refusal_of(&filter, &options, settings, records_origin) {
            Some(refusal) => Item::beyond(refusal),
            None => Item::open(filter, options),
        },
    )
}

/// The reason code and the setting, if the tenant's settings let no client subscribe to a filter.
pub fn refusal_of_filter(
    filter: &TopicFilter,
    settings: &Settings,
) -> Option<(ReasonCode, &'static str)> {
    let is_group_too_long = matches!(filter.scope(), FilterScope::Share(group) | FilterScope::OrderedShare(group)
        if group.len() > settings.max_topic_length as usize);
    if filter.is_shared() && !settings.shared_subscription_enabled {
        Some((
            ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED,
            "SharedSubscriptionEnabled",
        ))
    } else if let Err(error) = settings.topic_limits().check(filter.plain()) {
        let setting = match error {
            TopicError::TooDeep { .. } => "MaxTopicLevels",
            TopicError::LevelTooLong { .. } => "MaxTopicLevelLength",
            _ => "MaxTopicLength",
        };
        Some((ReasonCode::TOPIC_FILTER_INVALID, setting))
    } else if is_group_too_long {
        Some((ReasonCode::TOPIC_FILTER_INVALID, "MaxTopicLength"))
    } else if filter.has_wildcard() && !settings.wildcard_subscription_enabled {
        Some((
            ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED,
            "WildcardSubscriptionEnabled",
        ))
    } else {
        None
    }
}

/// The same for a subscription with its options.
pub(crate) fn refusal_of(
    filter: &TopicFilter,
    options: &SubscriptionOptions,
    settings: &Settings,
    records_origin: bool,
) -> Option<(ReasonCode, &'static str)> {
    if let Some(refusal) = refusal_of_filter(filter, settings) {
        Some(refusal)
    } else if origin::subscription_id(options).is_some()
        && !settings.subscription_identifier_enabled
    {
        Some((
            ReasonCode::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED,
            "SubscriptionIdentifierEnabled",
        ))
    } else if origin::is_asked(options) && !records_origin {
        Some((ReasonCode::NOT_AUTHORIZED, "MessageOrigin"))
    } else {
        None
    }
}
