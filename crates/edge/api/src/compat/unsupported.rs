//! BifroMQ's operations that have no counterpart. They answer 501 and name what to use instead.

use axum::http::StatusCode;

use crate::handler::{Routes, routes};
use crate::problem::Problem;

const TRAFFIC: &str = "BifRust has no traffic rules or server groups: requests go to the leader of their range. \
    /v1/placement chooses the nodes that store the ranges of a service";

const BALANCER: &str = "BifRust has one balancer, which always runs. /v1/ranges shows its result, /v1/placement \
    chooses the nodes that store ranges, and /v1/cluster/drain moves leaders away from a node";

macro_rules! unsupported {
    ($($name:ident: $method:ident $path:literal, $role:literal, $summary:literal, $instead:ident;)*) => {
        $(
            #[utoipa::path($method, path = $path, tag = "bifromq", summary = $summary, security(("key" = [$role])),
                responses((status = 501, description = "Not supported; the text names what to use instead")))]
            async fn $name() -> Problem {
                Problem::fixed(StatusCode::NOT_IMPLEMENTED, $instead)
            }
        )*

        pub(super) fn routes() -> Routes {
            Routes::new()$(.routes(routes!($name)))*
        }
    };
}

unsupported! {
    bifromq_set_traffic_rules: put "/bifromq/service/traffic", "admin", "Not supported: set traffic rules", TRAFFIC;
    bifromq_unset_traffic_rules: delete "/bifromq/service/traffic", "admin", "Not supported: remove traffic rules", TRAFFIC;
    bifromq_set_groups: put "/bifromq/service/group", "admin", "Not supported: set the groups of a server", TRAFFIC;
    bifromq_get_balancer: get "/bifromq/store/balancer", "viewer", "Not supported: show a balancer", BALANCER;
    bifromq_enable_balancer: put "/bifromq/store/balancer/enable", "admin", "Not supported: enable a balancer", BALANCER;
    bifromq_disable_balancer: put "/bifromq/store/balancer/disable", "admin", "Not supported: disable a balancer", BALANCER;
    bifromq_get_balancer_rules: get "/bifromq/store/balancer/rules", "viewer", "Not supported: show rules of a balancer", BALANCER;
    bifromq_set_balancer_rules: put "/bifromq/store/balancer/rules", "admin", "Not supported: set rules of a balancer", BALANCER;
}
