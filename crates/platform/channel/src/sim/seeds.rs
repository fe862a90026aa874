//! Runs many worlds.

use std::collections::BTreeMap;

/// What happened, and how often.
pub(super) type Counts = BTreeMap<&'static str, u64>;

/// Number of worlds by default.
const FEW: u64 = 10;

/// In this many worlds, everything that can happen has to happen.
const MANY: u64 = 100;

/// Runs `BIFRUST_SEEDS` worlds from `BIFRUST_FIRST_SEED` on. If there are many, each of `expected` must have
/// happened once in four worlds on average.
pub(super) fn look_at_all(expected: &[&str], run: impl Fn(u64) -> Result<Counts, String>) {
    let number = |name, default| match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    };
    let first: u64 = number("BIFRUST_FIRST_SEED", 0);
    let worlds: u64 = number("BIFRUST_SEEDS", FEW);
    let mut all = Counts::new();
    for seed in first..first.saturating_add(worlds) {
        let counts = run(seed).unwrap_or_else(|error| {
            panic!(
                "seed {seed}: {error}\nagain: BIFRUST_FIRST_SEED={seed} BIFRUST_SEEDS=1 cargo test -p \
                 bifrust-channel messages_arrive"
            )
        });
        for (what, count) in counts {
            *all.entry(what).or_default() += count;
        }
    }
    println!("{all:?}");
    for what in expected {
        let count = all.get(what).copied().unwrap_or_default();
        assert!(count >= worlds / 4 || worlds < MANY, "{what}: {all:?}");
    }
}
