//! What the start of a node in a cluster waits for.

use std::time::{Duration, Instant};

use bifrust_api::ClusterSlot;
use bifrust_cluster::Cluster;
use bifrust_kv::Hosted;
use bifrust_planted::{planted, ranges::Fault};
use tokio::sync::watch;

use super::leaders::{Led, OPTIONAL};
use crate::{StartError, waiting};

/// The services with shared ranges, by their names on disk.
pub(crate) const SERVICES: [&str; 4] = ["registry", "dist", "retain", "inbox"];

/// Voters of each range that a start waits for, if there are as many nodes.
const VOTERS: usize = 3;

/// Pause between two looks for what a start waits for.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How long a start waits for nothing but retained messages. An election takes less.
const OPTIONAL_WITHIN: Duration = Duration::from_secs(3);

/// Time between two reports of what a start waits for.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// Why a node waits if it sees no node with replicas.
pub(crate) const NO_DATA: &str = "no node that has the cluster's data can be reached; start those nodes, or see \
     docs/operating/damaged-data.md if their data is damaged";

/// What the data folder of a node with a cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    /// Nothing: the node gets what the others share, or creates the first ranges.
    None,
    /// Data that the node shares with others, or shall share from this start on.
    Replicated,
}

/// Waits until this node belongs to a cluster.
pub(crate) fn wait_for_cluster(cluster: &Cluster) -> Result<(), StartError> {
    while cluster.landscape().topology().cluster.is_none() {
        waiting::sleep(LOOK_EVERY)?;
    }
    Ok(())
}

/// Waits until the services have leaders, and enough voters: until then, one disk may hold everything.
///
/// `expect` is the number of nodes that form a cluster, `is_creator` whether this node has just created the ranges.
pub(crate) fn wait_for_ranges(
    cluster: &Cluster,
    expect: Option<u16>,
    is_creator: bool,
    led: watch::Receiver<Led>,
    operators: &ClusterSlot,
) -> Result<(), StartError> {
    let mut wait = StartWait::new(operators);
    let why_wait = |may_lack_optional: bool| {
        let hosted = Hosted::of(&cluster.landscape().load());
        if hosted.holder().is_none() {
            return Some(NO_DATA.to_owned());
        }
        let services = SERVICES.into_iter().zip(*led.borrow());
        let needed = services.filter(|(name, _)| !(may_lack_optional && *name == OPTIONAL));
        let needed: Vec<_> = needed.map(|(_, is_led)| is_led).collect();
        reason_to_wait(hosted, &needed, expect, is_creator)
    };
    let mut usable_since: Option<Instant> = None;
    while let Some(reason) = why_wait(false) {
        let is_usable = !is_creator && why_wait(true).is_none();
        usable_since = is_usable.then(|| usable_since.unwrap_or_else(Instant::now));
        if usable_since.is_some_and(|since| since.elapsed() >= OPTIONAL_WITHIN) {
            break;
        }
        wait.report(reason);
        waiting::sleep(LOOK_EVERY)?;
    }
    Ok(())
}

/// Tells operators what a start waits for, until it is dropped.
pub(crate) struct StartWait<'a> {
    operators: &'a ClusterSlot,
    said: Instant,
}

impl<'a> StartWait<'a> {
    pub(crate) fn new(operators: &'a ClusterSlot) -> Self {
        let said = Instant::now();
        Self { operators, said }
    }

    pub(crate) fn report(&mut self, reason: String) {
        if self.said.elapsed() >= SAY_EVERY {
            self.said = Instant::now();
            tracing::warn!("this node serves no clients yet: {reason}");
        }
        self.operators.set_waiting(Some(reason));
    }
}

impl Drop for StartWait<'_> {
    fn drop(&mut self) {
        self.operators.set_waiting(None);
    }
}

/// `led` tells for each service that the node needs whether it has a leader.
fn reason_to_wait(
    hosted: Hosted,
    led: &[bool],
    expect: Option<u16>,
    is_creator: bool,
) -> Option<String> {
    let mut voters = expect.map_or(1, usize::from).min(VOTERS);
    // The creator waits for the nodes that form the cluster with it, whether it sees them already or not. A node that
    // joins later, or comes back, may meet fewer.
    if !is_creator {
        voters = voters.min(hosted.stores);
    }
    if planted(Fault::OneVoterSuffices) {
        voters = 1;
    }
    // `hosted.voters` covers only the ranges whose leaders have published their load, so these have to be enough too.
    if led.contains(&false) || hosted.led < led.len() {
        return Some(
            "too few of the nodes that store the cluster's data can be reached; if this node reaches none, first check \
             its own address and network; otherwise start the others and check \
             that TCP and UDP pass to their cluster port, or run `bifrust cluster recover` if they are lost for good"
                .to_owned(),
        );
    }
    (hosted.voters < voters).then(|| {
        let copies = hosted.voters;
        format!("the cluster's data has {copies} of the {voters} replicas that it needs first")
    })
}

#[cfg(test)]
mod tests {
    use bifrust_kv::Shares;
    use bifrust_model::NodeId;

    use super::*;

    fn waits(by: Option<u128>, led: usize, voters: usize, stores: usize, is_creator: bool) -> bool {
        let shares = Shares {
            replicas: 4,
            ..Shares::default()
        };
        let hosted = Hosted {
            by: by.into_iter().map(|id| (NodeId(id), shares)).collect(),
            stores,
            led,
            voters,
            ..Hosted::default()
        };
        reason_to_wait(hosted, &[true; 4], Some(3), is_creator).is_some()
    }

    #[test]
    fn new_nodes_wait_for_copies_on_all_of_them_and_later_ones_for_those_that_are_there() {
        assert!(waits(None, 0, 0, 3, false));
        assert!(waits(Some(1), 3, 3, 3, false), "a service has no leader");
        assert!(waits(Some(1), 4, 2, 3, false));
        assert!(!waits(Some(1), 4, 3, 3, false));
        // The creator of the ranges does not see the others yet.
        assert!(waits(Some(1), 4, 1, 1, true));
        // The second node of a cluster whose third one has not joined yet.
        assert!(!waits(Some(1), 4, 2, 2, false));
    }

    #[test]
    fn many_ranges_of_one_service_do_not_make_up_for_another() {
        let shares = Shares {
            replicas: 9,
            ..Shares::default()
        };
        let hosted = Hosted {
            by: [(NodeId(1), shares)].into(),
            stores: 3,
            led: 9,
            voters: 3,
            ..Hosted::default()
        };
        let waits = |led: &[bool]| reason_to_wait(hosted.clone(), led, None, false).is_some();
        assert!(waits(&[true, true, false]) && !waits(&[true; 3]));
    }

    bifrust_planted::with_faults! {
        #[test]
        fn a_node_that_serves_clients_with_one_copy_is_found() {
            let test = new_nodes_wait_for_copies_on_all_of_them_and_later_ones_for_those_that_are_there;
            assert!(bifrust_planted::is_found(Fault::OneVoterSuffices, test));
        }
    }
}
