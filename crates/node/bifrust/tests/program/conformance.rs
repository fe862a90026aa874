//! Every numbered statement of the MQTT standards that concerns a server. `tests/conformance` has the rows.

use bifrust_conformance::suite::check;
use bifrust_conformance::{v5, v311};

#[test]
fn every_row_of_mqtt_3_1_1_holds() {
    check(&v311::rows());
}

#[test]
fn every_row_of_mqtt_5_0_holds() {
    check(&v5::rows());
}
