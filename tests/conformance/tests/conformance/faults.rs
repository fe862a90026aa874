//! Every planted fault names the row that has to catch it.

use bifrust_conformance::faults::PLANTED;

#[test]
fn every_fault_names_its_row() {
    for (planted, number) in PLANTED.iter().zip(1..) {
        assert_eq!(planted.number, number);
        assert!(planted.catcher().pending.is_none(), "{}", planted.row);
    }
    assert_eq!(PLANTED.len(), 25);
}
