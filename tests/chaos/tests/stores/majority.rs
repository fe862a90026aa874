//! Two of three stores never return.

use bifrust_chaos::{Leave, Plan, Stores, Trial};

#[test]
fn ranges_without_majority_go_on_when_an_operator_says_so_with_all_that_is_left()
-> anyhow::Result<()> {
    for (leave, ranges) in [(Leave::Leader, 1), (Leave::Follower, 2)] {
        let plan = Plan {
            stores: 5,
            spare: 2,
            ranges,
            replace_after: Some(4),
            ..Plan::default()
        };
        let mut trial = Trial::start(Stores::new(env!("CARGO_BIN_EXE_store"), plan)?)?;
        trial.write(1_000);
        let left = trial.lose_majority(leave)?;
        let lost = trial.recover(left, ranges);
        assert!(lost == 0 || leave == Leave::Follower, "{lost} writes lost");
        trial.write(1_000);
        trial.add_stores()?;
        let took = trial.heal(ranges as u64);
        trial.write(1_000);
        let report = trial.finish();
        println!("{leave:?} left: {lost} writes lost, healed after {took:.1?}; {report}");
    }
    Ok(())
}
