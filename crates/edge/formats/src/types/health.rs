//! The health of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `healthy`: nothing is missing, but there may be warnings. `degraded`: clients are served, but a node, a copy of the data or a feature is
/// missing. `down`: some or all clients cannot connect or subscribe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HealthState {
    Healthy,
    Degraded,
    Down,
}

impl HealthState {
    /// The word for this state in the API, in metrics and in the output of commands.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

/// The health of the cluster, or of a node without a cluster, as the responding node sees it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterHealth {
    pub state: HealthState,
    /// The worst cause comes first, and decides the state. A cause with the state `healthy` is a warning or only a remark.
    pub causes: Vec<HealthCause>,
}

/// Something that is wrong with the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HealthCause {
    /// A name for programs, such as `no_majority` or `node_down`. The manual's page on health lists all of them.
    pub kind: String,
    pub state: HealthState,
    /// Whether an operator should act although the state is `healthy`.
    pub is_warning: bool,
    /// What is wrong, for people.
    pub message: String,
    /// The page of the manual that says what to do, such as `docs/operating/lost-majority.md`.
    pub page: String,
}
