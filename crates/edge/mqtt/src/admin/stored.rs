//! Changes the subscriptions of a session without a connection, for an operator.

use std::sync::Arc;

use bifrust_inbox::{InboxError, StoredSession, Subscribed};
use bifrust_model::{
    ClientInfo, Event, EventKind, Protocol, Subscription, SubscriptionOptions, Tenant, TopicFilter,
};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Action, Answer};
use bifrust_registry::Quota;
use bifrust_usage::Level;
use tokio::sync::oneshot;

use super::totals::when_known;
use crate::client::subscribe::add::refusal_of;
use crate::exports::Activity;
use crate::join_rules::{NEEDS_QOS, NOT_ADMITTED};
use crate::mailbox::Then;
use crate::operator::{BY_OPERATOR, SubscriptionChange, SubscriptionOutcome};
use crate::services::Services;

/// Changes a subscription of a session without a connection. Checks the tenant's settings and the permission of the
/// session's user.
pub async fn change_stored_subscription(
    services: &Services,
    tenant: &Tenant,
    session: &StoredSession,
    change: SubscriptionChange,
) -> SubscriptionOutcome {
    let changed = match change {
        SubscriptionChange::Add(new) => subscribe_stored(services, tenant, session, new).await,
        SubscriptionChange::Remove(old) => unsubscribe_stored(services, tenant, session, old).await,
    };
    changed.unwrap_or_else(|error| match error {
        InboxError::Fenced | InboxError::OtherUser => SubscriptionOutcome::Moved,
        InboxError::Unknown => SubscriptionOutcome::Unknown,
        InboxError::Refused => {
            SubscriptionOutcome::refused(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR)
        }
    })
}

async fn subscribe_stored(
    services: &Services,
    tenant: &Tenant,
    session: &StoredSession,
    Subscription { filter, options }: Subscription,
) -> Result<SubscriptionOutcome, InboxError> {
    let settings = tenant.settings.load_full();
    let no_local = options.no_local && !filter.is_shared();
    let options = SubscriptionOptions {
        no_local,
        ..options
    };
    let records_origin = services.registry.records_origin(tenant.number);
    if let Some((reason, _)) = refusal_of(&filter, &options, &settings, records_origin) {
        return Ok(SubscriptionOutcome::refused(reason));
    }
    let client = client_of(tenant, session);
    let action = Action::Subscribe {
        filter: filter.plain(),
        qos: options.qos,
    };
    if !services.may_join(&client, None, &filter, options.qos) {
        emit(
            services,
            EventKind::SubActionDisallow,
            &client,
            format!("{filter}: {NOT_ADMITTED}"),
        );
        return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
    }
    let has_qos = match services.has_qos_for_group(tenant.number, &filter, options.qos) {
        Answer::Now(access) => access,
        Answer::Later(access) => access.await,
    };
    if matches!(has_qos, Ok(false)) {
        let detail = format!("{filter}: {NEEDS_QOS}");
        emit(services, EventKind::SubActionDisallow, &client, detail);
        return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
    }
    if !permits(services, tenant, &client, action).await {
        emit(
            services,
            EventKind::SubActionDisallow,
            &client,
            filter.to_string(),
        );
        return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
    }
    let quota = if filter.is_shared() {
        Quota::TotalSharedSubscriptions
    } else {
        Quota::TotalPersistentSubscriptions
    };
    let limit = services
        .usage
        .limits(tenant.number)
        .and_then(|it| it.get(quota));
    let mut reserved = None;
    if let Some((level, limit)) = Level::of(quota).zip(limit) {
        let account = services.usage.account(tenant.number);
        reserved = Some(when_known(&account, || account.reserve(level, 1, limit)).await);
    }
    let is_full = matches!(reserved, Some(Err(_)));
    let new = vec![Subscription {
        filter: filter.clone(),
        options,
    }];
    // With a maximum of 0, the session can still replace a subscription.
    let max = if is_full {
        0
    } else {
        settings.max_topic_filters_per_inbox
    };
    let results = call(|done| services.inbox.subscribe_stored(session, new, max, done)).await?;
    emit(
        services,
        EventKind::SubAcked,
        &client,
        BY_OPERATOR.to_owned(),
    );
    if let Some(Subscribed::New | Subscribed::Replaced) = results.first() {
        services.report_filter(
            Activity::Subscribed(&filter, options.qos),
            &client,
            None,
            BY_OPERATOR,
        );
    }
    match results.first() {
        Some(Subscribed::New) => Ok(SubscriptionOutcome::Added),
        Some(Subscribed::Replaced) => Ok(SubscriptionOutcome::Replaced),
        Some(Subscribed::QuotaExceeded) => {
            if is_full {
                let why = services.usage.exceeded(quota).to_string();
                emit(services, EventKind::OutOfTenantResource, &client, why);
            }
            Ok(SubscriptionOutcome::refused(ReasonCode::QUOTA_EXCEEDED))
        }
        Some(Subscribed::Failed) | None => Err(InboxError::Refused),
    }
}

async fn unsubscribe_stored(
    services: &Services,
    tenant: &Tenant,
    session: &StoredSession,
    filter: TopicFilter,
) -> Result<SubscriptionOutcome, InboxError> {
    let client = client_of(tenant, session);
    let action = Action::Unsubscribe {
        filter: filter.plain(),
    };
    if !permits(services, tenant, &client, action).await {
        return Ok(SubscriptionOutcome::refused(ReasonCode::NOT_AUTHORIZED));
    }
    let old = vec![filter.clone()];
    let existed = call(|done| services.inbox.unsubscribe_stored(session, old, done)).await?;
    emit(
        services,
        EventKind::UnsubAcked,
        &client,
        BY_OPERATOR.to_owned(),
    );
    Ok(if existed.contains(&true) {
        services.report_filter(Activity::Unsubscribed(&filter), &client, None, BY_OPERATOR);
        SubscriptionOutcome::Removed
    } else {
        SubscriptionOutcome::Absent
    })
}

async fn permits(
    services: &Services,
    tenant: &Tenant,
    client: &Arc<ClientInfo>,
    action: Action<'_>,
) -> bool {
    let access = match services.access(client, None, action) {
        Answer::Now(access) => access,
        Answer::Later(access) => access.await,
    };
    access.unwrap_or_else(|error| {
        emit(
            services,
            EventKind::AccessControlError,
            client,
            error.to_string(),
        );
        tenant.settings.load().by_pass_perm_check_error
    })
}

fn emit(services: &Services, kind: EventKind, client: &Arc<ClientInfo>, detail: String) {
    services.events.emit(kind, || {
        let event = Event::new(kind, services.clock.event_stamp());
        event.client(client).detail(detail)
    });
}

/// A session does not store its client's address and protocol version.
fn client_of(tenant: &Tenant, session: &StoredSession) -> Arc<ClientInfo> {
    Arc::new(ClientInfo::new(
        tenant.name.clone(),
        session.user.clone(),
        session.key.client.clone(),
        None,
        Protocol::V5,
    ))
}

pub(super) async fn call<T: Send + 'static>(
    begin: impl FnOnce(Then<Result<T, InboxError>>),
) -> Result<T, InboxError> {
    let (tell, told) = oneshot::channel();
    begin(Box::new(move |result| drop(tell.send(result))));
    told.await.unwrap_or(Err(InboxError::Unknown))
}
