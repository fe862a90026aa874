//! The table of all tenant settings.
//!
//! A row has a setting's text, cluster version, name, field, type, default and bounds. The config, the API, the commands
//! and the reference all read this table, so a new setting needs only its row and its use.
//!
//! Add a new row at the end, with the cluster version of the coming release. The registry then refuses the setting, and
//! holds back its value in the config, until all nodes know it. A restriction that is off by default also belongs into
//! [`Settings::with_safeguards_of`]. A row that goes moves to [`RETIRED`].

use std::sync::LazyLock;

use super::value::Value;
use super::{
    Durability, ForbiddenPublish, KnownSetting, RetiredSetting, SettingRow, optional_limit,
};

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $(#[serde($($serde:tt)*)])?
        $version:literal $name:literal $field:ident: $kind:ty = $default:expr $(, $range:expr)?;
    )+) => {
        /// The settings of one tenant. Use one snapshot for related decisions, since the settings may change.
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields, default)]
        #[non_exhaustive]
        pub struct Settings {
            $($(#[doc = $doc])+ #[serde(rename = $name)] $(#[serde($($serde)*)])? pub $field: $kind,)+
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        pub(super) static ROWS: LazyLock<Vec<SettingRow>> = LazyLock::new(|| vec![$(
            SettingRow {
                known: KnownSetting {
                    name: $name,
                    takes: <$kind>::takes(None$(.or(Some($range)))?),
                    help: concat!($($doc),+),
                },
                version: $version,
                get: |settings| settings.$field.get(),
                set: |settings, value| settings.$field.set(value),
            },
        )+]);
    };
}

settings! {
    /// Accept MQTT 3.1.
    1 "MQTT3Enabled" mqtt3_enabled: bool = true;
    /// Accept MQTT 3.1.1.
    1 "MQTT4Enabled" mqtt4_enabled: bool = true;
    /// Accept MQTT 5.0.
    1 "MQTT5Enabled" mqtt5_enabled: bool = true;
    /// Bytes of a topic name or filter.
    1 "MaxTopicLength" max_topic_length: u32 = 4096, 1..=16_384;
    /// Levels of a topic name or filter.
    1 "MaxTopicLevels" max_topic_levels: u32 = 256, 1..=1024;
    /// Bytes of one level.
    1 "MaxTopicLevelLength" max_topic_level_length: u32 = 4096, 1..=16_384;
    /// Bytes of a client id.
    1 "MaxClientIdLength" max_client_id_length: u32 = 1024, 23..=8192;
    /// Bytes of a whole packet from a client.
    1 "MaxUserPayloadBytes" max_user_payload_bytes: u32 = 1 << 20, 1 << 10..=256 << 20;
    /// Bytes of a will.
    1 "MaxLastWillBytes" max_last_will_bytes: u32 = 64 << 10, 1..=256 << 20;
    /// Filters in one SUBSCRIBE or UNSUBSCRIBE.
    1 "MaxTopicFiltersPerSub" max_topic_filters_per_sub: u32 = 1000, 1..=65_535;
    /// Subscriptions of one session.
    1 "MaxTopicFiltersPerInbox" max_topic_filters_per_inbox: u32 = 10_000, 1..=1_000_000;
    /// Publishes per second and connection above which reading slows; 0 is off.
    1 "MsgPubPerSec" msg_pub_per_sec: u32 = 0, 0..=1_000_000;
    /// Bytes per second read from a connection; 0 is off.
    1 "InBoundBandWidth" in_bound_band_width: u64 = 0, 0..=1 << 40;
    /// Bytes per second written to a connection; 0 is off.
    1 "OutBoundBandWidth" out_bound_band_width: u64 = 0, 0..=1 << 40;
    /// QoS 1 and 2 publishes that a client may have in flight.
    1 "ReceivingMaximum" receiving_maximum: u32 = 1000, 1..=65_535;
    /// The most messages in flight to a client without Receive Maximum. Below this bound, their number follows the client's
    /// pace.
    1 "MaxInflight" max_inflight: u32 = 65_535, 1..=65_535;
    /// Accepted and ignored: nothing is resent on a live connection.
    1 "MaxResendTimes" max_resend_times: u32 = 3;
    /// Accepted and ignored: nothing is resent on a live connection.
    1 "ResendTimeoutSeconds" resend_timeout_seconds: u32 = 10;
    /// Accepted and ignored: the client's Receive Maximum applies.
    1 "MinSendPerSec" min_send_per_sec: u32 = 8;
    /// Messages queued for one session. With none, a stored queue grows while the disk has room; a queue in memory, and one
    /// that gets QoS 0, has 10,000.
    #[serde(with = "optional_limit")]
    1 "SessionInboxSize" session_inbox_size: Option<u32> = None, 1..=2_000_000_000;
    /// Bytes queued for one session. With none, a stored queue grows while the disk has room; a queue in memory, and one
    /// that gets QoS 0, has 64 MiB.
    #[serde(with = "optional_limit")]
    1 "SessionInboxBytes" session_inbox_bytes: Option<u64> = None, 64 << 10..=1 << 50;
    /// Queue QoS 0 messages for an offline persistent session.
    1 "QoS0OfflineQueue" qos0_offline_queue: bool = false;
    /// When the queue is full, drop the oldest QoS 0 message instead of the newest.
    1 "QoS0DropOldest" qos0_drop_oldest: bool = true;
    /// Maximum session expiry.
    1 "MaxSessionExpirySeconds" max_session_expiry_seconds: u32 = 365 * 86_400;
    /// Minimum session expiry, unless the client asks for 0.
    1 "MinSessionExpirySeconds" min_session_expiry_seconds: u32 = 0;
    /// Expiry of a v3 session with clean session 0. With none, it is 30 days, and MaxSessionExpirySeconds once the session
    /// has been resumed.
    #[serde(with = "optional_limit")]
    1 "V3SessionExpirySeconds" v3_session_expiry_seconds: Option<u32> = None;
    /// Minimum keep alive, unless the client asks for 0.
    1 "MinKeepAliveSeconds" min_keep_alive_seconds: u32 = 0, 0..=65_535;
    /// Maximum keep alive of an MQTT 5 client; 0 is no limit.
    1 "MaxKeepAliveSeconds" max_keep_alive_seconds: u32 = 0, 0..=65_535;
    /// Retained messages sent for one subscription; none is unlimited.
    #[serde(with = "optional_limit")]
    1 "RetainMessageMatchLimit" retain_message_match_limit: Option<u32> = None, 1..=1 << 31;
    /// Topic aliases that a client may use. Also limits the aliases of the broker, which uses up to
    /// 256.
    1 "MaxTopicAlias" max_topic_alias: u32 = 32, 0..=65_535;
    /// Connected members of one shared group. With absent members, it may have ten times as many.
    1 "MaxSharedGroupMembers" max_shared_group_members: u32 = 1000, 1..=100_000;
    /// Maximum number of shared subscriptions that get one message. Declared groups do not count.
    1 "MaxGroupFanout" max_group_fanout: u32 = 1000, 1..=100_000;
    /// Treat an error of the permission check as allowed.
    1 "ByPassPermCheckError" by_pass_perm_check_error: bool = false;
    /// Drop wills when the node stops gracefully.
    1 "NoLWTWhenServerShuttingDown" no_lwt_when_server_shutting_down: bool = false;
    /// Check payloads that say they are UTF-8.
    1 "PayloadFormatValidationEnabled" payload_format_validation_enabled: bool = true;
    /// What happens when a v3 client publishes without permission.
    1 "ForbiddenPublishV3" forbidden_publish_v3: ForbiddenPublish = ForbiddenPublish::Close;
    /// What an acknowledgement of a queued message waits for on a single node. The memory values also sync retained
    /// QoS 0 messages after 60 s instead of 5 s. A cluster always waits for the sync.
    1 "Durability" durability: Durability = Durability::QuorumFsync;
    /// Accepted and ignored: each sink says which events it wants.
    1 "DebugModeEnabled" debug_mode_enabled: bool = false;
    /// No persistent sessions at all.
    1 "ForceTransient" force_transient: bool = false;
    /// Retained messages allowed.
    1 "RetainEnabled" retain_enabled: bool = true;
    /// Filters with wildcards allowed.
    1 "WildcardSubscriptionEnabled" wildcard_subscription_enabled: bool = true;
    /// Subscription identifiers allowed.
    1 "SubscriptionIdentifierEnabled" subscription_identifier_enabled: bool = true;
    /// Shared subscriptions allowed.
    1 "SharedSubscriptionEnabled" shared_subscription_enabled: bool = true;
    /// Highest QoS to publish with.
    1 "MaximumQoS" maximum_qos: u32 = 2, 0..=2;
    /// Maximum number of persistent sessions that get one message.
    1 "MaxPersistentFanout" max_persistent_fanout: u32 = i32::MAX as u32, 1..=i32::MAX as u64;
    /// Bytes that one published message may take in all persistent sessions together.
    1 "MaxPersistentFanoutBytes" max_persistent_fanout_bytes: u64 = i64::MAX as u64, 1..=i64::MAX as u64;
    /// Record the origin of each message, for subscribers that ask for it.
    4 "MessageOrigin" message_origin: bool = false;
    /// After a user's login, replace its imported password hash with argon2id if that hash is quick to crack. Turn it off
    /// only for a large fleet with long random passwords, whose logins argon2id would slow down.
    5 "ReplaceWeakHashes" replace_weak_hashes: bool = true;
    /// A client's id must be its user name, or its user name with a slash and any further text.
    6 "BindClientIds" bind_client_ids: bool = false;
    // Longer beats would save little more, and would lengthen the time in which acknowledgements are not stored.
    /// A cluster stores the messages of clients that publish rarely together, once in this period. This saves CPU time and
    /// writes, and delays each such message by up to the period.
    #[serde(with = "optional_limit")]
    6 "TelemetryBeatMilliseconds" telemetry_beat_ms: Option<u8> = None, 1..=100;
    /// Maximum number of connections of each user in the whole cluster.
    #[serde(with = "optional_limit")]
    6 "MaxUserConnections" max_user_connections: Option<u32> = None, 1..=u32::MAX as u64;
    /// How long a subscription stays dormant after the topic rules have forbidden it; 0 ends it at once.
    6 "DormantSubscriptionSeconds" dormant_subscription_seconds: u32 = 86_400;
    /// Expiry of a message in a persistent session's queue if its publisher sets none.
    #[serde(with = "optional_limit")]
    6 "DefaultQueuedExpirySeconds" default_queued_expiry_seconds: Option<u32> = None, 1..=u32::MAX as u64;
    /// Longest expiry of a message in a persistent session's queue.
    #[serde(with = "optional_limit")]
    6 "MaxQueuedExpirySeconds" max_queued_expiry_seconds: Option<u32> = None, 1..=u32::MAX as u64;
    /// Expiry of a retained message if its publisher sets none.
    #[serde(with = "optional_limit")]
    6 "DefaultRetainedExpirySeconds" default_retained_expiry_seconds: Option<u32> = None, 1..=u32::MAX as u64;
    /// Longest expiry of a retained message.
    #[serde(with = "optional_limit")]
    6 "MaxRetainedExpirySeconds" max_retained_expiry_seconds: Option<u32> = None, 1..=u32::MAX as u64;
    /// Refuse topics, wills, properties, client ids and user names with control characters or Unicode non-characters, which
    /// disconnect some subscribers.
    7 "RefuseControlCharacters" refuse_control_characters: bool = true;
}

pub(super) const RETIRED: &[RetiredSetting] = &[
    RetiredSetting {
        name: "DenyUnnamedDirection",
        value: true,
        step: "a direction without topic rules allows no topic; give rules for both directions to the clients that need them",
    },
    RetiredSetting {
        name: "LimitGroupInflight",
        value: true,
        step: "MaxInflight limits every client without Receive Maximum; let a member that needs more messages at once send a \
               Receive Maximum",
    },
    RetiredSetting {
        name: "CopyPerSubscriptionId",
        value: true,
        step: "each subscription identifier gets its own copy of a message; give overlapping subscriptions the same \
               identifier, or none, if the client needs one copy",
    },
];
