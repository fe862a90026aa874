use bifrust_storage::Store;

use super::*;
use crate::testing::SetClocks;

const DAY_MS: u64 = 24 * HOUR_MS;

/// The wall time at which the node last ran.
const LAST_MS: u64 = 21_000 * DAY_MS;

fn last_run_at(ms: u64) -> LastRun {
    LastRun {
        node_ms: ms,
        wall_ms: ms,
        is_last_moment: true,
        ..LastRun::default()
    }
}

/// What a start finds `off_ms` after the last run, by a wall clock that may be wrong.
struct Start {
    clocks: SetClocks,
    clock: Clock,
    keeper: Keeper,
}

impl Start {
    fn at(wall_ms: u64, is_synchronised: bool) -> Self {
        Self::after(last_run_at(LAST_MS), wall_ms, is_synchronised)
    }

    fn after(last: LastRun, wall_ms: u64, is_synchronised: bool) -> Self {
        let clocks = SetClocks::at(wall_ms);
        clocks.set_synchronised(is_synchronised);
        let clock = Clock::over(clocks.clone());
        let keeper = Keeper::resume(clock.clone(), last);
        Self {
            clocks,
            clock,
            keeper,
        }
    }

    /// How much older than `LAST_MS` a message counts that was stored then.
    fn age_ms(&self) -> u64 {
        self.clock.now_for(Hlc::from_millis(LAST_MS - 1)) - LAST_MS
    }
}

#[test]
fn time_off_counts_when_the_clock_can_be_right() {
    for (off_ms, is_synchronised) in [(0, false), (DAY_MS, false), (400 * DAY_MS, true)] {
        let start = Start::at(LAST_MS + off_ms, is_synchronised);
        assert_eq!(start.clock.now_ms(), LAST_MS + off_ms);
        assert!(start.keeper.doubt.is_none());
    }
}

#[test]
fn a_clock_that_went_back_lets_time_go_on_where_it_was() {
    for wall_ms in [LAST_MS - HOUR_MS, 0] {
        let start = Start::at(wall_ms, true);
        assert_eq!(start.clock.now_ms(), LAST_MS);
        start.clocks.pass(5);
        assert_eq!(start.clock.now_ms(), LAST_MS + 5);
        assert_eq!(start.clock.stamp().millis(), LAST_MS + 5);
    }
}

#[test]
fn a_late_start_counts_time_off_for_old_messages_once_the_clock_is_synchronised() {
    let mut start = Start::at(LAST_MS + 3 * DAY_MS, false);
    start.clocks.pass(HOUR_MS / 2);
    start.keeper.look();
    assert_eq!(start.age_ms(), HOUR_MS / 2);
    let new = start.clock.stamp();
    start.clocks.set_synchronised(true);
    assert!(start.keeper.look().is_some(), "it is written at once");
    assert_eq!(start.age_ms(), 3 * DAY_MS + HOUR_MS / 2);
    // What began since the start is as old as it is.
    assert_eq!(start.clock.now_for(new), new.millis());
    assert_eq!(start.clock.now_ms(), LAST_MS + HOUR_MS / 2);
}

#[test]
fn a_start_in_the_future_counts_what_a_corrected_clock_says() {
    let mut start = Start::at(LAST_MS + 5_000 * DAY_MS, false);
    start.clocks.pass(1_000);
    start.keeper.look();
    start.clocks.set_wall(LAST_MS + HOUR_MS);
    start.clocks.set_synchronised(true);
    start.keeper.look();
    assert_eq!(start.age_ms(), HOUR_MS);
}

#[test]
fn a_clock_that_is_never_synchronised_is_taken_as_right_after_an_hour() {
    let mut start = Start::at(LAST_MS + 2 * DAY_MS, false);
    start.clocks.pass(HOUR_MS - 1);
    start.keeper.look();
    assert_eq!(start.age_ms(), HOUR_MS - 1);
    start.clocks.pass(1);
    start.keeper.look();
    assert_eq!(start.age_ms(), 2 * DAY_MS + HOUR_MS);
}

#[test]
fn a_clock_corrected_while_the_node_ran_does_not_age_anything_at_the_next_start() {
    for corrected_ms in [LAST_MS - HOUR_MS, LAST_MS + 9 * DAY_MS] {
        let mut first = Start::at(LAST_MS, true);
        first.clocks.set_wall(corrected_ms);
        let last = first.keeper.look().expect("a jump is written at once");
        let second = Start::after(last, corrected_ms + 7_000, true);
        assert_eq!(second.clock.now_ms(), LAST_MS + 7_000);
    }
}

#[test]
fn a_late_start_after_a_kill_goes_on_after_every_stamp_of_the_killed_node() {
    let mut killed = Start::at(LAST_MS, false);
    killed.clocks.pass(WRITE_EVERY_MS - 1);
    assert!(killed.keeper.look().is_none());
    killed.clocks.pass(1_000);
    let stored = killed.clock.stamp();
    let late = Start::after(killed.keeper.written, LAST_MS + 2 * DAY_MS, false);
    assert!(late.clock.stamp() > stored);
}

#[test]
fn the_row_is_written_once_a_minute() {
    let mut start = Start::at(LAST_MS, true);
    let mut written = 0;
    for _ in 0..600 {
        start.clocks.pass(1_000);
        written += u32::from(start.keeper.look().is_some());
    }
    assert_eq!(written, 10);
}

#[test]
fn a_killed_node_of_a_cluster_goes_on_from_its_last_second_if_its_clock_went_back() {
    let clocks = SetClocks::at(LAST_MS);
    let clock = Clock::over(clocks.clone());
    clock.unsettle();
    let mut killed = Keeper::resume(clock.clone(), last_run_at(LAST_MS));
    clock.settle(0);
    for _ in 0..50 {
        clocks.pass(1_000);
        killed.look();
    }
    let next = Start::after(killed.written, LAST_MS - 5 * HOUR_MS, true);
    assert_eq!(next.clock.now_ms(), clock.now_ms());
}

#[test]
fn time_off_does_not_count_when_the_clock_was_set_in_it() {
    for is_synchronised in [false, true] {
        let mut start = Start::after(last_run_at(HOUR_MS), LAST_MS, is_synchronised);
        assert_eq!(start.clock.now_ms(), HOUR_MS);
        start.clocks.pass(2 * HOUR_MS);
        start.keeper.look();
        let stored = Hlc::from_millis(HOUR_MS - 1);
        assert_eq!(start.clock.now_for(stored), 3 * HOUR_MS);
    }
    let start = Start::after(last_run_at(HOUR_MS), 2 * HOUR_MS, false);
    assert_eq!(start.clock.now_ms(), 2 * HOUR_MS, "still not set");
}

/// Starts a node in the store, lets it run for an hour, and returns the node's time at the start. `used_ms` are the
/// times at which clients used the store.
fn run(store: &Store, wall_ms: u64, used_ms: &[u64]) -> u64 {
    let clocks = SetClocks::at(wall_ms);
    let clock = Clock::over(clocks.clone());
    let last_used = |_: &dyn Read, now| {
        let used = used_ms.iter().map(|ms| Hlc::from_millis(*ms));
        Ok(used.filter(|at| *at <= now).max().unwrap_or_default())
    };
    let keeper = Timekeeper::start(store, &clock, last_used).unwrap();
    let began_ms = clock.now_ms();
    assert_eq!(clock.stamp().millis(), began_ms);
    clocks.pass(HOUR_MS);
    keeper.stop();
    began_ms
}

#[test]
fn the_first_start_takes_the_wall_clock_unless_all_stored_times_are_later() {
    let cases: [(&str, u64, &[u64], u64); 8] = [
        ("a new store", LAST_MS, &[], LAST_MS),
        ("a new store, clock not set", 5_000, &[], 5_000),
        ("used right before", LAST_MS, &[LAST_MS - 1], LAST_MS),
        (
            "no client for months",
            LAST_MS,
            &[LAST_MS - 90 * DAY_MS],
            LAST_MS,
        ),
        (
            "clock was ahead once",
            LAST_MS,
            &[LAST_MS - 1, 2 * LAST_MS],
            LAST_MS,
        ),
        (
            "clock not set",
            5_000,
            &[LAST_MS - DAY_MS, LAST_MS],
            LAST_MS,
        ),
        ("clock not set, twice", 5_000, &[4_000, LAST_MS], LAST_MS),
        (
            "clock a month behind",
            LAST_MS - 30 * DAY_MS,
            &[LAST_MS],
            LAST_MS,
        ),
    ];
    for (what, wall_ms, used_ms, node_ms) in cases {
        let store = Store::memory(crate::keyspaces());
        assert_eq!(run(&store, wall_ms, used_ms), node_ms, "{what}");
    }
}

#[test]
fn a_store_takes_the_time_to_the_next_start() {
    let store = Store::memory(crate::keyspaces());
    // The clock is not set at the first start, and right at the second.
    assert_eq!(run(&store, 5_000, &[LAST_MS]), LAST_MS);
    assert_eq!(run(&store, LAST_MS + DAY_MS, &[]), LAST_MS + HOUR_MS);
    let wall_ms = LAST_MS + DAY_MS + HOUR_MS + 7_000;
    assert_eq!(run(&store, wall_ms, &[]), LAST_MS + 2 * HOUR_MS + 7_000);
}
