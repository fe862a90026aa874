//! Every row sees the fault that is planted for it. A release has no planted faults, so this needs another build.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bifrust_conformance::Suite;
use bifrust_conformance::faults::PLANTED;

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
                    if Suite::faulty(planted.number).try_row(&row).is_ok() {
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
