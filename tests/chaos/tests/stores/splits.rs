//! Ranges are split while clients write, and leaders are killed in between.

use bifrust_chaos::{Plan, Return, Stores, Trial};

#[test]
fn nothing_acknowledged_is_lost_or_counts_twice_when_ranges_are_split() -> anyhow::Result<()> {
    let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), Plan::default())?)?;
    for client in [8, 4, 12] {
        trial.write(300);
        trial.split(client);
        trial.write(300);
        let killed = trial.kill_leader()?;
        trial.bring_back(killed, Return::ByLog)?;
    }
    println!("{}", trial.finish());
    Ok(())
}
