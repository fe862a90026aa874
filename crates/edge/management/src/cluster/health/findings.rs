//! The input of the health that is collected in the background.

use std::sync::Arc;

use bifrust_formats::types::{Cluster, ClusterHealth};

use super::{Observation, OwnNode, RangeSurvey, Starts, assess, outage_of};
use crate::cluster::notices::AllNotices;
use crate::cluster::readiness::Health;
use crate::node_names;

/// What the watch of the health has found at its last look. The default describes a node that has only begun to start.
#[derive(Clone, Default)]
pub struct Findings {
    pub(in crate::cluster) health: Health,
    pub(in crate::cluster) own: OwnNode,
    pub(in crate::cluster) survey: Option<Arc<RangeSurvey>>,
    pub(in crate::cluster) starts: Arc<Starts>,
    pub(in crate::cluster) low_on_memory: Arc<[String]>,
    pub(in crate::cluster) notices: Arc<AllNotices>,
}

impl Findings {
    /// The health of the cluster. `cluster` is the present membership, if this node has one.
    pub fn assess(&self, cluster: Option<&Cluster>) -> ClusterHealth {
        self.observe(cluster, assess)
    }

    /// See [`outage_of`].
    pub(crate) fn outage_of(&self, cluster: &Cluster, services: &[&str]) -> Option<String> {
        self.observe(Some(cluster), |seen| outage_of(seen, services))
    }

    fn observe<T>(
        &self,
        cluster: Option<&Cluster>,
        judge: impl FnOnce(&Observation<'_>) -> T,
    ) -> T {
        judge(&Observation {
            readiness: self.health.readiness(),
            own: self.own,
            cluster,
            survey: self.survey.as_deref(),
            starts: &self.starts,
            low_on_memory: &self.low_on_memory,
            notices: &self.notices,
            names: &node_names::all(),
        })
    }
}
