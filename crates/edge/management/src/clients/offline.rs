//! Shows which subscriptions of an offline client its present rules forbid. The stored marks say only what the client's
//! last connection has found.

use std::sync::Arc;

use bifrust_inbox::{ListedSubscription, StoredSession};
use bifrust_model::{ClientInfo, Protocol, Qos, TenantName};
use bifrust_mqtt::JoinRule;
use bifrust_plugin_api::{Action, Answer};
use bifrust_providers::PasswordAuth;

use crate::broker::Broker;

/// Corrects the marks in `listed` if the session has no connection. Stores nothing.
pub(super) async fn refresh_dormant(
    broker: &Broker,
    session: &StoredSession,
    listed: &mut [ListedSubscription],
) {
    let tenant = broker.services.registry.by_number(session.key.tenant);
    let Some(tenant) = tenant.filter(|_| session.owner.is_none()) else {
        return;
    };
    let (client, passwords) = (
        Arc::new(client_of(&tenant.name, session)),
        broker.passwords.as_deref(),
    );
    for it in listed {
        let (filter, qos) = (it.filter.plain(), it.options.qos);
        if let Some(is_allowed) =
            allows(broker, session, &client, Action::Subscribe { filter, qos })
        {
            let rule = broker.services.join_rules.of(&tenant.name, &it.filter);
            let may_join =
                rule.is_none_or(|it| admits(&it, passwords, session, &client, qos) != Some(false));
            it.dormant = (!is_allowed || !may_join).then_some(it.dormant.unwrap_or_default());
        }
        // A check against large roles takes long, and this thread serves other requests too.
        tokio::task::consume_budget().await;
    }
}

pub(super) fn client_of(tenant: &TenantName, session: &StoredSession) -> ClientInfo {
    ClientInfo::new(
        tenant.clone(),
        session.user.clone(),
        session.key.client.clone(),
        session.last_end.and_then(|it| it.address),
        Protocol::V5,
    )
}

/// Whether a join rule admits the client of a session. `None` if that depends on the roles of a certificate or a token.
pub(super) fn admits(
    rule: &JoinRule,
    passwords: Option<&PasswordAuth>,
    session: &StoredSession,
    client: &ClientInfo,
    qos: Qos,
) -> Option<bool> {
    let user = client.user.as_deref();
    let account = passwords.filter(|it| {
        session.certificates.is_empty()
            && user.is_some_and(|user| it.has_account(&client.tenant, user))
    });
    if let Some(passwords) = account {
        return Some(rule.admits(user, |role| passwords.has_role(client, role), qos));
    }
    let [without, with] = [false, true].map(|has_roles| rule.admits(user, |_| has_roles, qos));
    (without == with).then_some(with)
}

/// `None` if only a connection can tell, as with rights from a token, an HTTP service or a plugin.
fn allows(
    broker: &Broker,
    session: &StoredSession,
    client: &Arc<ClientInfo>,
    action: Action<'_>,
) -> Option<bool> {
    if !session.certificates.is_empty() {
        return broker.objects.allows_offline_device(client, action);
    }
    let (passwords, user) = (broker.passwords.as_ref()?, client.user.as_deref()?);
    if !passwords.has_account(&client.tenant, user) {
        return None;
    }
    match broker.services.access(client, None, action) {
        Answer::Now(access) => access.ok(),
        Answer::Later(_) => None,
    }
}
