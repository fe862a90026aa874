//! One of four stores never returns.

use std::time::Duration;

use bifrust_chaos::{Plan, SERVICES, Stores, Trial};

/// Seconds after which a lost store is replaced. The default for operators is ten minutes.
const REPLACE_AFTER: u64 = 4;

#[test]
fn what_a_lost_store_had_is_made_anew_on_another_one() -> anyhow::Result<()> {
    let plan = Plan {
        stores: 4,
        ranges: SERVICES,
        replace_after: Some(REPLACE_AFTER),
        ..Plan::default()
    };
    let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), plan)?)?;
    trial.write(1_000);
    trial.kill_leader()?;
    let took = trial.heal(SERVICES as u64);
    assert!(took < Duration::from_secs(REPLACE_AFTER + 60), "{took:?}");
    trial.write(1_000);
    println!("healed after {took:.1?}; {}", trial.finish());
    Ok(())
}
