//! Code that compiled against the release a8edb4e still compiles. This file builds and takes apart each public type of
//! `bifrust-node`, `bifrust-plugin-api` and `bifrust-model`, and each type that they expose, and implements each trait.
//!
//! If it no longer compiles, a released type has got a field, a variant or `#[non_exhaustive]`. Undo that, and use a new
//! type or a default method instead. Only add to the lists here, at a release.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

type Text = &'static str;

/// Stands for a value in code that is only compiled.
fn any<T>() -> T {
    unreachable!("this code never runs")
}

/// A struct literal and a pattern without `..` for each struct.
macro_rules! structs {
    ($($name:ty { $($field:tt: $kind:ty),* })*) => {$(
        const _: fn() = || {
            type Released = $name;
            let value = Released { $($field: any::<$kind>()),* };
            let Released { $($field: _),* } = value;
        };
    )*};
}

/// A literal of each variant, and a match without a wildcard, for each enum.
macro_rules! enums {
    ($($name:ty {
        $($variant:ident $(($($part:ty),*))? $({ $($field:ident: $kind:ty),* })?),*
    })*) => {$(
        const _: fn() = || {
            type Released = $name;
            $(let _: Released = Released::$variant $(($(any::<$part>()),*))? $({ $($field: any::<$kind>()),* })?;)*
            match any::<Released>() {
                $(Released::$variant { .. } => {})*
            }
        };
    )*};
}

/// Types with private fields may get more of them, but keep their names and may still be shared between threads.
macro_rules! opaque {
    ($($name:ty),*) => {
        const _: fn() = || {$(
            let _: &(dyn Send + Sync) = &any::<$name>();
        )*};
    };
}

mod model {
    use std::num::NonZeroU32;
    use std::ops::RangeInclusive;

    use bifrust_model::*;

    use super::*;

    structs! {
        ClientInfo {
            tenant: TenantName, user: Option<Arc<str>>, client: ClientId, peer: Option<SocketAddr>, protocol: Protocol
        }
        DriftError { ahead_ms: u64 }
        Event {
            kind: EventKind, at: Hlc, tenant: Option<TenantName>, client: Option<Arc<ClientInfo>>,
            peer: Option<SocketAddr>, topic: Option<Topic>, reason: Option<u8>, detail: String
        }
        Hlc { 0: u64 }
        Incarnation { 0: u64 }
        KnownSetting { name: Text, takes: SettingTakes, help: Text }
        Message {
            topic: Topic, payload: Bytes, qos: Qos, retain: bool, stamp: Hlc, expiry_seconds: Option<u32>,
            properties: Bytes, publisher: ClientId
        }
        NodeId { 0: u128 }
        NodeRef { id: NodeId, incarnation: Incarnation }
        SessionKey { tenant: TenantNumber, client: ClientId }
        Settings {
            mqtt3_enabled: bool, mqtt4_enabled: bool, mqtt5_enabled: bool, max_topic_length: u32, max_topic_levels: u32,
            max_topic_level_length: u32, max_client_id_length: u32, max_user_payload_bytes: u32,
            max_last_will_bytes: u32, max_topic_filters_per_sub: u32, max_topic_filters_per_inbox: u32,
            msg_pub_per_sec: u32, in_bound_band_width: u64, out_bound_band_width: u64, receiving_maximum: u32,
            max_inflight: u32, max_resend_times: u32, resend_timeout_seconds: u32, min_send_per_sec: u32,
            session_inbox_size: u32, session_inbox_bytes: u64, qos0_offline_queue: bool, qos0_drop_oldest: bool,
            max_session_expiry_seconds: u32, min_session_expiry_seconds: u32, v3_session_expiry_seconds: u32,
            min_keep_alive_seconds: u32, max_keep_alive_seconds: u32, retain_message_match_limit: Option<u32>,
            max_topic_alias: u32, max_shared_group_members: u32, max_group_fanout: u32, by_pass_perm_check_error: bool,
            no_lwt_when_server_shutting_down: bool, payload_format_validation_enabled: bool,
            forbidden_publish_v3: ForbiddenPublish, durability: Durability, debug_mode_enabled: bool,
            force_transient: bool, retain_enabled: bool, wildcard_subscription_enabled: bool,
            subscription_identifier_enabled: bool, shared_subscription_enabled: bool, maximum_qos: u32,
            max_persistent_fanout: u32, max_persistent_fanout_bytes: u64
        }
        Subscription { filter: TopicFilter, options: SubscriptionOptions }
        SubscriptionOptions {
            qos: Qos, no_local: bool, retain_as_published: bool, retain_handling: RetainHandling, id: Option<NonZeroU32>
        }
        Tenant { number: TenantNumber, name: TenantName, settings: arc_swap::ArcSwap<Settings> }
        TenantAndUser<'static> { tenant: TenantName, user: Text }
        TenantNumber { 0: u64 }
        TopicLimits { length: usize, levels: usize, level_length: usize }
        record::MessageRecord {
            topic: String, payload: Bytes, flags: u32, stamp: u64, expiry_seconds: Option<u32>, properties: Bytes,
            publisher: String
        }
    }

    enums! {
        ClientIdError { Empty, TooLong, Nul }
        Durability { QuorumFsync, QuorumMemory, LeaderMemory }
        EventKind {
            AuthError, UnauthenticatedClient, NotAuthorizedClient, ChannelError, EnhancedAuthAbortByClient,
            ReAuthFailed, ConnectTimeout, IdentifierRejected, ProtocolError, UnacceptedProtocolVer, ClientConnected,
            MqttSessionStart, MqttSessionStop, OversizePacketDropped, SubStalled, BadPacket, ByClient, ByServer,
            ServerRedirected, ServerBusy, ResourceThrottled, ClientChannelError, Idle, InboxTransientError,
            InvalidTopic, InvalidTopicFilter, Kicked, NoPubPermission, ProtocolViolation, ExceedReceivingLimit,
            ExceedPubRate, TooLargeSubscription, TooLargeUnsubscription, PubActionDisallow, SubActionDisallow,
            AccessControlError, WillDisted, WillDistError, Qos0DistError, Qos1DistError, Qos2DistError, Qos0Dropped,
            Qos1Dropped, Qos2Dropped, SubAcked, UnsubAcked, MsgRetained, RetainMsgCleared, MsgRetainedError,
            MatchRetainError, DistError, DeliverError, PersistentFanoutThrottled, PersistentFanoutBytesThrottled,
            GroupFanoutThrottled, MatchError, UnmatchError, Overflowed, OutOfTenantResource, ClockDrift
        }
        Expiry { Never, Left(u32), Expired }
        FilterError { Empty, Nul, MisplacedMultiLevel, MisplacedSingleLevel, BadShare }
        FilterScope<'static> { Plain, Share(Text), OrderedShare(Text) }
        ForbiddenPublish { Close, Ack }
        Protocol { V31, V311, V5 }
        Qos { AtMostOnce, AtLeastOnce, ExactlyOnce }
        RetainHandling { Send, SendIfNew, DoNotSend }
        SettingError {
            OutOfRange { name: Text, value: u64, min: u64, max: u64 }, Contradiction { lower: Text, upper: Text }
        }
        SettingTakes { Switch, Number(RangeInclusive<u64>), Limit(RangeInclusive<u64>), Word(&'static [Text]) }
        TopicError {
            Empty, Wildcard, Nul, TooLong { actual: usize, max: usize }, TooDeep { max: usize },
            LevelTooLong { max: usize }
        }
        levels::Step { Matches, Skip, End }
        record::RecordError { Empty, Newer { found: u8, supported: u8 }, Damaged(prost::DecodeError), Invalid(Text) }
    }

    opaque! { ClientId, HybridClock, TenantName, TenantNameError, Topic, TopicFilter, levels::FilterLevels<'static> }
}

mod plugin_api {
    use bifrust_model::{ClientInfo, Event, Protocol, Qos, Settings, Tenant, TenantName};
    use bifrust_plugin_api::*;

    use super::*;

    structs! {
        AuthRequest {
            credentials: Credentials, client_id: String, peer: SocketAddr, protocol: Protocol,
            listener_tenant: Option<TenantName>, tls: Option<PeerTls>, methods: Vec<AuthMethod>
        }
        Credentials { user_name: Option<String>, password: Option<Bytes> }
        DefaultSettings { 0: Arc<Settings> }
        ExchangeRequest {
            method: String, data: Option<Bytes>, state: Option<Bytes>, connect: AuthRequest, current: Option<Granted>
        }
        Granted { tenant: TenantName, user: Option<Arc<str>> }
        Meter { name: Text, help: Text, labels: Vec<(Text, String)> }
        NoMeters {}
        NoRedirect {}
        PeerCertificate {
            common_name: Option<String>, organization: Option<String>, organizational_unit: Option<String>,
            dns_names: Vec<String>, emails: Vec<String>, uris: Vec<String>, der: Bytes
        }
        PeerTls { server_name: Option<String>, version: String, cipher: String, certificate: Option<PeerCertificate> }
        Redirect { is_permanent: bool, reference: Option<String> }
        Unlimited {}
    }

    enums! {
        Action<'static> {
            Publish { topic: Text, qos: Qos, retain: bool }, Subscribe { filter: Text, qos: Qos },
            Unsubscribe { filter: Text }
        }
        Answer<u8> { Now(u8), Later(Later<u8>) }
        AuthError { Busy, Failed(String) }
        AuthMethod { Certificate, Password, Anonymous }
        Exchanged { Challenge { data: Bytes, state: Bytes }, Granted { granted: Granted, data: Option<Bytes> } }
        Refusal { BadUserOrPassword, NotAuthorized, Banned, BadMethod }
        Resource { TotalConnections, TotalConnectPerSecond, TotalPersistentSessions, TotalRetainTopics }
        Review { Same, NewRules, Revoked }
    }

    opaque! { Counter, EventSet, Events, Gauge, Histogram }

    /// Has only the methods that a8edb4e requires.
    pub(crate) struct Plugin;

    impl Auth for Plugin {
        fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
            let granted = Granted {
                tenant: TenantName::new("plugin").expect("a valid name"),
                user: request.credentials.user_name.map(Into::into),
            };
            Answer::Now(Ok(Ok(granted)))
        }

        fn access(&self, _: &Arc<ClientInfo>, _: Action<'_>) -> Answer<Access> {
            Answer::Now(Ok(true))
        }

        fn version(&self) -> u64 {
            0
        }
    }

    impl Balancer for Plugin {
        fn redirect(&self, _: &ClientInfo) -> Option<Redirect> {
            None
        }
    }

    impl EventSink for Plugin {
        fn interests(&self) -> EventSet {
            EventSet::ALL
        }

        fn accept(&self, _: &Event) {}
    }

    impl Meters for Plugin {
        fn counter(&self, _: Meter) -> Counter {
            Counter::default()
        }

        fn gauge(&self, _: Meter) -> Gauge {
            Gauge::default()
        }

        fn histogram(&self, _: Meter) -> Histogram {
            Histogram::default()
        }
    }

    impl Quotas for Plugin {
        fn has(&self, _: &Tenant, _: Resource) -> bool {
            true
        }
    }

    impl SettingsSource for Plugin {
        fn settings(&self, _: &TenantName) -> Arc<Settings> {
            Arc::default()
        }

        fn version(&self) -> u64 {
            0
        }
    }

    const _: &dyn Meters = &Plugin;
}

mod config {
    use std::time::Duration;

    use bifrust_api::Access;
    use bifrust_cluster::ClusterKey;
    use bifrust_kv::Placement;
    use bifrust_model::{Settings, TenantName};
    use bifrust_node::config::*;
    use bifrust_node::memory::Memory;

    use super::*;

    structs! {
        Config {
            data: PathBuf, listeners: Vec<Listener>, advertised: HashMap<SocketAddr, Advertised>,
            tcp_keep_alive: Option<TcpKeepAlive>, api: Option<SocketAddr>, api_access: Access,
            api_tls: Option<TlsFiles>, cluster: Option<Cluster>, log: Log, sys: Option<Sys>, export: Export, auth: Auth,
            first_user: Option<FirstUser>, chains: Chains, limits: Limits, memory: Memory, storage: Storage,
            settings: Settings, tenants: HashMap<TenantName, Settings>, tenants_must_exist: bool, is_dev: bool,
            is_unsynced_for_tests: bool
        }
        Access { hosts: Vec<String>, requests_per_second: u32, audit_file: Option<PathBuf>, is_dev: bool }
        Auth { file: PathBuf, threads: usize, queue_max: usize }
        ClientFiles { authorities: PathBuf, revoked: Option<PathBuf>, is_required: bool }
        Cluster {
            key: ClusterKey, bind: SocketAddr, advertise: SocketAddr, seeds: Vec<String>, expect: Option<u16>,
            times: ClusterTimes, encryption: Encryption, certificates: Option<ClusterFiles>, placement: Placement
        }
        ClusterFiles { cert: PathBuf, key: PathBuf, authorities: PathBuf, name: String }
        ClusterTimes { probe: Duration, suspicion: Duration, announce: Duration }
        Documented { key: String, takes: String, help: String, default: Option<String> }
        Flags {
            data: Option<PathBuf>, tcp: Option<String>, ws: Option<String>, tls: Option<String>, wss: Option<String>,
            cert: Option<PathBuf>, key: Option<PathBuf>, api: Option<String>, is_dev: bool, is_dev_insecure: bool
        }
        HostFiles { name: String, identity: Option<IdentityFiles>, tenant: Option<TenantName> }
        IdentityFiles { cert: PathBuf, key: PathBuf }
        Limits {
            shards: usize, max_tenants: u64, connect_timeout_seconds: u64, publish_timeout_seconds: u64,
            stop_seconds: u64
        }
        Listener {
            transport: Transport, address: SocketAddr, tenant: Option<TenantName>,
            certificate_tenant: Option<CertificateTenant>, auth: Vec<AuthMethod>, max_connections: usize,
            tls: Option<TlsFiles>, proxies: Proxies, websocket: WebSocketRules
        }
        Loaded { config: Config, warnings: Problems, effective: Vec<Effective> }
        Log { format: LogFormat, level: String, has_connections: bool }
        Memory {
            limit: u64, blocks: u64, memtables: u64, matches: u64, gaps: u64, sessions: u64, commands: u64, stores: u64,
            mailbox: u64, results: u64, queues: u64
        }
        Problem { place: Place, key: String, message: String }
        Problems { 0: Vec<Problem> }
        Proxies { trusted: Vec<Network>, has_header: bool, has_forwarded_for: bool }
        Sources { file: Option<(PathBuf, String)>, environment: Vec<(String, String)>, flags: Flags }
        Storage { cache_bytes: u64, memtable_bytes: u64, journal_bytes: u64, free_bytes_min: Option<u64> }
        Sys { tenant: TenantName, interval_seconds: u64 }
        TcpKeepAlive { idle: Duration, interval: Duration, probes: u32 }
        TlsFiles { default: IdentityFiles, hosts: Vec<HostFiles>, clients: Option<ClientFiles>, is_tls13_only: bool }
        WebSocketRules { allowed_origins: Vec<String>, needs_protocol: bool }
    }

    enums! {
        CertificateTenant { CommonName, Organization, OrganizationalUnit }
        Encryption { BeyondLoopback, Always, Never }
        LogFormat { Text, Json }
        Place { Line(PathBuf, usize), Environment(String), Flag(Text), Default }
        Placement { All, Only(Vec<String>), None }
        Transport { Tcp, Tls, Ws, Wss }
    }

    opaque! { Advertised, Chains, Effective, Export, FirstUser, Network, Options }

    const _: fn(Effective) -> (String, Option<String>, Place) = |it| (it.key, it.value, it.place);
    const _: fn(&Sources) -> Result<Loaded, Problems> = Sources::load;
}

mod node {
    use std::error::Error;
    use std::io;
    use std::time::Duration;

    use bifrust_kv::backup;
    use bifrust_model::TenantName;
    use bifrust_model::record::RecordError;
    use bifrust_node::*;
    use bifrust_providers::UserFileError;
    use bifrust_storage::{Id, Manifest, OpenError, StorageError};

    use super::plugin_api::Plugin;
    use super::*;

    structs! {
        Restored { backup: backup::Header, totals: backup::Totals, node: Manifest, users: Users }
        RestoredTenant {
            sessions: u64, existing: u64, expired: u64, subscriptions: u64, subscriptions_left_out: u64, messages: u64,
            messages_left_out: u64, retained: u64, retained_newer: u64, too_large: u64
        }
        Manifest { format_version: u64, cluster_id: Id, node_id: Id, incarnation: u64 }
        backup::Header {
            id: String, program: String, cluster: String, node: String, made_ms: u64, ranges: Vec<backup::RangeHeader>,
            users: Option<String>, node_ms: u64
        }
        backup::RangeHeader {
            service: String, id: u64, start: Bytes, end: Option<Bytes>, applied: u64, keyspaces: Vec<String>
        }
        backup::Totals { pieces: u64, rows: u64, bytes: u64 }
    }

    enums! {
        CertificateError {
            Io { path: PathBuf, cause: io::Error }, Tls { path: PathBuf, cause: bifrust_mqtt::TlsError }
        }
        ClusterError {
            AddressInUse(SocketAddr), Io { address: SocketAddr, cause: io::Error }, File { path: PathBuf,
            cause: io::Error }, Links(bifrust_rpc::SetupError)
        }
        Ended { Left, Evicted, Failed }
        RestoreError { Folder(OpenError), Backup(backup::RestoreError), Users(UserFileError), Disk(String) }
        SelectError { Backup(backup::RestoreError), Row(RecordError), NoTenant { name: TenantName, others: String } }
        StartError {
            Storage(OpenError), Service { service: Text, cause: Box<dyn Error + Send + Sync> }, Users(UserFileError),
            Certificates(CertificateError), Cluster(ClusterError), Listener(bifrust_mqtt::StartError),
            Api(bifrust_api::StartError)
        }
        Users { Restored, Kept, None }
        OpenError {
            Locked { path: PathBuf, pid: Option<u32> }, NewerFormat { found: u64, supported: u64 },
            Damaged { what: String, mend: String }, NotEmpty { path: PathBuf, found: String }, ReadOnly { path: PathBuf,
            source: io::Error }, Io { path: PathBuf, source: io::Error }
        }
        StorageError {
            KeyEmpty, KeyTooLong { len: usize }, ValueTooLarge { len: usize }, UnknownKeyspace(Text), Engine(String),
            Failed, Closed
        }
        UserFileError {
            Io { path: PathBuf, cause: io::Error }, Refused(String), Invalid { path: PathBuf, line: usize,
            message: String }, TooLarge { path: PathBuf }
        }
        backup::ReadError {
            Foreign, Newer { found: u16, supported: u16 }, CutOff { pieces: u64 }, Damaged { piece: u64, what: Text },
            Io(io::Error)
        }
        backup::RestoreError {
            Backup(backup::ReadError), UnknownKeyspace(String), Trailing, Full, Storage(StorageError)
        }
        bifrust_api::StartError {
            AddressInUse(SocketAddr), AuditFile { path: PathBuf, cause: io::Error }, Io { address: SocketAddr,
            cause: io::Error }
        }
        bifrust_mqtt::StartError {
            AddressInUse(SocketAddr), Listen { address: SocketAddr, source: io::Error }, NoCertificate(SocketAddr),
            Thread(io::Error)
        }
        bifrust_mqtt::TlsError { Setup(_) }
        bifrust_rpc::SetupError { Tls(bifrust_rpc::TlsError), Limits }
        bifrust_rpc::TlsError { Name(String), Authorities(String), Identity(_), Made(_) }
    }

    opaque! { Probe, Selection }

    type Started = Result<RunningNode, StartError>;

    const _: fn(Config) -> Started = start;
    const _: fn(Config, fn(Ended)) -> Started = start_with;
    const _: fn(RunningNode, Duration) = RunningNode::stop;
    const _: fn(&Config) -> Result<(), StartError> = check_auth;
    const _: fn(&Config) -> Result<(), CertificateError> = check_certificates;
    const _: fn(&Config) -> Result<Restored, RestoreError> =
        |config| restore(config, &mut io::empty(), |_: backup::Totals| {});
    const _: fn(Config) -> Started = |config| {
        Builder::new(config)
            .auth(Arc::new(Plugin))
            .named_auth("plugin", Arc::new(Plugin))
            .event_sink(Plugin)
            .settings(Arc::new(Plugin))
            .quotas(Arc::new(Plugin))
            .balancer(Arc::new(Plugin))
            .when_ended(|_: Ended| {})
            .start()
    };
}
