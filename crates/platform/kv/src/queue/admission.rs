//! How much a tenant may have under way to a range.
//!
//! A tenant stores at most one window per commit round, and other tenants wait while the range applies that window. So
//! the window is narrow while several tenants have traffic, and grows with the time for which the range would otherwise
//! stand idle: the sync of the disk, and in a cluster the network.

use std::time::Duration;

use bifrust_fair_queue::Weights;

use crate::Coprocessor;

/// Rows that a tenant of weight 1 may have under way from one node while no other tenant has traffic. The first message
/// of a tenant that was idle waits behind at most this many.
const WIDE_ROWS: usize = 4_096;

/// The smallest window while several tenants have traffic. A range writes these rows in under a millisecond.
const NARROW_ROWS: usize = 64;

/// The narrow window grows up to this size, at which one tenant can fill the window of a [sender](crate::sender).
const NARROW_ROWS_MAX: usize = 1_024;

/// Syncs up to this long do not widen the narrow window, because the storage starts at most one per millisecond.
const FAST_SYNC: Duration = Duration::from_micros(750);

/// Commit rounds in a cluster up to this long do not widen the narrow window either: they consist mostly of CPU time.
const FAST_ROUND: Duration = Duration::from_millis(8);

/// The narrow window grows by one row for each this many microseconds that a sync or a commit round takes longer.
const ROW_US: u128 = 2;

/// This many bytes that a command writes cost as much as a row.
pub const ROW_BYTES: usize = 4 << 10;

/// This many bytes of the command itself cost as much as a row. They are copied to the log and to each replica.
const COMMAND_ROW_BYTES: usize = 1 << 10;

/// The rows that a tenant of weight 1 may have under way now, as far as this node's disk decides that.
pub fn window(weights: &Weights) -> usize {
    window_for_round(weights, Duration::ZERO)
}

/// The window to a range that answers a single command within `round`.
pub(crate) fn window_for_round(weights: &Weights, round: Duration) -> usize {
    if !weights.is_contended() {
        return WIDE_ROWS;
    }
    let sync = Duration::from_micros(weights.sync_time_us());
    let idle = (sync.saturating_sub(FAST_SYNC)).max(round.saturating_sub(FAST_ROUND));
    let more = usize::try_from(idle.as_micros() / ROW_US).unwrap_or(usize::MAX);
    NARROW_ROWS.saturating_add(more).min(NARROW_ROWS_MAX)
}

/// What a command of `len` bytes counts in the window.
pub(crate) fn rows_of<C: Coprocessor>(command: &C::Command, len: usize) -> usize {
    C::rows(command).max(1) + len / COMMAND_ROW_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_narrow_window_follows_a_slow_disk() {
        let weights = Weights::default();
        assert_eq!(window(&weights), WIDE_ROWS);
        weights.set_contended(true);
        let after_syncs_of = |us| {
            (0..300).for_each(|_| weights.note_sync(Duration::from_micros(us)));
            window(&weights)
        };
        let windows = [500, 2_000, 5_000_000, 500].map(after_syncs_of);
        assert_eq!(windows, [64, 673, 1_024, 64]);
    }
}
