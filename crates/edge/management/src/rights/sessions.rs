//! Counts the subscriptions and queued messages that a change of rights hits.

use bifrust_formats::types::RightsEffect;
use bifrust_model::ClientId;
use bifrust_plugin_api::Action;

use super::comparison::Comparison;
use super::policy::sample_client;
use crate::broker::Broker;
use crate::clients::{Filters, Found, Target, list_clients, read};
use crate::error::Error;

/// Number of clients, and of one client's subscriptions, that are read at once.
const PAGE: usize = 500;

/// Adds the tenant's clients to the effect. After an error, the numbers are too low.
pub(super) async fn count(
    broker: &Broker,
    comparison: &Comparison,
    effect: &mut RightsEffect,
) -> Result<(), Error> {
    let Some(tenant) = broker.services.registry.known(comparison.tenant()) else {
        return Ok(());
    };
    let changed = &comparison.changed;
    let is_one_user = !comparison.concerns_all && changed.len() == 1;
    let filters = Filters {
        tenant: Some(tenant.number.0),
        user: changed.keys().next().filter(|_| is_one_user).cloned(),
        ..Filters::default()
    };
    let (mut after, mut result) = (None, Ok(()));
    loop {
        let page = list_clients(broker, filters.clone(), (None, None), after, PAGE).await?;
        if let Some((_, why)) = page.missing.first() {
            result = Err(Error::unavailable(format!("a node {why}")));
        }
        for (key, found) in page.entries {
            count_client(broker, comparison, key.client, &found, effect).await?;
        }
        after = page.last;
        if after.is_none() {
            return result;
        }
    }
}

async fn count_client(
    broker: &Broker,
    comparison: &Comparison,
    id: ClientId,
    found: &Found,
    effect: &mut RightsEffect,
) -> Result<(), Error> {
    let is_concerned =
        |name: &&str| comparison.concerns_all || comparison.changed.contains_key(*name);
    let Some(user) = found.user().filter(is_concerned) else {
        return Ok(());
    };
    let target = Target::new(broker, comparison.tenant(), id.as_str()).await?;
    let mut client = sample_client(comparison.tenant(), user);
    client.client = id;
    client.peer = found.connection.as_ref().and_then(|it| it.address);
    let (subjects, is_removed) = (comparison.subjects(user), comparison.removes(user));
    let (mut lost, mut position) = (0, None);
    loop {
        let (subscriptions, last) = target.subscriptions(found, position, PAGE).await?;
        for listed in subscriptions {
            let subscription = listed.subscription;
            let action = Action::Subscribe {
                filter: subscription.filter.plain(),
                qos: subscription.options.qos,
            };
            let admitted = comparison.join_rules.admit(
                &subjects,
                &subscription.filter,
                subscription.options.qos,
            );
            let [had, has] = [0, 1].map(|at| admitted[at] && subjects[at].allows(&client, action));
            lost += u64::from(is_removed || had && !has);
            // A check against large roles takes long, and this thread serves other requests too.
            tokio::task::consume_budget().await;
        }
        position = last;
        if position.is_none() {
            break;
        }
    }
    effect.subscriptions += lost;
    if let Some(stored) = found.stored.as_ref().filter(|_| lost > 0 || is_removed) {
        let queue = read(|done| broker.services.inbox.queue_size(stored, done)).await?;
        if is_removed {
            effect.ended_sessions += 1;
            effect.deleted_messages += queue.messages;
        } else {
            effect.queued_messages += queue.messages;
        }
    }
    Ok(())
}
