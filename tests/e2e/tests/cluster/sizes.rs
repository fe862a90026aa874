//! Runs one test on one node and on three.

use bifrust_e2e::broker::Builder;
use bifrust_e2e::{Api, Broker, nodes};

/// Makes the tests `NAME::one_node` and `NAME::three_nodes` from `fn NAME(nodes: usize)`.
macro_rules! on_one_node_and_three {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            #[test]
            fn one_node() {
                super::$name(1);
            }

            #[test]
            fn three_nodes() {
                super::$name(3);
            }
        }
    )+};
}

/// Starts this number of nodes, and returns them with the API of the first. Three nodes each have all data by then.
pub(crate) fn start(builder: Builder, count: usize) -> (Broker, Api) {
    let broker = builder.nodes(count).start();
    if count > 1 {
        nodes::wait_for_voters(&broker);
    }
    let api = Api::of(&broker);
    (broker, api)
}
