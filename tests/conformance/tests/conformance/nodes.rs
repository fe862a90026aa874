//! Three nodes that share their data behave like one broker: all rows, with each connection on another node.

use bifrust_conformance::suite::check_on_nodes;
use bifrust_conformance::{v5, v311};

#[test]
fn three_nodes_are_one_broker() {
    let rows: Vec<_> = [v311::rows(), v5::rows()].concat();
    check_on_nodes(3, &rows);
}
