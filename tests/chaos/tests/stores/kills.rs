//! Leaders are killed every few seconds while clients write. `BIFRUST_CHAOS_SECONDS` sets the
//! duration.

use std::time::{Duration, Instant};

use bifrust_chaos::{Plan, Return, Stores, Trial};

/// Duration from which the 99th percentile is meaningful.
const LONG: Duration = Duration::from_secs(300);

#[test]
fn nothing_acknowledged_is_lost_or_counts_twice_when_leaders_are_killed() -> anyhow::Result<()> {
    let seconds = std::env::var("BIFRUST_CHAOS_SECONDS");
    let seconds = seconds.map_or(Ok(10), |text| text.parse())?;
    let duration = Duration::from_secs(seconds);
    let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), Plan::default())?)?;
    let begun = Instant::now();
    while begun.elapsed() < duration {
        for way in [Return::ByLog, Return::BySnapshot] {
            trial.write(500);
            let killed = trial.kill_leader()?;
            trial.bring_back(killed, way)?;
        }
    }
    let report = trial.finish();
    println!("{report}");
    assert!(report.by_snapshot > 0, "{report}");
    // A machine that is busy with other tests is sometimes slow to start a store. Then the others
    // are so far ahead that the store gets a snapshot in any case.
    if duration >= LONG {
        assert!(report.by_log > 0, "{report}");
        assert!(report.pause(99) <= Duration::from_secs(5), "{report}");
    }
    Ok(())
}
