//! Subscriptions that an operator adds or removes for a connected client. They take the way of SUBSCRIBE and UNSUBSCRIBE
//! ([`super`]), so they have the same checks, guarantees and time limit.

use bifrust_model::{Subscription, SubscriptionOptions};
use bifrust_mqtt_codec::ReasonCode;

use super::add::refusal_of;
use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::mailbox::Then;
use crate::operator::{SubscriptionChange, SubscriptionOutcome};
use crate::session::request::{Asker, Item, Operation};

impl Client<'_, Connected> {
    /// Begins the change. The session must not be handling another one.
    pub(crate) fn change_for_operator(
        &mut self,
        change: SubscriptionChange,
        tell: Then<SubscriptionOutcome>,
    ) -> Result<(), Ending> {
        let since_ms = self.cx.now_ms;
        let (operation, item) = match change {
            SubscriptionChange::Add(Subscription { filter, options }) => {
                let options = SubscriptionOptions {
                    no_local: (options.no_local || self.state.is_v3_bridge) && !filter.is_shared(),
                    retain_as_published: options.retain_as_published || self.state.is_v3_bridge,
                    ..options
                };
                let records_origin = self
                    .cx
                    .edge
                    .services
                    .registry
                    .records_origin(self.state.tenant.number);
                let item = match refusal_of(
                    &filter,
                    &options,
                    &self.state.tenant.settings.load(),
                    records_origin,
                ) {
                    Some(refusal) => Item::beyond(refusal),
                    None => Item::open(filter, options),
                };
                (Operation::Subscribe, item)
            }
            SubscriptionChange::Remove(filter) => {
                let item = Item::open(filter, SubscriptionOptions::default());
                (Operation::Unsubscribe, item)
            }
        };
        let asker = Asker::Operator { since_ms, tell };
        self.check_filters(asker, operation, vec![item])
    }
}

/// The result of a request with one filter.
pub(super) fn outcome(operation: Operation, items: &[Item]) -> SubscriptionOutcome {
    let Some((item, Some(reason))) = items.first().map(|item| (item, item.reason)) else {
        return SubscriptionOutcome::Unknown;
    };
    match operation {
        _ if reason.is_error() => SubscriptionOutcome::Refused(reason.0),
        Operation::Subscribe if item.is_new => SubscriptionOutcome::Added,
        Operation::Subscribe => SubscriptionOutcome::Replaced,
        Operation::Unsubscribe if reason == ReasonCode::SUCCESS => SubscriptionOutcome::Removed,
        Operation::Unsubscribe => SubscriptionOutcome::Absent,
    }
}
