//! The faults that tests can plant into this crate: violations of the MQTT standard, and broken guarantees of the cluster.

pub(crate) use bifrust_planted::protocol::Fault;
pub(crate) use bifrust_planted::ranges::Fault as ClusterFault;
pub(crate) use bifrust_planted::{planted, planted as planted_in_cluster};
