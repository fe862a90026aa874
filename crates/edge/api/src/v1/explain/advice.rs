//! Puts entries of the history into words, and says what to do about each kind.

use std::fmt::Write as _;

use crate::types::{Happening, Trouble};
use bifrust_model::EventKind;
use bifrust_mqtt::STALLED_MEMBER;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_providers::binding::why_placeholders_fail;

pub(super) const NO_HISTORY: &str = "Check the tenant and the client id. Failures before \
    CONNECT, such as a wrong port or a failed TLS handshake, have no client id: see the nodes' logs and the metric \
    bifrust_connections_refused_total. To watch the next attempt, run `bifrust trace --client ID`.";

pub(super) const FULL_QUEUE: &str = "The receiver is offline or slower than its publishers. Let it read faster, or spread the \
    load with a shared subscription. A stored queue without limits is full when the disk or the tenant's quota runs short, \
    which `bifrust dashboard` shows. Limits come from `bifrust client limit`, or for all sessions from the settings \
    SessionInboxSize and SessionInboxBytes. At the quota \
    TotalPersistentSessionSpaceBytes, a queue is full at 64 KiB. \
    For a group, add members, or raise its limits with `bifrust group declare`. If the queue was below its limits, the \
    node was short of memory: give it more, and raise limits.memory_limit.";

pub(super) const NO_ROOM: &str = "The disk had no room for more of this queue, or the tenant was at its quota \
    TotalPersistentSessionSpaceBytes; `bifrust dashboard` shows the free space. Enlarge the disk, or bring the client back \
    sooner. To have publishers refused instead, run `bifrust client limit ID --refuse-publishers`.";

pub(super) const MARKED: &str = "The disk or the tenant's quota left no room in the session's or its group's queue, or a \
    changed rule has ended a subscription. The session keeps what is queued. Let the application fetch its state anew \
    after Session Present 0. To lose nothing, run `bifrust client limit ID --refuse-publishers`.";

pub(super) const FULL_AT_OWN_LIMIT: &str = "The session has its own limit, which replaces the tenant's setting. Let the \
    client read its messages, or raise the limit with `bifrust client limit`.";

pub(super) const OFFLINE_QOS0: &str =
    "Publish and subscribe with QoS 1, or turn on the setting QoS0OfflineQueue.";

pub(super) const SILENT_SYS: &str = "The figures below $SYS/broker/ cover all tenants, so only one tenant can get them. The \
    operator sets sys.tenant on each node, and restarts the nodes. `bifrust usage show` has the figures of this tenant.";

const NO_PERMISSION: &str = "Check the topic rules of the client's user or token, and its roles: a denial in a role \
     overrides every rule that allows the topic. `bifrust user rights --user NAME` lists a user's rights with their sources. \
     For a token, run `bifrust auth test` with --publish or --subscribe.";

const REVOKED_PASSWORD: &str = "The user was removed, its password was changed, or its old password has ended. Check that \
     `bifrust user list` has the user, and give the client the current password. A persistent session keeps its queue \
     until the session expires, unless the user was removed.";

const REVOKED_CREDENTIALS: &str = "Give the client a new token or certificate, or check that its authenticator or CA still \
     accepts the client.";

const AT_QUOTA: &str = "Raise the tenant's quota, or use less of it.";

const REFUSED_PUBLISH: &str = "If another entry names a quota or a full queue, that is the cause. Otherwise the broker was \
     overloaded or short of disk space: run `bifrust status`, and let the client try again.";

pub(super) const REFUSING_QUEUE: &str = "Let the receiver read its messages, and the publisher try again. If the queue is at a limit, \
     raise it with `bifrust client limit` or `bifrust group declare`. Otherwise the disk or the tenant's quota \
     TotalPersistentSessionSpaceBytes is short; `bifrust dashboard` shows the free space.";

const LOW_MEMORY: &str = "Give the node more memory and raise limits.memory_limit, or add nodes.";

const ENDED_FOR_ROOM: &str = "Enlarge the disk, and bring consumers back before their queues are full. `bifrust dashboard` \
     shows the free space.";

const BY_OPERATOR: &str = "An operator caused this; the audit log says who. The client may connect again unless its tenant \
    is suspended.";

/// One sentence about trouble; `whose` is its subject, such as "The client".
pub(super) fn sentence(whose: &str, trouble: &Trouble) -> String {
    let last = &trouble.last;
    let is_of_messages = last.drop_reason.is_some() || last.step == "dropped";
    let messages = match trouble.count {
        1 => "a message".to_owned(),
        count => format!("{count} messages"),
    };
    let what = match &*last.step {
        "denied" if is_of_messages => format!("had {messages} refused"),
        _ if is_of_messages => format!("lost {messages}"),
        "refused" => "was refused".to_owned(),
        "disconnected" => "was disconnected".to_owned(),
        "session_ended" => "lost its persistent session".to_owned(),
        "denied" if last.event.as_deref() == Some(EventKind::SubActionDisallow.name()) => {
            "was not allowed a subscription".to_owned()
        }
        "denied" => "had a request refused".to_owned(),
        "hint" => "met a behaviour that differs from Mosquitto".to_owned(),
        _ => "had a problem".to_owned(),
    };
    let mut text = if is_of_messages && trouble.count > 1 {
        format!(
            "{whose} {what} between {} and {}",
            trouble.first_at, last.at
        )
    } else {
        format!("{whose} {what} at {}", last.at)
    };
    let _ = write!(text, ": {}", cause_in_words(last));
    let code = last.reason_code.zip(last.reason.as_ref());
    let facts = [
        code.map(|(code, name)| format!("0x{code:02X} {name}")),
        last.topic.as_ref().map(|topic| format!("topic {topic:?}")),
        last.user.as_ref().map(|user| format!("user {user:?}")),
        last.address
            .as_ref()
            .map(|address| format!("from {address}")),
        (trouble.count > 1 && !is_of_messages)
            .then(|| format!("{} times since {}", trouble.count, trouble.first_at)),
    ];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    if !facts.is_empty() {
        let _ = write!(text, " ({})", facts.join(", "));
    }
    text + "."
}

/// The detail of an entry. The events of a failed publish have none, and their names tell a reader nothing.
fn cause_in_words(entry: &Happening) -> &str {
    let is_refused = entry.reason_code == Some(ReasonCode::QUOTA_EXCEEDED.0);
    match (entry.detail.as_deref(), entry.event.as_deref()) {
        (Some(detail), _) => detail,
        (None, Some("QOS0_DIST_ERROR" | "QOS1_DIST_ERROR" | "QOS2_DIST_ERROR")) => {
            if is_refused {
                "the broker refused the publish"
            } else {
                "the publish may not have reached its receivers"
            }
        }
        (None, Some(event)) => event,
        (None, None) => "no details",
    }
}

pub(super) const DORMANT: &str = "Give the right back within DormantSubscriptionSeconds, and the subscription works again. \
     A persistent session keeps its QoS 1 and 2 messages until then.";

const WITHHELD: &str = "Changed topic rules forbade these messages, and they are lost. If that was a mistake, correct the \
     rules. If `bifrust subscription list` no longer has the subscription, the client must also subscribe again. Only a \
     persistent session keeps such messages, with QoS 1 or 2, and only for DormantSubscriptionSeconds.";

const FULL_WHILE_DORMANT: &str = "A full queue drops the messages of dormant subscriptions first. Give the right back, \
     remove the subscription, or raise the limits of the queue.";

const SUBSCRIPTION_ENDED: &str = "The topic rules forbade the subscription for too long, and it does not return with the \
     right. Correct the rules; then let the client subscribe again, or run `bifrust subscription add`.";

/// What to do about messages that were dropped without an event.
fn of_drop(reason: &str) -> Option<&'static str> {
    Some(match reason {
        "offline_qos0" => OFFLINE_QOS0,
        "expired" => {
            "Publish with a longer Message Expiry Interval, or let the receiver read its messages sooner."
        }
        "disconnected" => {
            "Only a persistent session keeps messages while its client is offline. Use one, with QoS 1."
        }
        "refused" => "Publish less often, or raise the setting MsgPubPerSec or the tenant's quota.",
        _ if reason.starts_with("node_") => {
            "A node was down or overloaded; run `bifrust status`. A persistent session with QoS 1 keeps its messages meanwhile."
        }
        _ => return None,
    })
}

/// What to do about a topic that the rules deny to this client.
pub(super) fn no_permission(client_id: Option<&str>, user: Option<&str>) -> String {
    match why_placeholders_fail(client_id, user) {
        Some(why) => format!("Note that {why}. {NO_PERMISSION}"),
        None => NO_PERMISSION.to_owned(),
    }
}

/// What to do about an entry, in view of the names of its client.
pub(super) fn for_client(entry: &Happening) -> Option<String> {
    let advice = of(entry)?;
    Some(if advice == NO_PERMISSION {
        no_permission(entry.client_id.as_deref(), entry.user.as_deref())
    } else {
        advice.to_owned()
    })
}

/// What to do about an entry.
pub(super) fn of(entry: &Happening) -> Option<&'static str> {
    if entry.step == "hint" {
        return Some(
            "Turn on the named setting, unless other clients rely on the present behaviour.",
        );
    }
    // These drops share their events with those of slow receivers.
    if entry.drop_reason.as_deref() == Some("group_purged") {
        return Some(
            "An operator purged or deleted the group; the audit log says who. `bifrust group rewind` brings purged messages back \
             if the group keeps a history; otherwise only a backup has them.",
        );
    }
    if entry.drop_reason.as_deref() == Some("refused")
        && entry.step == "dropped"
        && entry
            .detail
            .as_ref()
            .is_some_and(|it| it.contains("answered with a reason code"))
    {
        return Some(
            "Check the receiver's log. A group that is declared with `bifrust group declare` keeps such messages.",
        );
    }
    if entry
        .detail
        .as_ref()
        .is_some_and(|it| it.starts_with(STALLED_MEMBER))
    {
        return Some(
            "Restart the client. With `bifrust group declare --ack-timeout`, the broker disconnects such a member.",
        );
    }
    if entry.drop_reason.as_deref() == Some("removed") {
        return Some("The audit log names the operator. Only a backup has the message.");
    }
    if entry.drop_reason.as_deref() == Some("withheld") {
        let is_overflow = entry.event.as_deref() == Some(EventKind::Overflowed.name());
        return Some(if is_overflow {
            FULL_WHILE_DORMANT
        } else {
            WITHHELD
        });
    }
    let Some(name) = entry.event.as_deref() else {
        return of_drop(entry.drop_reason.as_deref()?);
    };
    let kind = EventKind::ALL.iter().find(|kind| kind.name() == name)?;
    of_event(*kind, entry.reason_code, entry.detail.as_deref())
}

/// What to do about an event with this reason code and detail.
pub(super) fn of_event(
    kind: EventKind,
    reason_code: Option<u8>,
    detail: Option<&str>,
) -> Option<&'static str> {
    use EventKind as Kind;
    // These reasons share their events with takeovers and with users that are not allowed in.
    match reason_code.map(ReasonCode) {
        Some(ReasonCode::ADMINISTRATIVE_ACTION) => return Some(BY_OPERATOR),
        Some(ReasonCode::USE_ANOTHER_SERVER | ReasonCode::SERVER_MOVED) if kind == Kind::Kicked => {
            return Some(BY_OPERATOR);
        }
        Some(ReasonCode::BANNED) => {
            return Some(
                "Check that the tenant is not suspended (`bifrust tenant list`), and the client not banned (`bifrust ban list`).",
            );
        }
        _ => {}
    }
    let says = |words: &str| detail.is_some_and(|it| it.contains(words));
    let is_refused = reason_code == Some(ReasonCode::QUOTA_EXCEEDED.0);
    let is_of_certificate = says("the certificate");
    let has_ended = detail.is_some_and(|it| it.ends_with("after DormantSubscriptionSeconds"));
    Some(match kind {
        Kind::UnauthenticatedClient if is_of_certificate => {
            "Check that `bifrust ca list` has the issuer of the client's certificate, or that the client sends all \
             intermediate CAs up to a registered one. `bifrust ca show` has the last error."
        }
        Kind::UnauthenticatedClient | Kind::ReAuthFailed | Kind::EnhancedAuthAbortByClient => {
            "Check the client's user name and password, and that `bifrust user list` has the user in this tenant. With HTTP, JWT or \
             LDAP, the reason names the authenticator that refused it."
        }
        Kind::NotAuthorizedClient if says("the user is gone") => REVOKED_PASSWORD,
        Kind::NotAuthorizedClient
            if says("no longer accepted") || says("credentials have expired") =>
        {
            REVOKED_CREDENTIALS
        }
        Kind::NotAuthorizedClient if says("rules forbid") || says("publish the will") => {
            NO_PERMISSION
        }
        Kind::NotAuthorizedClient => {
            "Check that tenant and user exist, that the credentials have not expired or been revoked, that the user may use this client id, and that no other user has a persistent session \
             with this id. `bifrust client kick ID --end-session` ends such a session, and discards its queue."
        }
        Kind::AuthError | Kind::AccessControlError => {
            "The check of users or permissions failed or was overloaded. See the node's log; the client may try again."
        }
        Kind::IdentifierRejected => {
            "Use another client id. The setting MaxClientIdLength limits its length, and BindClientIds or bind_client_id ties it to a user name."
        }
        Kind::UnacceptedProtocolVer => {
            "Use another version of MQTT, or change the settings MQTT3Enabled, MQTT4Enabled and MQTT5Enabled."
        }
        Kind::Kicked => {
            "Another connection used the same client id. If this repeats, two devices share the id: give each its own."
        }
        Kind::Idle => {
            "The client hung or lost its network, or does not send PINGREQ in time. Check its keep alive, and that \
             firewalls and load balancers allow connections to be idle that long."
        }
        Kind::ClientChannelError | Kind::ChannelError | Kind::ConnectTimeout => {
            "The connection ended without DISCONNECT. Check the client's log, its network, and any proxy in between."
        }
        Kind::BadPacket | Kind::ProtocolError | Kind::ProtocolViolation => {
            "The client broke a rule of MQTT or exceeded a limit of the tenant. Correct the client, or raise the limit in \
             the tenant's settings."
        }
        Kind::InvalidTopic | Kind::InvalidTopicFilter => {
            "Correct the topic or filter. The settings MaxTopicLength, MaxTopicLevels and MaxTopicLevelLength limit it."
        }
        Kind::SubActionDisallow if has_ended => SUBSCRIPTION_ENDED,
        Kind::SubActionDisallow if says("declared group") => {
            "Subscribe with QoS 1. A member with QoS 0 would take messages without acknowledging them."
        }
        Kind::SubActionDisallow if says("join rule") => {
            "`bifrust group rules` shows who may join, and `bifrust group allow` changes that."
        }
        Kind::ByServer if says("ack_timeout") => {
            "The client hangs, or a job takes longer than the limit. Check its log, or raise the limit with `bifrust group declare --ack-timeout`."
        }
        Kind::PubActionDisallow | Kind::NoPubPermission | Kind::SubActionDisallow => NO_PERMISSION,
        Kind::ExceedReceivingLimit => {
            "The client must wait for acknowledgements. The setting ReceivingMaximum says how many may be outstanding."
        }
        Kind::ExceedPubRate => "Publish less often, or raise the setting MsgPubPerSec.",
        Kind::TooLargeSubscription | Kind::TooLargeUnsubscription => {
            "Send fewer filters in one packet, or raise the setting MaxTopicFiltersPerSub."
        }
        Kind::ResourceThrottled if says("low on memory") => LOW_MEMORY,
        Kind::ResourceThrottled if says("the queue of") => REFUSING_QUEUE,
        Kind::ResourceThrottled => {
            "Send smaller packets, or raise the settings MaxUserPayloadBytes and MaxLastWillBytes."
        }
        Kind::OutOfTenantResource => AT_QUOTA,
        Kind::MsgRetainedError if says("has reached its quota") => AT_QUOTA,
        Kind::OversizePacketDropped => {
            "Raise the Maximum Packet Size in the client's CONNECT, or send smaller messages."
        }
        Kind::Overflowed | Kind::SubStalled => FULL_QUEUE,
        Kind::Qos0Dropped | Kind::Qos1Dropped | Kind::Qos2Dropped => {
            "The receiver must stay connected and keep up. A persistent session with QoS 1 keeps its messages while the \
             disk has room."
        }
        Kind::MqttSessionStop if says("the disk is nearly full") => ENDED_FOR_ROOM,
        Kind::MqttSessionStop => {
            "To keep a session, connect without Clean Start and come back within the session expiry."
        }
        Kind::GroupFanoutThrottled
        | Kind::PersistentFanoutThrottled
        | Kind::PersistentFanoutBytesThrottled => "Raise that setting.",
        Kind::ServerRedirected => "The client must connect to another node.",
        Kind::Qos1DistError | Kind::Qos2DistError if is_refused => REFUSED_PUBLISH,
        Kind::ServerBusy
        | Kind::InboxTransientError
        | Kind::Qos0DistError
        | Kind::Qos1DistError
        | Kind::Qos2DistError
        | Kind::DistError
        | Kind::DeliverError
        | Kind::WillDistError
        | Kind::MatchError
        | Kind::MatchRetainError
        | Kind::MsgRetainedError => {
            "The broker was overloaded, short of disk space, or could not reach other nodes. Run `bifrust status`; the \
             client should try again. Beside other tenants, a higher weight lets this one have more work under way."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_by_changed_rules_are_not_blamed_on_a_slow_receiver() {
        for (event, reason, advice) in [
            (None, Some("withheld"), WITHHELD),
            (Some("QOS1_DROPPED"), Some("withheld"), WITHHELD),
            (Some("OVERFLOWED"), Some("withheld"), FULL_WHILE_DORMANT),
            (Some("SUB_ACTION_DISALLOW"), None, SUBSCRIPTION_ENDED),
        ] {
            let entry = serde_json::json!({
                "at": "", "node": "", "step": "dropped", "event": event, "drop_reason": reason,
                "detail": "a has ended after DormantSubscriptionSeconds",
            });
            assert_eq!(of(&serde_json::from_value(entry).unwrap()), Some(advice));
        }
    }

    #[test]
    fn a_denial_names_the_placeholder_that_the_client_cannot_use() {
        for (client_id, user, words) in [
            ("bob", "bob", "Check the topic rules"),
            ("bob/1", "bob", "Note that a rule with %c allows"),
            ("c", "a+b", "Note that a rule with %u allows"),
            ("a#", "a/b", "Note that a rule with %c or %u allows"),
        ] {
            let entry = serde_json::json!({
                "at": "", "node": "", "step": "denied", "event": EventKind::PubActionDisallow.name(),
                "client_id": client_id, "user": user,
            });
            let told = for_client(&serde_json::from_value(entry).unwrap()).unwrap();
            assert!(told.starts_with(words), "{told}");
        }
    }

    #[test]
    fn a_forbidden_subscription_is_named() {
        let trouble = serde_json::json!({
            "count": 1, "first_at": "noon", "at": "noon", "node": "", "step": "denied",
            "event": EventKind::SubActionDisallow.name(), "detail": "#",
        });
        assert_eq!(
            sentence("The client", &serde_json::from_value(trouble).unwrap()),
            "The client was not allowed a subscription at noon: #."
        );
    }

    #[test]
    fn a_publish_that_a_quota_refuses_is_not_blamed_on_overload() {
        let detail = Some("the tenant has reached its quota TotalRetainTopics");
        let told = of_event(EventKind::MsgRetainedError, None, detail);
        assert_eq!(told, Some(AT_QUOTA));
        let told = of_event(EventKind::Qos1DistError, Some(0x97), None);
        assert_eq!(told, Some(REFUSED_PUBLISH));
    }

    #[test]
    fn a_lack_of_room_is_not_blamed_on_the_client() {
        let full = "the queue of the session \"a\" is full, and its limits refuse publishers";
        let told = of_event(EventKind::ResourceThrottled, None, Some(full));
        assert_eq!(told, Some(REFUSING_QUEUE));
        let low = "the node is low on memory, so reading pauses";
        let told = of_event(EventKind::ResourceThrottled, None, Some(low));
        assert_eq!(told, Some(LOW_MEMORY));
        let ended = "the disk is nearly full";
        let told = of_event(EventKind::MqttSessionStop, None, Some(ended));
        assert_eq!(told, Some(ENDED_FOR_ROOM));
    }

    #[test]
    fn a_refused_publish_is_told_in_words() {
        let entry = serde_json::json!({
            "at": "", "node": "", "step": "dropped", "event": EventKind::Qos1DistError.name(), "reason_code": 0x97,
        });
        let entry: Happening = serde_json::from_value(entry).unwrap();
        assert_eq!(cause_in_words(&entry), "the broker refused the publish");
    }

    #[test]
    fn a_lost_login_or_right_gets_no_advice_to_end_the_session() {
        for (detail, advice) in [
            ("the user is gone or has another password", REVOKED_PASSWORD),
            (
                "the credentials are no longer accepted",
                REVOKED_CREDENTIALS,
            ),
            ("the credentials have expired", REVOKED_CREDENTIALS),
            ("the user's rules forbid a subscription", NO_PERMISSION),
            ("no permission to publish the will", NO_PERMISSION),
        ] {
            let told = of_event(EventKind::NotAuthorizedClient, Some(0x87), Some(detail));
            assert_eq!(told, Some(advice), "{detail}");
        }
    }
}
