//! Every row sees the fault that is planted for it.

use std::panic::catch_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bifrust_conformance::Suite;
use bifrust_conformance::faults::{PLANTED, Planted};
use bifrust_pauses::unless_paused;

#[test]
fn every_planted_fault_is_caught() {
    let next = AtomicUsize::new(0);
    let problems = Mutex::new(Vec::new());
    let sound = Suite::default();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while let Some(planted) = PLANTED.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let row = planted.catcher();
                    let mut found = Vec::new();
                    if let Err(why) = sound.try_row(&row) {
                        found.push(format!("{} fails without a fault: {why}", row.name));
                    }
                    if !is_caught(planted) {
                        found.push(format!("{} does not see: {}", row.name, planted.what));
                    }
                    problems.lock().expect("no panic holds it").extend(found);
                }
            });
        }
    });
    let problems = problems.into_inner().expect("no panic holds it");
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

/// Whether the row fails with the fault, and not because the machine stood still.
fn is_caught(planted: &Planted) -> bool {
    let try_row = || {
        let seen = Suite::faulty(planted.number).try_row(&planted.catcher());
        seen.expect("the fault is not seen");
    };
    catch_unwind(|| unless_paused(Duration::from_secs(1), try_row)).is_err()
}
