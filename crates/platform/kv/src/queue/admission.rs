//! How much a tenant may have under way to a range while tenants share the cluster.

use bifrust_fair_queue::Weights;

use crate::Coprocessor;

/// Rows that a tenant of weight 1 may have under way from one node. A range writes them in under a millisecond.
const WINDOW_ROWS: usize = 64;

/// This many bytes cost as much as a row.
pub const ROW_BYTES: usize = 4 << 10;

/// The window grows by its size for each such time that a sync takes. Otherwise a slow disk would stand idle.
const SYNC_STEP_US: u64 = 4_000;

/// With this many steps, one tenant can fill the window of a [sender](crate::sender).
const STEPS_MAX: u64 = 16;

/// The rows that a tenant of weight 1 may have under way now.
pub fn window(weights: &Weights) -> usize {
    WINDOW_ROWS * (weights.sync_time_us() / SYNC_STEP_US).clamp(1, STEPS_MAX) as usize
}

/// What a command of `len` bytes counts in the window.
pub(crate) fn rows_of<C: Coprocessor>(command: &C::Command, len: usize) -> usize {
    C::rows(command).max(1) + len / ROW_BYTES
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_window_follows_a_slow_disk() {
        let weights = Weights::default();
        let after_syncs_of = |ms| {
            (0..100).for_each(|_| weights.note_sync(Duration::from_millis(ms)));
            window(&weights)
        };
        assert_eq!([1, 13, 5_000, 1].map(after_syncs_of), [64, 192, 1_024, 64]);
    }
}
