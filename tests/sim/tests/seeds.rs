//! A few seeds, which an unoptimised build runs in seconds. `tests/sim-long` has many more, and large clusters.

#[test]
fn five_seeds_find_nothing() {
    for seed in 100..105 {
        let report = bifrust_sim::run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(report.arrivals > 0, "seed {seed}");
    }
}
