//! The kinds of causes, each with its name in the API and its page of the manual.

use bifrust_formats::types::{HealthCause, HealthState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    NoMajority,
    NoCopy,
    NoLeader,
    CutOff,
    NoMqttNode,
    NotRunning,
    NodeDown,
    NodeStopped,
    FewCopies,
    CatchingUp,
    StuckReplicas,
    ReplicasDiffer,
    FullDisk,
    SlowDisk,
    LowMemory,
    Links,
    WrongTime,
    Draining,
    FilesDiffer,
    ExpiredCertificate,
    FailedReload,
    JobFailing,
    BusyLogins,
    SlowLogins,
    FullQueue,
    MarkedSession,
    Filling,
    NeverResumed,
    EndedSessions,
    StalledMember,
    PartialRoutes,
    BackupOverdue,
    BackupFailed,
    ConfigDiffers,
    UnusedSection,
    FullRegistry,
}

impl Kind {
    /// A cause that needs an operator, but leaves the state as it is.
    pub(super) fn warning(self, message: String) -> HealthCause {
        HealthCause {
            is_warning: true,
            ..self.cause(HealthState::Healthy, message)
        }
    }

    pub(super) fn cause(self, state: HealthState, message: impl Into<String>) -> HealthCause {
        let (name, page) = match self {
            Self::NoMajority => ("no_majority", "lost-majority.md"),
            Self::NoCopy => ("no_copy", "lost-majority.md"),
            Self::NoLeader => ("no_leader", "lost-majority.md"),
            Self::CutOff => ("cut_off", "sub-clusters.md#when-a-node-is-cut-off"),
            Self::NoMqttNode => ("no_mqtt_node", "sub-clusters.md#give-nodes-roles"),
            Self::NotRunning => ("not_running", "cluster.md#troubleshooting"),
            Self::NodeDown => ("node_down", "health.md#a-node-is-down"),
            Self::NodeStopped => ("node_stopped", "health.md#a-node-is-down"),
            Self::FewCopies => ("few_copies", "cluster.md#add-and-remove-nodes"),
            Self::CatchingUp => ("catching_up", "cluster.md#restart-or-upgrade-a-node"),
            Self::StuckReplicas => ("stuck_replicas", "checking-replicas.md#stuck-replicas"),
            Self::ReplicasDiffer => ("replicas_differ", "checking-replicas.md#repair"),
            Self::FullDisk => ("full_disk", "health.md#a-disk-is-full-or-fails"),
            Self::SlowDisk => ("slow_disk", "health.md#a-disk-is-full-or-fails"),
            Self::LowMemory => ("low_memory", "sizing.md#when-memory-runs-low"),
            Self::Links => ("faulty_links", "fitness.md#what-to-do"),
            Self::WrongTime => ("wrong_time", "time.md#in-a-cluster"),
            Self::Draining => ("draining", "cluster.md#restart-or-upgrade-a-node"),
            Self::FilesDiffer => ("files_differ", "cluster.md#three-nodes"),
            Self::ExpiredCertificate => ("expired_certificate", "transports.md#expiry"),
            Self::FailedReload => ("failed_reload", "health.md#background-jobs"),
            Self::JobFailing => ("job_failing", "health.md#background-jobs"),
            Self::BusyLogins => ("busy_logins", "health.md#warnings"),
            Self::SlowLogins => ("slow_logins", "health.md#warnings"),
            Self::FullQueue => ("full_queue", "health.md#warnings"),
            Self::Filling => ("room_filling", "health.md#warnings"),
            Self::EndedSessions => ("ended_sessions", "health.md#warnings"),
            Self::NeverResumed => ("never_resumed", "health.md#warnings"),
            Self::MarkedSession => ("marked_session", "health.md#warnings"),
            Self::StalledMember => ("stalled_member", "health.md#warnings"),
            Self::PartialRoutes => ("partial_routes", "sizing.md#routes-in-memory"),
            Self::FullRegistry => ("full_registry", "sizing.md#tenants-and-users"),
            Self::ConfigDiffers => ("config_differs", "health.md#warnings"),
            Self::UnusedSection => ("unused_tenant_section", "health.md#warnings"),
            Self::BackupOverdue => ("backup_overdue", "health.md#warnings"),
            Self::BackupFailed => ("backup_failed", "scheduled-backups.md#watch-the-backups"),
        };
        HealthCause {
            kind: name.to_owned(),
            state,
            is_warning: false,
            message: message.into(),
            page: format!("docs/operating/{page}"),
        }
    }
}
