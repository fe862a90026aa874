//! What a new leader learns from the rows.

use super::*;

#[test]
fn leading_counts_the_rows_and_finds_the_latest_stamp() {
    let mut bed = Bed::new(Routes::default());
    bed.apply(set("a", node(1, 1), 0, 8));
    bed.apply(put("b", "c", 1, Qos::AtLeastOnce, 5));
    assert_eq!(
        bed.reopen(),
        [
            Effect::Routes(2),
            Effect::Latest(Hlc(8)),
            Effect::LiveOn(node(1, 1))
        ]
    );
}

#[test]
fn leading_refuses_a_row_of_a_newer_program() {
    let mut bed = Bed::new(Routes::default());
    bed.apply(set("a", node(1, 1), 0, 1));
    let key = live_key(TENANT, "a", node(1, 1));
    let value = Bytes::from_static(&[200, 0]);
    let count = |key, value| initial_scan::routes(vec![(key, value)], &mut Vec::new());
    assert!(
        count(key, value)
            .unwrap_err()
            .to_string()
            .contains("version 200")
    );
    assert!(count("rubbish".into(), Bytes::new()).is_err());
}
