//! Runs a simulation with many seeds.

use std::collections::BTreeMap;
use std::ops::Range;

/// What happened, and how often.
pub(super) type Counts = BTreeMap<&'static str, u64>;

/// Number of seeds by default.
const FEW: u64 = 10;

/// With fewer seeds than this, rare events may not have happened.
const MANY: u64 = 100;

/// Runs `BIFRUST_SEEDS` seeds, [`FEW`] by default, from `BIFRUST_FIRST_SEED` on. `test` is the name of
/// the test. In many seeds each of the `expected` events has to happen often.
pub(super) fn run_all(test: &str, expected: &[&str], run: impl Fn(u64) -> Result<Counts, String>) {
    let number = |name, default| match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name}={text}: not a number")),
        Err(_) => default,
    };
    let first: u64 = number("BIFRUST_FIRST_SEED", 0);
    let seeds = first..first.saturating_add(number("BIFRUST_SEEDS", FEW));
    let is_many = seeds.end - seeds.start >= MANY;
    let counts = run_range(test, seeds, run).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{counts:?}");
    for event in expected {
        let count = counts.get(event).copied().unwrap_or_default();
        assert!(count > MANY || !is_many, "too few {event}: {counts:?}");
    }
}

/// All events, or the failure of the first bad seed with the command that repeats it.
fn run_range(
    test: &str,
    seeds: Range<u64>,
    run: impl Fn(u64) -> Result<Counts, String>,
) -> Result<Counts, String> {
    let mut all = Counts::new();
    for seed in seeds {
        let counts = run(seed).map_err(|error| {
            format!(
                "seed {seed}: {error}\nto repeat it: BIFRUST_FIRST_SEED={seed} BIFRUST_SEEDS=1 \
                 cargo test -p bifrust-lease {test}"
            )
        })?;
        for (event, count) in counts {
            *all.entry(event).or_default() += count;
        }
    }
    Ok(all)
}

#[test]
fn a_failure_names_the_command_that_repeats_it() {
    let run = |seed| match seed {
        7 => Err("it broke".to_owned()),
        _ => Ok(Counts::new()),
    };
    assert_eq!(
        run_range("a_test", 5..10, run).unwrap_err(),
        "seed 7: it broke\nto repeat it: BIFRUST_FIRST_SEED=7 BIFRUST_SEEDS=1 cargo test -p \
         bifrust-lease a_test"
    );
}
