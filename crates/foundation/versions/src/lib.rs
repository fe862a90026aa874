//! The cluster version that each feature needs.
//!
//! Each node announces the version of its program, and the *cluster version* is the highest one that all nodes
//! understand. Code that writes a new command, row or setting, or sends a new request, first compares the cluster
//! version with the feature's constant: `registry.cluster_version() >= bifrust_versions::AUDIT_LOG`.
//!
//! Add a new feature to the last group of the table. The groups of released versions never change.
//! A feature needs no further step to keep older programs from its data: [`FolderFormat`] follows the version.

mod formats;

pub use formats::{FolderFormat, backup_format, of_backup_format};

/// The cluster version that this program announces.
pub const CURRENT: u16 = 7;

/// The cluster version of the previous release, whose nodes can run in one cluster with this program.
pub const PREVIOUS: u16 = CURRENT - 1;

macro_rules! features {
    ($($version:literal => { $($name:ident: $description:literal,)* })*) => {
        $(const _: () = assert!($version <= CURRENT, "no cluster would reach this version");)*
        $($(#[doc = $description] pub const $name: u16 = $version;)*)*
    };
}

features! {
    // Development builds. Release 0.1.0 has version 1, as has each node with separate data.
    2 => {
        REPLICATION: "Nodes replicate their data.",
    }
    // Release 0.1.1
    3 => {
        REGISTRY_ITEMS: "The registry stores tenants, users, API keys and placement rules.",
        METERING: "The registry stores metering records.",
        OFFLINE_SESSION_CHANGES: "The API changes sessions that have no connection.",
    }
    // Release 0.2.0
    4 => {
        STORED_VERSION: "Nodes store the cluster version in their data folders.",
        MAINTENANCE: "The registry records nodes in maintenance, and nodes refuse a drain that would cost a majority.",
        MESSAGE_ORIGIN: "The setting `MessageOrigin`, and messages with an origin.",
        OBJECTS: "Objects of tenants, plans, labels, and the quotas that BifroMQ lacks.",
        SESSION_LIMITS: "Persistent sessions have their own limits.",
        RETAINED_REPLACE: "A retained message replaces one whose stamp is in the future.",
        RETAINED_RULE_OUT: "One query finds the filters that match no retained message.",
        REPLICA_CHECKS: "Replicas are compared by their digests.",
        ZONES: "Zones, and changes of the replication factor.",
        FITNESS: "Nodes probe their links, and an unfit node steps down.",
        PUBLISHED_LEADERS: "Nodes publish which services have leaders.",
        NODE_REPLACEMENT: "Leaders move the replicas of a replaced node at once.",
        MISSED_MESSAGES: "A node learns that it has missed messages.",
        REPEATED_MESSAGES: "A node recognises a live message that another node repeats.",
        ROUTE_BATCHES: "One command adds several routes.",
        WILL_ORDER: "A connection settles the wills of its client's earlier connections.",
    }
    // Release 0.3.0
    5 => {
        AUDIT_LOG: "The registry stores audit logs.",
        ROLLBACKS: "The cluster reconciles its data after a recovery or restore.",
        TOPIC_ROLES: "Topic roles, and the setting `DenyUnnamedDirection`.",
        IMPORTED_USERS: "Users with imported hashes or an `acl`, and the setting `ReplaceWeakHashes`.",
        HTTP_USAGE: "Quotas and metering of keys, API bytes and webhook bytes, and the metered sum of all tenants.",
        STRICT_AUTHORITIES: "`strict_certificates` and the other fields that authorities got with it.",
        SESSION_CERTIFICATES: "Sessions record their client's certificate.",
        LAST_CONNECTION: "Sessions and nodes record a client's address, and why its connection ended.",
        SESSION_SEARCH: "Ranges search their sessions for a part of a name.",
        QOS2_FINGERPRINTS: "The stored identifier of a QoS 2 publish has a hash of its message.",
        SHARED_PAYLOADS: "Queues share one copy of a large payload.",
        GROUP_BACKLOGS: "Messages move between the persistent members of a shared subscription.",
        INLINE_RETAINED: "A small retained message is stored in one row.",
        LOAD_SPREADING: "Ranges are split and moved by load, and split on request.",
        SUB_CLUSTERS: "Majorities are counted by the votes of each service instead of by all nodes.",
        HOST_COOKIE: "The console's cookie has the prefix `__Host-`.",
    }
    // Release 0.4.0
    6 => {
        VERSIONED_DATA: "Backups and the folders of single nodes have the format of their cluster version.",
        CHANNEL_WAKES: "Nodes wake their idle channels when a change of subscriptions begins.",
        HELD_LOGS: "Replicas hold log entries on disk for those that lag, and stage a snapshot in whole pieces.",
        PERIOD_SETTINGS: "The settings for the expiry of stored messages and for dormant subscriptions.",
        QUEUE_INDEX: "Persistent sessions keep dormant subscriptions, index the held and expiring messages of their queues, and page long queues, whose limits may be higher.",
        FORGOTTEN_PUBLISHERS: "Sessions delete their records of publishers in other ranges.",
        GROUP_QUEUES: "Groups have queues, and the setting `LimitGroupInflight` exists.",
        RESUME_WITH_SUBSCRIPTIONS: "The reply to the command that resumes a session has its subscriptions.",
        SESSION_EXTENSIONS: "An operator can raise the expiry of a session without a connection.",
        USER_SECRETS: "Users with a generated secret or a previous password.",
        CLIENT_BINDING: "Client ids can be bound to user names, a user's connections can be limited, and users without rules can be denied everything.",
        REBALANCE: "A node passes some of its clients on to other nodes.",
    }
    // Release 0.5.0
    7 => {
        OWN_MERGES: "The storage engine merges no tables by itself: the node decides when they are merged.",
    }
}
