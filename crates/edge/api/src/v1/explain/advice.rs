//! Puts entries of the history into words, and says what to do about each kind.

use std::fmt::Write as _;

use crate::types::{Happening, Trouble};
use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

pub(super) const NO_HISTORY: &str = "It may have disconnected normally, or use another tenant or client id. Failures before \
    CONNECT, such as a wrong port or a failed TLS handshake, have no client id: see the nodes' logs and the metric \
    bifrust_connections_refused_total. To watch the next attempt, run `bifrust trace --client ID`.";

pub(super) const FULL_QUEUE: &str = "The receiver is offline or slower than its publishers. Let it read faster, spread the \
    load with a shared subscription, or raise the settings SessionInboxSize and SessionInboxBytes. At the quota \
    TotalPersistentSessionSpaceBytes, a queue is full at 64 KiB.";

pub(super) const NO_PERMISSION: &str = "Check the topic rules of the client's user or token, and add one that allows the topic. With the tenant's setting \
     DenyUnnamedDirection, rules for only one direction allow nothing in the other.";

const BY_OPERATOR: &str = "An operator caused this; the audit log says who. The client may connect again unless its tenant \
    is suspended.";

/// One sentence about trouble; `whose` is its subject, such as "The client".
pub(super) fn sentence(whose: &str, trouble: &Trouble) -> String {
    let last = &trouble.last;
    let what = match &*last.step {
        "refused" => "was refused",
        "disconnected" => "was disconnected",
        "session_ended" => "lost its stored session",
        "denied" => "had a request refused",
        "dropped" => "lost a message",
        _ => "had a problem",
    };
    let mut text = format!("{whose} {what} at {}", last.at);
    let cause = last.detail.as_ref().or(last.event.as_ref());
    let _ = write!(text, ": {}", cause.map_or("no details", String::as_str));
    let code = last.reason_code.zip(last.reason.as_ref());
    let facts = [
        code.map(|(code, name)| format!("0x{code:02X} {name}")),
        last.topic.as_ref().map(|topic| format!("topic {topic:?}")),
        last.user.as_ref().map(|user| format!("user {user:?}")),
        last.address
            .as_ref()
            .map(|address| format!("from {address}")),
        (trouble.count > 1).then(|| format!("{} times since {}", trouble.count, trouble.first_at)),
    ];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    if !facts.is_empty() {
        let _ = write!(text, " ({})", facts.join(", "));
    }
    text + "."
}

/// What to do about an entry.
pub(super) fn of(entry: &Happening) -> Option<&'static str> {
    use EventKind as Kind;
    let name = entry.event.as_deref()?;
    let kind = EventKind::ALL.iter().find(|kind| kind.name() == name)?;
    // These reasons share their events with takeovers and with users that are not allowed in.
    match entry.reason_code.map(ReasonCode) {
        Some(ReasonCode::ADMINISTRATIVE_ACTION) => return Some(BY_OPERATOR),
        Some(ReasonCode::USE_ANOTHER_SERVER | ReasonCode::SERVER_MOVED)
            if *kind == Kind::Kicked =>
        {
            return Some(BY_OPERATOR);
        }
        Some(ReasonCode::BANNED) => {
            return Some(
                "Check that the tenant is not suspended (`bifrust tenant list`), and the client not banned (`bifrust ban list`).",
            );
        }
        _ => {}
    }
    let is_of_certificate =
        (entry.detail.as_ref()).is_some_and(|it| it.contains("the certificate"));
    Some(match kind {
        Kind::UnauthenticatedClient if is_of_certificate => {
            "Check that `bifrust authority list` has the issuer of the client's certificate, or that the client sends all \
             intermediate authorities up to a registered one. `bifrust authority show` has the last error."
        }
        Kind::UnauthenticatedClient | Kind::ReAuthFailed | Kind::EnhancedAuthAbortByClient => {
            "Check the client's user name and password, and that `bifrust user list` has the user in this tenant. With HTTP, JWT or \
             LDAP, the reason names the method that refused it."
        }
        Kind::NotAuthorizedClient => {
            "Check that tenant and user exist, that the credentials have not expired, that the user may use this client id, and that no other user has a stored session \
             with this id. `bifrust client kick ID --end-session` ends such a session."
        }
        Kind::AuthError | Kind::AccessControlError => {
            "The check of users or permissions failed or was overloaded. See the node's log; the client may try again."
        }
        Kind::IdentifierRejected => {
            "Use another client id; the setting MaxClientIdLength limits its length."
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
        Kind::PubActionDisallow | Kind::NoPubPermission | Kind::SubActionDisallow => NO_PERMISSION,
        Kind::ExceedReceivingLimit => {
            "The client must wait for acknowledgements. The setting ReceivingMaximum says how many may be outstanding."
        }
        Kind::ExceedPubRate => "Publish less often, or raise the setting MsgPubPerSec.",
        Kind::TooLargeSubscription | Kind::TooLargeUnsubscription => {
            "Send fewer filters in one packet, or raise the setting MaxTopicFiltersPerSub."
        }
        Kind::ResourceThrottled => {
            "Send smaller packets, or raise the settings MaxUserPayloadBytes and MaxLastWillBytes."
        }
        Kind::OutOfTenantResource => "Raise the tenant's quota, or use less of it.",
        Kind::OversizePacketDropped => {
            "Raise the Maximum Packet Size in the client's CONNECT, or send smaller messages."
        }
        Kind::Overflowed | Kind::SubStalled => FULL_QUEUE,
        Kind::Qos0Dropped | Kind::Qos1Dropped | Kind::Qos2Dropped => {
            "The receiver must stay connected and keep up. A persistent session with QoS 1 keeps its messages; the setting \
             SessionInboxSize limits each queue."
        }
        Kind::MqttSessionStop => {
            "To keep a session, connect without Clean Start and come back within the session expiry."
        }
        Kind::GroupFanoutThrottled
        | Kind::PersistentFanoutThrottled
        | Kind::PersistentFanoutBytesThrottled => "Raise that setting.",
        Kind::ServerRedirected => "The client must connect to another node.",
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
