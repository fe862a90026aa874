//! Follows the name in `cluster.advertise`, so that a node whose address changes returns to its cluster.

use std::net::SocketAddr;
use std::time::Duration;

use bifrust_cluster::Cluster;
use bifrust_config::internal::{AdvertisedName, is_of_this_machine};
use bifrust_threads::JobStatus;

/// Time between two look-ups.
const LOOK_UP_EVERY: Duration = Duration::from_secs(3);

/// Decides when the advertised address changes.
struct Choice {
    current: SocketAddr,
    /// Whether the first address was not one of this machine.
    is_behind_nat: bool,
    /// What the previous look-up has suggested.
    candidate: Option<SocketAddr>,
}

impl Choice {
    /// Takes the addresses of a look-up, each with whether this machine has it. Returns the new address, if there is one.
    fn look(&mut self, found: &[(SocketAddr, bool)]) -> Option<SocketAddr> {
        // A name can also stand for a node of another cluster. Behind NAT, only a single address is surely this node's.
        let is_own = |is_local: bool| is_local || self.is_behind_nat && found.len() == 1;
        let is_current = |(address, is_local): &(SocketAddr, bool)| {
            address.ip() == self.current.ip() && (*is_local || self.is_behind_nat)
        };
        let own = found.iter().find(|(_, is_local)| is_own(*is_local));
        let suggested = own.filter(|_| !found.iter().any(is_current));
        let suggested =
            suggested.map(|(address, _)| SocketAddr::new(address.ip(), self.current.port()));
        // Two look-ups must agree, because a name server may answer with a changing part of the addresses.
        let agreed = std::mem::replace(&mut self.candidate, suggested)
            .filter(|it| Some(*it) == suggested)?;
        self.current = agreed;
        Some(agreed)
    }
}

/// Runs until the membership ends.
pub(super) async fn follow(name: AdvertisedName, current: SocketAddr, cluster: Cluster) {
    let mut choice = Choice {
        current,
        is_behind_nat: !is_of_this_machine(current),
        candidate: None,
    };
    let status = JobStatus::new("looking up cluster.advertise");
    loop {
        tokio::time::sleep(LOOK_UP_EVERY).await;
        let (name, status, old) = (name.clone(), status.clone(), choice.current);
        // A failed look-up keeps the address.
        let look_up = move || {
            let found = name.resolve();
            status.report(&found);
            let found = found.into_iter().flatten();
            Vec::from_iter(found.map(|it| (it, is_of_this_machine(it))))
        };
        let found = tokio::task::spawn_blocking(look_up)
            .await
            .unwrap_or_default();
        if let Some(new) = choice.look(&found) {
            tracing::warn!(%old, %new, "the name in cluster.advertise has a new address, which this node now advertises");
            if cluster.set_address(new).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes after these look-ups. Addresses below 100 are those of this machine.
    fn changes(first: u8, look_ups: &[&[u8]]) -> Vec<u8> {
        let address = |last: u8| SocketAddr::from(([10, 0, 0, last], 8092));
        let mut choice = Choice {
            current: address(first),
            is_behind_nat: first >= 100,
            candidate: None,
        };
        let changed = look_ups.iter().filter_map(|found| {
            choice.look(&Vec::from_iter(
                found.iter().map(|it| (address(*it), *it < 100)),
            ))
        });
        changed
            .map(|new| (0..=255).find(|it| address(*it) == new).unwrap())
            .collect()
    }

    #[test]
    fn a_new_address_is_taken_once_and_a_failed_look_up_keeps_the_old_one() {
        assert_eq!(changes(1, &[&[], &[], &[2], &[2], &[2], &[], &[]]), [2]);
        assert_eq!(changes(101, &[&[102], &[102]]), [102]);
    }

    #[test]
    fn several_addresses_and_those_of_other_machines_cause_no_change() {
        assert_eq!(
            changes(
                2,
                &[&[1, 2], &[1, 2], &[1], &[2], &[1], &[3], &[200], &[200]]
            ),
            [0_u8; 0]
        );
        assert_eq!(changes(101, &[&[102, 103], &[102, 103]]), [0_u8; 0]);
    }
}
