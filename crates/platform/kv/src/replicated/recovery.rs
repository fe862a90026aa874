//! Recovers the ranges of this node that have lost their majority.

use bifrust_model::NodeId;

use super::Node;
use crate::{FirstCommand, Intent, RecoveryReport, Scope};

impl Node {
    /// See [`crate::Node::recover`].
    pub(crate) async fn recover(
        &self,
        lost: &[NodeId],
        intent: Intent,
        first_command: Option<FirstCommand>,
    ) -> Vec<RecoveryReport> {
        let (driver, peers) = (&self.owner.driver, self.owner.others.cluster.landscape());
        driver.call(move |core| core.set_first_command(first_command));
        let reports = crate::recover(driver, peers, Scope::Leaderless, lost, intent).await;
        reports.unwrap_or_default()
    }
}
