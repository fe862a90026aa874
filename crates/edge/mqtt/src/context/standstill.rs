//! Lets a process that stood still read what came in meanwhile before it acts on deadlines that have passed.
//! Otherwise it would end clients that sent their PINGREQ in time.

/// A shard that runs this many milliseconds later than it wanted to shows that the process stood still.
const LATE_MS: u64 = 1_000;

/// Time for reading what came in meanwhile, in milliseconds.
const SETTLE_MS: u64 = 1_000;

/// Tells a shard whether deadlines have to wait.
#[derive(Default)]
pub(crate) struct Standstill {
    settles_until_ms: Option<u64>,
    /// When the last one began and ended.
    last_ms: (u64, u64),
    /// When the shard last ran late, also if deadlines did not wait for that.
    late_ms: u64,
}

impl Standstill {
    /// The shard wanted to run at `due_ms` and runs at `now_ms`. Returns whether deadlines have to wait. On a machine
    /// that is always too busy, they are met after each such pause.
    pub(crate) fn holds(&mut self, due_ms: u64, now_ms: u64) -> bool {
        let is_late = is_late(due_ms, now_ms);
        if is_late {
            self.late_ms = now_ms;
        }
        match self.settles_until_ms {
            Some(until_ms) if now_ms < until_ms => true,
            Some(_) => {
                self.settles_until_ms = None;
                false
            }
            None if is_late => {
                self.settles_until_ms = Some(now_ms + SETTLE_MS);
                self.last_ms = (due_ms, now_ms);
                true
            }
            None => false,
        }
    }

    /// For how many milliseconds the process stood still since then. It could not answer clients in that time, so
    /// it does not count against the time limits of answers.
    pub(crate) fn since(&self, since_ms: u64) -> u64 {
        let (begun_ms, ended_ms) = self.last_ms;
        ended_ms.saturating_sub(begun_ms.max(since_ms))
    }

    /// Whether the process stood still since then, also if [`Self::holds`] has not been called after it woke up.
    pub(crate) fn has_interrupted(&self, since_ms: u64, due_ms: u64, now_ms: u64) -> bool {
        is_late(since_ms, now_ms) && (self.late_ms > since_ms || is_late(due_ms, now_ms))
    }
}

fn is_late(due_ms: u64, now_ms: u64) -> bool {
    now_ms > due_ms.saturating_add(LATE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_wait_after_a_standstill_and_only_then() {
        let mut standstill = Standstill::default();
        assert!(!standstill.holds(1_000, 2_000));
        assert!(standstill.holds(2_000, 9_000));
        assert!(standstill.holds(9_000, 9_999));
        assert!(!standstill.holds(9_000, 20_000), "not twice in a row");
        assert!(standstill.holds(20_250, 30_000));
        assert_eq!(standstill.since(5_000), 9_750);
        assert_eq!(standstill.since(29_000), 1_000);
        assert_eq!(standstill.since(30_000), 0);
    }

    #[test]
    fn a_standstill_interrupts_only_what_began_before_it() {
        let mut standstill = Standstill::default();
        assert!(
            !standstill.has_interrupted(100, 5_000, 5_000),
            "a long wait"
        );
        assert!(standstill.has_interrupted(100, 250, 5_000));
        assert!(!standstill.has_interrupted(4_990, 250, 5_000));
        standstill.holds(250, 5_000);
        assert!(standstill.has_interrupted(100, 5_250, 5_010));
        assert!(!standstill.has_interrupted(5_000, 9_000, 9_000));
        // The second of two in a row counts too.
        standstill.holds(5_250, 9_000);
        assert!(standstill.has_interrupted(5_100, 9_250, 9_010));
    }
}
