//! Limits how often a node sends a round of messages to all other nodes.
//!
//! A round costs every node of the cluster, however many changes it carries. So in a large cluster, changes under load wait
//! a few milliseconds for each other. After a quiet time, rounds leave at once.

use std::time::Duration;

use crate::BootTime;

/// Up to this many nodes, rounds never wait.
const NODES_UNPACED: usize = 3;

/// Time between two rounds for each further node, and at most.
const GAP_PER_NODE: Duration = Duration::from_millis(2);
const GAP_MAX: Duration = Duration::from_millis(50);

/// Rounds that need not wait after a quiet time, such as those of one client that subscribes filter by filter.
const BURST: u32 = 32;

/// The rounds of one sender.
#[derive(Debug, Default)]
pub struct Pace {
    /// When the rounds so far would have ended if each had waited for the one before.
    busy_until: BootTime,
}

impl Pace {
    /// Counts a round in a cluster of `nodes` nodes. If the round may not start yet, returns how long it has to wait.
    pub fn start_round(&mut self, now: BootTime, nodes: usize) -> Result<(), Duration> {
        let further = u32::try_from(nodes.saturating_sub(NODES_UNPACED)).unwrap_or(u32::MAX);
        let gap = (GAP_PER_NODE * further).min(GAP_MAX);
        // The upper limit matters when nodes have left, and the gap has become shorter.
        self.busy_until = self.busy_until.clamp(now, now + gap * BURST);
        let wait = (self.busy_until - now).saturating_sub(gap * (BURST - 1));
        if !wait.is_zero() {
            return Err(wait);
        }
        self.busy_until += gap;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounds that start in each of two seconds if one is wanted every millisecond.
    fn rounds(nodes: usize) -> [usize; 2] {
        let mut pace = Pace::default();
        [0..1_000, 1_000..2_000].map(|second| {
            let starts = |ms: &u64| pace.start_round(Duration::from_millis(*ms), nodes).is_ok();
            second.filter(starts).count()
        })
    }

    #[test]
    fn the_more_nodes_the_fewer_rounds_but_the_first_ones_never_wait() {
        assert_eq!(rounds(3), [1_000, 1_000]);
        assert_eq!(rounds(13), [81, 50]);
        assert_eq!(rounds(100), [51, 20]);
    }
}
