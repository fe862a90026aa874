//! A range grows while clients write, and its leader finds the key to split it at.

use bifrust_chaos::{Plan, Return, Stores, Trial};

/// Size of the rows of a few clients; all clients together have six times as much.
const SPLIT_BYTES: u64 = 50_000;

#[test]
fn a_range_that_grows_is_split_and_all_its_rows_are_there() -> anyhow::Result<()> {
    let plan = Plan {
        replace_after: Some(600),
        split_bytes: Some(SPLIT_BYTES),
        ..Plan::default()
    };
    let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), plan)?)?;
    trial.grow(2);
    trial.write(500);
    trial.grow(4);
    let killed = trial.kill_leader()?;
    trial.bring_back(killed, Return::ByLog)?;
    trial.write(500);
    println!("{}", trial.finish());
    Ok(())
}
