//! Chooses merges of whole levels, which make room for flushes while the deeper levels are in use.
//!
//! The free levels form a stack of runs. Each batch of flushes gets a level of its own, and runs of similar sizes are
//! merged when no level is left. Merging each batch into level 1 would copy that level again and again.

/// Empties the level with this number into the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The next level is empty, so no table is rewritten.
    Move(u8),
    Merge(u8),
}

/// The next step for free levels with these sizes, of which there are at least two.
pub(super) fn next_step(sizes: &[u64]) -> Step {
    let pairs = || (0..).zip(sizes.windows(2));
    match pairs().find(|(_, pair)| pair[1] == 0) {
        // Level 0 has several runs, which a move would mix up.
        Some((0, _)) => Step::Merge(0),
        Some((upper, _)) => Step::Move(upper),
        None => {
            let outgrown = pairs().filter(|(_, pair)| pair[0] >= pair[1]).last();
            Step::Merge(outgrown.map_or(0, |(upper, _)| upper))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that are written for each flushed byte.
    fn copies(levels: usize, batches: u64) -> u64 {
        let (mut sizes, mut written) = (vec![0; levels], 0);
        for _ in 0..batches {
            sizes[0] = 1;
            while sizes[0] > 0 {
                let step = next_step(&sizes);
                let (Step::Move(upper) | Step::Merge(upper)) = step;
                let (upper, lower) = (usize::from(upper), usize::from(upper) + 1);
                let is_move = matches!(step, Step::Move(_));
                assert!(!is_move || upper > 0 && sizes[lower] == 0, "{sizes:?}");
                sizes[lower] += std::mem::take(&mut sizes[upper]);
                written += if is_move { 0 } else { sizes[lower] };
            }
        }
        written / batches
    }

    #[test]
    fn more_free_levels_save_copies() {
        assert_eq!(copies(2, 40), 20);
        assert_eq!(copies(5, 4), 1);
        assert!(copies(5, 40) <= 5, "{}", copies(5, 40));
    }
}
