//! Shows which subscriptions of an offline client its present rules forbid. The stored marks say only what the client's
//! last connection has found.

use std::sync::Arc;

use bifrust_inbox::{ListedSubscription, StoredSession};
use bifrust_model::{ClientInfo, Protocol};
use bifrust_plugin_api::{Action, Answer};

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
    let client = Arc::new(ClientInfo::new(
        tenant.name.clone(),
        session.user.clone(),
        session.key.client.clone(),
        session.last_end.and_then(|it| it.address),
        Protocol::V5,
    ));
    for it in listed {
        let (filter, qos) = (it.filter.plain(), it.options.qos);
        if let Some(is_allowed) =
            allows(broker, session, &client, Action::Subscribe { filter, qos })
        {
            // The roles of a device are only known with its certificate.
            let may_join = !session.certificates.is_empty()
                || broker.services.may_join(&client, None, &it.filter, qos);
            it.dormant = (!is_allowed || !may_join).then_some(it.dormant.unwrap_or_default());
        }
        // A check against large roles takes long, and this thread serves other requests too.
        tokio::task::consume_budget().await;
    }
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
