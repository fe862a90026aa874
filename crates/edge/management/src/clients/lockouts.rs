//! Finds the clients that a change of their tenant would lock out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bifrust_formats::types::{LockedOutClient, Lockouts};
use bifrust_model::{Settings, Tenant, control_character};
use bifrust_mqtt::is_id_of_user;
use bifrust_registry::{Quota, TenantState};

use super::find::Found;
use super::list::list_clients;
use super::requests::Filters;
use crate::broker::Broker;
use crate::error::Error;

/// Maximum number of clients that the answer names.
const NAMED_MAX: usize = 100;

/// Maximum number of users whose connections are counted.
const USERS_MAX: usize = 100_000;

/// The clients are read in pages of this size, for at most this time.
const PAGE: usize = 1000;
const READ_FOR: Duration = Duration::from_secs(10);

const BINDING: &str = "BindClientIds";
const SUSPENDED: &str = "suspended";

/// Why a tenant refuses a client, those causes first that also end a connection. `level` is that of its MQTT version.
fn causes(
    (is_suspended, settings): (bool, &Settings),
    id: &str,
    user: Option<&str>,
    level: Option<u8>,
) -> impl Iterator<Item = &'static str> + use<> {
    let has_control = || {
        [id, user.unwrap_or_default()]
            .iter()
            .any(|it| control_character(it).is_some())
    };
    let all = [
        (SUSPENDED, is_suspended),
        (
            BINDING,
            settings.bind_client_ids && !is_id_of_user(id, user),
        ),
        ("MQTT3Enabled", level == Some(3) && !settings.mqtt3_enabled),
        ("MQTT4Enabled", level == Some(4) && !settings.mqtt4_enabled),
        ("MQTT5Enabled", level == Some(5) && !settings.mqtt5_enabled),
        (
            "MaxClientIdLength",
            id.len() > settings.max_client_id_length as usize,
        ),
        (
            "RefuseControlCharacters",
            settings.refuse_control_characters && has_control(),
        ),
    ];
    all.into_iter()
        .filter_map(|(cause, applies)| applies.then_some(cause))
}

/// The client, if the tenant refuses it `after` the change for a cause that it did not have `before`.
fn locked_out(
    found: &Found,
    id: &str,
    before: (bool, &Settings),
    after: (bool, &Settings),
) -> Option<LockedOutClient> {
    let (user, connection) = (found.user(), found.connection.as_ref());
    let of = |tenant| causes(tenant, id, user, connection.map(|it| it.level));
    let cause = of(after).find(|cause| of(before).all(|it| it != *cause))?;
    Some(LockedOutClient {
        client_id: id.to_owned(),
        user: user.map(str::to_owned),
        connected: connection.is_some(),
        cause: cause.to_owned(),
        disconnected_at_once: connection.is_some() && [SUSPENDED, BINDING].contains(&cause),
    })
}

/// Warnings for changes that can lock out clients which the preview cannot name. `absent` counts the absent sessions that
/// it has not named.
fn blind_spots(old: &Settings, new: &Settings, absent: u64) -> impl Iterator<Item = String> {
    let drops_version = old.mqtt3_enabled && !new.mqtt3_enabled
        || old.mqtt4_enabled && !new.mqtt4_enabled
        || old.mqtt5_enabled && !new.mqtt5_enabled;
    let versions = (drops_version && absent > 0).then(|| {
        let plural = if absent == 1 { "" } else { "s" };
        format!("the MQTT version of {absent} absent session{plural} is unknown, so further clients may be refused")
    });
    let limits_wills = old.retain_enabled && !new.retain_enabled
        || new.maximum_qos < old.maximum_qos
        || new.max_last_will_bytes < old.max_last_will_bytes;
    let wills = "wills are not checked: a client is refused if its will breaks RetainEnabled, MaximumQoS or MaxLastWillBytes";
    (versions.into_iter()).chain(limits_wills.then(|| wills.to_owned()))
}

/// The connected clients and persistent sessions that the tenant would refuse if it had this state.
pub async fn lockouts(
    broker: &Broker,
    tenant: &Tenant,
    state: &TenantState,
) -> Result<Lockouts, Error> {
    let registry = &broker.services.registry;
    let (present, plan) = (registry.state(tenant.number), registry.plan_of(state));
    let old = registry.settings_by_name(&tenant.name);
    let new = plan
        .settings_of(state)
        .over(&registry.settings_below(&tenant.name));
    let (before, after) = ((present.is_suspended, &*old), (state.is_suspended, &new));
    let user_max = new
        .max_user_connections
        .filter(|it| Some(*it) != old.max_user_connections);
    let filters = Filters {
        tenant: Some(tenant.number.0),
        ..Filters::default()
    };
    let (mut result, mut doubts) = (Lockouts::default(), BTreeSet::new());
    let (mut connections, mut by_user) = (0, BTreeMap::<String, u32>::new());
    let mut unchecked = 0;
    let (begun, mut position) = (Instant::now(), None);
    loop {
        let page = list_clients(broker, filters.clone(), (None, None), position, PAGE).await?;
        for (key, found) in &page.entries {
            if let Some(client) = locked_out(found, key.client.as_str(), before, after) {
                result.connected_clients += u64::from(client.connected);
                result.absent_clients += u64::from(!client.connected);
                result.clients.push(client);
            } else if found.connection.is_some() {
                connections += 1;
                if let Some(user) = found.user().filter(|_| user_max.is_some()) {
                    *by_user.entry(user.to_owned()).or_default() += 1;
                }
            } else {
                unchecked += 1;
            }
        }
        result.clients.sort_by_key(|it| !it.connected);
        result.clients.truncate(NAMED_MAX);
        let missing = page.missing.iter();
        doubts.extend(
            missing.map(|(node, why)| format!("the numbers are incomplete: node {node} {why}")),
        );
        position = page.last;
        let Some(last) = &position else { break };
        if begun.elapsed() >= READ_FOR || by_user.len() >= USERS_MAX {
            doubts.insert(format!(
                "the numbers are incomplete: the tenant has too many clients, so only the ids up to {:?} were checked",
                last.client
            ));
            break;
        }
    }
    let crowded = by_user.iter().filter(|(_, count)| Some(**count) > user_max);
    result.warnings.extend(crowded.take(NAMED_MAX).map(|(user, count)| {
        format!("the user {user:?} has {count} connections, so MaxUserConnections would refuse some when they connect again")
    }));
    let limit = |state: &TenantState| {
        let of_plan = || registry.plan_of(state).quotas.get(Quota::TotalConnections);
        state.quotas.get(Quota::TotalConnections).or_else(of_plan)
    };
    if limit(state).is_some_and(|it| it < connections) && limit(state) != limit(&present) {
        result.warnings.push(format!(
            "the tenant has {connections} connections, so TotalConnections would refuse some when they connect again"
        ));
    }
    (result.warnings).extend(blind_spots(&old, &new, unchecked));
    result.warnings.extend(doubts);
    Ok(result)
}
