//! The disk of one of three stores is full, or fails to sync.

use bifrust_chaos::{Plan, Return, Stores, Trial};
use bifrust_fault::Failure;

#[test]
fn a_store_whose_disk_fails_ends_and_says_why_and_the_others_go_on() -> anyhow::Result<()> {
    let stores = Stores::new(env!("CARGO_BIN_EXE_store"), Plan::default())?;
    let mut trial = Trial::start(stores.with_lossy_disks()?)?;
    for failure in [Failure::Write, Failure::Sync] {
        let leader = trial.leader();
        // First a follower, then the leader.
        for store in [(leader + 1) % 3, leader] {
            trial.write(200);
            trial.break_disk(store, failure)?;
            trial.bring_back(store, Return::ByLog)?;
        }
    }
    println!("{}", trial.finish());
    Ok(())
}
