//! Repeats tests that measure durations if the machine paused while they ran.
//!
//! Virtual machines may pause for a while, and then such a test fails although the tested code is correct. One thread
//! per core sleeps for 5 ms at a time and measures how late it wakes. A failed test is repeated if a core paused for
//! longer than the test tolerates. Other failures count.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// How long the measuring threads sleep at a time.
const MOMENT: Duration = Duration::from_millis(5);

/// Maximum number of attempts. The failure of the last one counts in any case.
const ATTEMPTS_MAX: usize = 10;

/// Repeats the attempt until it succeeds, or until it panics although no core paused for longer than `bearable`.
///
/// Each attempt must create its own broker, client ids and folders.
pub fn unless_paused<T>(bearable: Duration, mut attempt: impl FnMut() -> T) -> T {
    repeat(bearable, || witness(&mut attempt))
}

fn repeat<T>(bearable: Duration, mut attempt: impl FnMut() -> (Outcome<T>, Duration)) -> T {
    for number in 1.. {
        match attempt() {
            (Ok(done), _) => return done,
            (Err(_), pause) if pause > bearable && number < ATTEMPTS_MAX => {
                eprintln!(
                    "the test failed, but the machine paused for {pause:?}: repeating the test"
                );
            }
            (Err(panic), _) => resume_unwind(panic),
        }
    }
    unreachable!("the last attempt returns or panics")
}

type Outcome<T> = Result<T, Box<dyn Any + Send>>;

/// Returns the outcome of the attempt, and the longest pause of any core during it.
fn witness<T>(attempt: impl FnOnce() -> T) -> (Outcome<T>, Duration) {
    let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
    thread::scope(|scope| {
        let watch = |core| {
            scope.spawn({
                let is_over = &is_over;
                move || longest_pause(core, begun, is_over)
            })
        };
        let witnesses: Vec<_> = cores().into_iter().map(watch).collect();
        let outcome = catch_unwind(AssertUnwindSafe(attempt));
        is_over.store(true, Relaxed);
        let pauses = witnesses
            .into_iter()
            .map(|one| one.join().expect("measuring threads do not panic"));
        (outcome, pauses.max().unwrap_or_default())
    })
}

fn cores() -> Vec<usize> {
    let own = sched_getaffinity(None).expect("the cores of this thread can be read");
    (0..CpuSet::MAX_CPU)
        .filter(|core| own.is_set(*core))
        .collect()
}

fn longest_pause(core: usize, begun: Instant, is_over: &AtomicBool) -> Duration {
    let mut only = CpuSet::new();
    only.set(core);
    sched_setaffinity(None, &only).expect("the core is available to this thread");
    let (mut last, mut longest) = (begun, Duration::ZERO);
    // Measures at least once: a pause may keep this thread from starting until the attempt is over.
    loop {
        thread::sleep(MOMENT);
        let woken = last.elapsed();
        longest = longest.max(woken.saturating_sub(MOMENT));
        last += woken;
        if is_over.load(Relaxed) {
            return longest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEARABLE: Duration = Duration::from_millis(100);

    /// Number of attempts if each one fails during a pause of this length.
    fn attempts(pause: Duration) -> usize {
        let mut attempts = 0;
        let all = catch_unwind(AssertUnwindSafe(|| {
            repeat(BEARABLE, || {
                attempts += 1;
                (Err::<(), _>(Box::new("wrong")), pause)
            });
        }));
        assert!(all.is_err());
        attempts
    }

    #[test]
    fn only_failures_during_a_pause_are_repeated() {
        assert_eq!(attempts(BEARABLE), 1);
        assert_eq!(attempts(2 * BEARABLE), ATTEMPTS_MAX);
        assert_eq!(repeat(BEARABLE, || (Ok(7), 2 * BEARABLE)), 7);
    }

    #[test]
    fn a_paused_core_is_detected() {
        // Simulates a pause: the attempt began long before the thread could run, and is over already.
        let begun = Instant::now().checked_sub(BEARABLE).unwrap();
        let witness =
            thread::spawn(move || longest_pause(cores()[0], begun, &AtomicBool::new(true)));
        let pause = witness.join().unwrap();
        assert!(pause >= BEARABLE - MOMENT, "{pause:?}");
    }

    #[test]
    fn results_and_panics_of_an_attempt_are_returned() {
        assert_eq!(witness(|| 7).0.unwrap(), 7);
        let panic = witness(|| panic!("wrong")).0.unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"wrong"));
    }
}
