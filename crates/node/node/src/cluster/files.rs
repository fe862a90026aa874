//! Compares the users file, the settings and the chains of this node with those of the others: each node reads its own
//! files, and clients may connect to any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_api::ClusterSlot;
use bifrust_cluster::{Cluster, NodeId, Snapshot};

use super::published;

/// Under this name, nodes publish their fingerprints. A release that computes them in another way takes another name, so
/// that nodes report no false difference during an upgrade.
const ROW: &str = "files-3";

/// The fingerprint of the chains has a row of its own.
const CHAINS_ROW: &str = "chains";

/// What is compared, in the order of the fingerprints.
const NAMES: [&str; 3] = ["users", "settings", "chains"];

/// How long a difference must last before it is reported: operators change the files of one node after the other.
const LASTS: Duration = Duration::from_secs(15);

/// Returns the fingerprints of the users file, the settings and the chains. The last is 0 on a node without listeners.
pub(crate) type Fingerprints = Arc<dyn Fn() -> [u64; 3] + Send + Sync>;

/// Another node whose chains have this fingerprint.
pub(crate) fn other_with_chains(
    cluster: &Cluster,
    this: NodeId,
    fingerprint: u64,
) -> Option<NodeId> {
    let mut others =
        published::of_others(&cluster.landscape().load(), CHAINS_ROW, this).into_iter();
    others.find_map(|(node, [other])| (other == fingerprint).then_some(node))
}

pub(super) struct Files {
    own: Fingerprints,
    api: ClusterSlot,
    published: Option<[u64; 3]>,
    /// What differs on other nodes, since when, and whether that was logged.
    differing: BTreeMap<(NodeId, &'static str), (Instant, bool)>,
}

impl Files {
    pub(super) fn new(own: Fingerprints, api: ClusterSlot) -> Self {
        Self {
            own,
            api,
            published: None,
            differing: BTreeMap::new(),
        }
    }

    /// Publishes the fingerprints of this node, and reports nodes with others.
    pub(super) async fn look(&mut self, cluster: &Cluster, this: NodeId) {
        let own = (self.own)();
        let [users, settings, chains] = own;
        if self.published != Some(own)
            && published::publish(cluster, ROW, [users, settings]).await
            && published::publish(cluster, CHAINS_ROW, [chains]).await
        {
            self.published = Some(own);
        }
        self.compare(Instant::now(), own, this, &cluster.landscape().load());
    }

    fn compare(&mut self, now: Instant, own: [u64; 3], this: NodeId, seen: &Snapshot) {
        let before = std::mem::take(&mut self.differing);
        let chains = BTreeMap::from_iter(published::of_others::<1>(seen, CHAINS_ROW, this));
        for (node, [users, settings]) in published::of_others(seen, ROW, this) {
            let chains = chains
                .get(&node)
                .filter(|[other]| *other != 0 && own[2] != 0);
            let others = [users, settings, chains.map_or(own[2], |[other]| *other)];
            for (index, name) in NAMES.into_iter().enumerate() {
                if own[index] == others[index] {
                    continue;
                }
                let known = before.get(&(node, name)).copied();
                let (since, was_logged) = known.unwrap_or((now, false));
                let lasts = now.duration_since(since) >= LASTS;
                if lasts && !was_logged {
                    tracing::warn!(
                        %node,
                        "the {name} of this node differ from those of another one, so it matters where a client connects; \
                         give both nodes the same"
                    );
                }
                self.differing.insert((node, name), (since, lasts));
            }
        }
        let lasting = self.differing.iter().filter(|(_, (_, lasts))| *lasts);
        self.api
            .set_differing(lasting.map(|(key, _)| *key).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_difference_is_reported() {
        let api = ClusterSlot::default();
        let mut files = Files::new(Arc::new(|| [1, 2, 3]), api.clone());
        let start = Instant::now();
        let mut differing = |seconds, other| {
            let now = start + Duration::from_secs(seconds);
            let seen = published::tests::seen(ROW, &[(2, other)]);
            files.compare(now, [1, 2, 3], NodeId(1), &seen);
            api.differing()
        };
        assert_eq!(differing(0, [1, 3]), []);
        assert_eq!(differing(14, [1, 3]), []);
        assert_eq!(differing(15, [1, 3]), [(NodeId(2), "settings")]);
        assert_eq!(differing(16, [1, 2]), []);
        assert_eq!(differing(17, [1, 3]), []);
    }
}
