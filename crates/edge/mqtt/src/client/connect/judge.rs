//! Checks of a CONNECT, and the session parameters that result from it.

use std::num::NonZeroU16;

use bifrust_inbox::InboxError;
use bifrust_model::{ClientId, ClientInfo, EventKind, Settings, Tenant, Topic, control_character};
use bifrust_mqtt_codec::{Connect, ForwardProperties, ForwardProperty, ReasonCode, Version, Will};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bifrust_plugin_api::{AuthError, Redirect, Refusal, Resource};
use bifrust_registry::{Quota, RegistryError};
use bifrust_usage::Churn;

use super::refuse::Refused;
use crate::context::Context;
use crate::convert::model_qos;
use crate::habits::Habits;
use crate::hints::{control_character_in, refusal_of};
use crate::publication::{DURABLE_MAX, is_bridge_state, is_reserved};
use crate::refusals::short;
use crate::services::Services;

/// Checks that need only the packet itself.
pub(super) fn packet(connect: &Connect) -> Result<(), Refused> {
    let needs_id = match connect.version {
        // MQTT 3.1 has no empty client identifiers.
        Version::V31 => true,
        Version::V311 => !connect.clean_start,
        Version::V5 => false,
    };
    if needs_id && connect.client_id.is_empty() {
        // MQTT-3.1.3-8.
        return Err(Refused::new(
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
            EventKind::IdentifierRejected,
            "no client identifier",
        ));
    }
    match &connect.will {
        Some(will) => will_packet(will),
        None => Ok(()),
    }
}

fn will_packet(will: &Will) -> Result<(), Refused> {
    if let Err(error) = Topic::new(will.topic.clone()) {
        return Err(Refused::new(
            ReasonCode::TOPIC_NAME_INVALID,
            EventKind::InvalidTopic,
            format!("will: {error}: {:?}", short(&will.topic)),
        ));
    }
    for property in ForwardProperties::new(&will.forward) {
        if let ForwardProperty::ResponseTopic(topic) = property
            && topic.contains(['+', '#'])
        {
            return Err(Refused::new(
                ReasonCode::PROTOCOL_ERROR,
                EventKind::ProtocolError,
                "will: a wildcard in the response topic",
            ));
        }
    }
    Ok(())
}

/// Checks against the tenant's settings. `named_id` is the client identifier that the credentials name.
pub(super) fn settings(
    connect: &Connect,
    named_id: Option<&ClientId>,
    packet_len: usize,
    settings: &Settings,
) -> Result<(), Refused> {
    let (is_served, setting) = match connect.version {
        Version::V31 => (settings.mqtt3_enabled, "MQTT3Enabled"),
        Version::V311 => (settings.mqtt4_enabled, "MQTT4Enabled"),
        Version::V5 => (settings.mqtt5_enabled, "MQTT5Enabled"),
    };
    if !is_served {
        return Err(Refused::new(
            ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
            EventKind::UnacceptedProtocolVer,
            format!("the tenant does not use this version ({setting})"),
        ));
    }
    let client_id = named_id.map_or(&*connect.client_id, ClientId::as_str);
    if client_id.len() > settings.max_client_id_length as usize {
        return Err(Refused::new(
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
            EventKind::IdentifierRejected,
            "client identifier is too long (MaxClientIdLength)",
        ));
    }
    if packet_len > settings.max_user_payload_bytes as usize {
        return Err(throttled(
            ReasonCode::PACKET_TOO_LARGE,
            "CONNECT is too large for the setting MaxUserPayloadBytes",
        ));
    }
    match &connect.will {
        // CONNACK of v3 cannot say why a will is refused, and this will is dropped anyway.
        Some(will) if connect.version != Version::V5 && !is_will_kept(will) => Ok(()),
        Some(will) => will_settings(will, settings),
        None => Ok(()),
    }
}

/// Whether a will is stored and published. The wills of bridges only announce that the bridge is
/// disconnected, so they are dropped.
pub(super) fn is_will_kept(will: &Will) -> bool {
    !is_bridge_state(&will.topic)
}

fn will_settings(will: &Will, settings: &Settings) -> Result<(), Refused> {
    let bytes = will.topic.len() + will.payload.len() + will.forward.len();
    // A will is stored as a row, so the size limit of rows applies whatever the packet limit is.
    if bytes > DURABLE_MAX.min(settings.max_last_will_bytes as usize) {
        return Err(throttled(
            ReasonCode::PACKET_TOO_LARGE,
            "the will is too large for the setting MaxLastWillBytes",
        ));
    }
    if u32::from(model_qos(will.qos).level()) > settings.maximum_qos {
        // MQTT-3.2.2-12.
        return Err(throttled(
            ReasonCode::QOS_NOT_SUPPORTED,
            "the will's QoS is too high (MaximumQoS)",
        ));
    }
    if will.retain && !settings.retain_enabled {
        // MQTT-3.2.2-13.
        return Err(throttled(
            ReasonCode::RETAIN_NOT_SUPPORTED,
            "the will is retained, which the tenant does not allow (RetainEnabled)",
        ));
    }
    let wrong_topic = match settings.topic_limits().check(&will.topic) {
        _ if !is_will_kept(will) => None,
        Err(error) => Some(error.to_string()),
        Ok(()) if is_reserved(&will.topic) => Some("the topic belongs to the server".to_owned()),
        Ok(()) => None,
    };
    if let Some(wrong) = wrong_topic {
        return Err(Refused::new(
            ReasonCode::TOPIC_NAME_INVALID,
            EventKind::InvalidTopic,
            format!("will: {wrong}: {:?}", short(&will.topic)),
        ));
    }
    let says_utf8 = ForwardProperties::new(&will.forward)
        .any(|property| property == ForwardProperty::PayloadFormatUtf8(true));
    if says_utf8
        && settings.payload_format_validation_enabled
        && std::str::from_utf8(&will.payload).is_err()
    {
        return Err(throttled(
            ReasonCode::PAYLOAD_FORMAT_INVALID,
            "the will's payload is not UTF-8",
        ));
    }
    Ok(())
}

/// Checks the texts of a CONNECT that other clients can get: the will, and the names that are in the origins of messages.
pub(super) fn control_characters(
    cx: &Context,
    connect: &Connect,
    tenant: &Tenant,
    client: &ClientInfo,
) -> Result<(), Refused> {
    let will = connect.will.as_deref();
    let (place, character, reason, event) =
        if let Some(it) = control_character(client.client.as_str()) {
            (
                "the client id",
                it,
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                EventKind::IdentifierRejected,
            )
        } else if let Some(it) = client.user.as_deref().and_then(control_character) {
            (
                "the user name",
                it,
                ReasonCode::BAD_USER_NAME_OR_PASSWORD,
                EventKind::UnauthenticatedClient,
            )
        } else if let Some(it) = will.and_then(|will| control_character(&will.topic)) {
            (
                "the will's topic",
                it,
                ReasonCode::TOPIC_NAME_INVALID,
                EventKind::InvalidTopic,
            )
        } else if let Some(it) = will.and_then(|will| control_character_in(&will.forward)) {
            (
                "a property of the will",
                it,
                ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
                EventKind::ProtocolViolation,
            )
        } else {
            return Ok(());
        };
    let registry = &cx.edge.services.registry;
    if registry.setting(tenant.number, |it| it.refuse_control_characters) {
        return Err(Refused::new(reason, event, refusal_of(place, character)));
    }
    cx.hint(client, will.map(|will| &*will.topic));
    Ok(())
}

pub(super) fn will_prefix(connect: &Connect, habits: Habits) -> Result<(), Refused> {
    match &connect.will {
        Some(will) if habits.refuses_topic(&will.topic) => Err(Refused::new(
            ReasonCode::TOPIC_NAME_INVALID,
            EventKind::InvalidTopic,
            "will: $delayed/ is not supported; use the will delay interval of MQTT 5",
        )),
        _ => Ok(()),
    }
}

fn throttled(reason: ReasonCode, detail: &'static str) -> Refused {
    Refused::new(reason, EventKind::ResourceThrottled, detail)
}

/// A will can be neither delayed nor dropped, so a tenant gets no new wills while those of its short-lived connections
/// far exceed its rate.
pub(super) fn wills(
    connect: &Connect,
    services: &Services,
    tenant: &Tenant,
) -> Result<(), Refused> {
    let (usage, quota) = (&services.usage, Quota::TotalInboundMessagesPerSecond);
    if connect.will.as_deref().is_some_and(is_will_kept)
        && let Some(limit) = usage.limits(tenant.number).and_then(|it| it.get(quota))
        && usage
            .account(tenant.number)
            .churn(limit, Churn::refuses_wills)
    {
        let mut refused = out_of(services, quota);
        refused.detail +=
            " with the wills of short-lived connections; connect later, or without a will";
        refused.is_passing = true;
        return Err(refused);
    }
    Ok(())
}

/// Asks the plugin for quotas, and checks the tenant's rate of connects.
pub(super) fn quotas(services: &Services, tenant: &Tenant) -> Result<(), Refused> {
    if !services.quotas.has(tenant, Resource::TotalConnections) {
        return Err(out_of(services, Quota::TotalConnections));
    }
    let (usage, rate) = (&services.usage, Quota::TotalConnectPerSecond);
    let limit = usage.limits(tenant.number).and_then(|it| it.get(rate));
    if !services.quotas.has(tenant, Resource::TotalConnectPerSecond)
        || limit.is_some_and(|limit| !usage.account(tenant.number).take(rate, limit))
    {
        return Err(out_of(services, rate));
    }
    Ok(())
}

/// Counts a refusal by a quota.
pub(super) fn out_of(services: &Services, quota: Quota) -> Refused {
    let reason = match quota {
        Quota::TotalConnectPerSecond => ReasonCode::CONNECTION_RATE_EXCEEDED,
        _ => ReasonCode::QUOTA_EXCEEDED,
    };
    let detail = services.usage.exceeded(quota).to_string();
    Refused::new(reason, EventKind::OutOfTenantResource, detail)
}

/// Checks whether the client should use another server.
pub(super) fn server(
    services: &Services,
    client: &ClientInfo,
    listener: u16,
    spread: u32,
) -> Result<(), Refused> {
    let (redirect, is_passing) = match services.balancer.redirect(client) {
        Some(redirect) => (redirect, false),
        None if services.drain.rate_in_force().is_none() => return Ok(()),
        None => (services.other_server(listener, spread), true),
    };
    Err(Refused {
        is_passing,
        ..redirected(&redirect)
    })
}

/// "Use another server" needs an address that the client can be told. Without one, DISCONNECT would
/// say 0x8B, which CONNACK does not have (MQTT-3.2.2-8), so CONNACK says 0x88, or 0x03 in v3.
fn redirected(redirect: &Redirect) -> Refused {
    let reference = redirect.told_reference();
    let reason = match (reference, redirect.is_permanent) {
        (None, _) => ReasonCode::SERVER_UNAVAILABLE,
        (Some(_), true) => ReasonCode::SERVER_MOVED,
        (Some(_), false) => ReasonCode::USE_ANOTHER_SERVER,
    };
    let detail =
        reference.unwrap_or("the client should use another server, but no address was given");
    Refused {
        reference: reference.map(str::to_owned),
        ..Refused::new(reason, EventKind::ServerRedirected, detail)
    }
}

/// How many seconds the session is kept after its connection has ended.
pub(super) fn session_expiry(connect: &Connect, settings: &Settings) -> u32 {
    let asked = match connect.version {
        Version::V5 => connect.properties.session_expiry.unwrap_or(0),
        // Clean Session of v3 means both: start a new session, and delete it at the end.
        Version::V31 | Version::V311 if connect.clean_start => 0,
        // Whether the session is new is known only once it is stored. A new one gets its shorter expiry when the
        // connection ends, so the failure of a node shortens no session.
        Version::V31 | Version::V311 => settings.v3_session_expiry(true),
    };
    settings.clamp_session_expiry(asked)
}

/// The keep alive in seconds; 0 turns it off. Only v5 clients can be told a value other than their
/// own, so v3 clients never get a lower one.
pub(super) fn keep_alive(connect: &Connect, settings: &Settings) -> u16 {
    let clamp = |seconds: u32| u16::try_from(seconds).unwrap_or(u16::MAX);
    let min = clamp(settings.min_keep_alive_seconds);
    let max = clamp(settings.max_keep_alive_seconds);
    let asked = match connect.keep_alive {
        0 => 0,
        asked => asked.max(min),
    };
    let has_cap = connect.version == Version::V5 && max > 0;
    match asked {
        0 if has_cap => max,
        asked if has_cap => asked.min(max),
        asked => asked,
    }
}

/// Maximum number of QoS 1 and 2 messages in flight to the client.
pub(super) fn window(connect: &Connect, settings: &Settings) -> u16 {
    let of_tenant = u16::try_from(settings.max_inflight).unwrap_or(u16::MAX);
    (connect.properties.receive_maximum)
        .filter(|_| !planted(Fault::WindowIgnored))
        .map_or(of_tenant, NonZeroU16::get)
}

pub(super) fn refusal(refusal: Refusal) -> Refused {
    let (reason, event) = match refusal {
        Refusal::BadUserOrPassword => (
            ReasonCode::BAD_USER_NAME_OR_PASSWORD,
            EventKind::UnauthenticatedClient,
        ),
        Refusal::NotAuthorized => (ReasonCode::NOT_AUTHORIZED, EventKind::NotAuthorizedClient),
        Refusal::Banned => (ReasonCode::BANNED, EventKind::NotAuthorizedClient),
        Refusal::BadMethod => (
            ReasonCode::BAD_AUTHENTICATION_METHOD,
            EventKind::NotAuthorizedClient,
        ),
    };
    Refused::new(reason, event, refusal.to_string())
}

pub(super) fn auth_error(error: &AuthError) -> Refused {
    let reason = match error {
        AuthError::Busy => ReasonCode::SERVER_UNAVAILABLE,
        AuthError::Failed(_) => ReasonCode::UNSPECIFIED_ERROR,
    };
    Refused::new(reason, EventKind::AuthError, error.to_string())
}

/// Only an operator can make room for a tenant, so its clients are not told to try again.
pub(super) fn registry_error(error: &RegistryError, version: Version) -> Refused {
    let reason = match (error, version) {
        (RegistryError::Deleted, _) => {
            let (reason, event) = (ReasonCode::NOT_AUTHORIZED, EventKind::NotAuthorizedClient);
            return Refused::new(reason, event, error.to_string());
        }
        (RegistryError::Full { .. }, Version::V5) => ReasonCode::QUOTA_EXCEEDED,
        (RegistryError::Full { .. }, _) => ReasonCode::NOT_AUTHORIZED,
        _ => ReasonCode::SERVER_UNAVAILABLE,
    };
    Refused::new(reason, EventKind::ServerBusy, error.to_string())
}

pub(super) fn other_user() -> Refused {
    Refused::new(
        ReasonCode::NOT_AUTHORIZED,
        EventKind::NotAuthorizedClient,
        "the session belongs to another user",
    )
}

pub(super) fn inbox_error(error: InboxError) -> Refused {
    match error {
        InboxError::OtherUser => other_user(),
        InboxError::Refused => Refused::new(
            ReasonCode::SERVER_BUSY,
            EventKind::InboxTransientError,
            error.to_string(),
        ),
        InboxError::Fenced | InboxError::Unknown => Refused::new(
            ReasonCode::SERVER_UNAVAILABLE,
            EventKind::InboxTransientError,
            error.to_string(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_length_holds_for_a_client_id_that_credentials_name() {
        let connect = Connect::new(Version::V5, "c");
        let is_accepted = |len| {
            let named = ClientId::new(&"c".repeat(len)).unwrap();
            settings(&connect, Some(&named), 20, &Settings::default()).is_ok()
        };
        assert_eq!([1_024, 1_025].map(is_accepted), [true, false]);
    }
}
