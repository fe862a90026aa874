//! A rule that an operator sets on one store applies to all, even after all were killed.

use std::num::NonZeroU16;

use bifrust_chaos::{Plan, Stores, Trial};

#[test]
fn ranges_have_the_voters_that_were_asked_for_last() -> anyhow::Result<()> {
    let plan = Plan {
        replace_after: Some(600),
        ..Plan::default()
    };
    let (one, three) = (NonZeroU16::MIN, NonZeroU16::MIN.saturating_add(2));
    let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), plan)?)?;
    trial.has_voters(three);
    trial.want(0, one);
    trial.write(200);
    trial.restart()?;
    trial.has_voters(one);
    trial.want(2, three);
    trial.write(200);
    println!("{}", trial.finish());
    Ok(())
}
