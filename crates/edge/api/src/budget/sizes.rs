//! How large the request and the response of each operation can be.

use axum::http::Method;
use bifrust_formats::declared_state::DOCUMENT_BYTES_MAX;

const MIB: usize = 1 << 20;

/// The path of the only operation that returns a whole payload.
pub(crate) const RETAINED_MESSAGE_PATH: &str = "/v1/tenants/{tenant}/retained/message";

/// Maximum size of other bodies. They declare an item of the registry, which has at most a quarter of this.
const BODY_BYTES_MAX: usize = MIB;

/// Operations with larger bodies.
const BODIES: [(&str, usize); 9] = [
    ("/v1/tenants/{tenant}/messages", 4 * MIB),
    (RETAINED_MESSAGE_PATH, 4 * MIB),
    ("/bifromq/pub", 4 * MIB),
    ("/bifromq/retain", 4 * MIB),
    ("/v1/tenants/{tenant}/clients/{client_id}/session", 4 * MIB),
    ("/v1/tenants/{tenant}/restore", 4 * MIB),
    // `bifrust user import` sends a larger file in parts.
    ("/v1/tenants/{tenant}/user-import", 32 * MIB),
    ("/v1/state/diff", DOCUMENT_BYTES_MAX),
    ("/v1/state/apply", DOCUMENT_BYTES_MAX),
];

/// Reads that collect much data from the registry, the stores or all nodes.
const READS: &[(&str, usize)] = &[
    (RETAINED_MESSAGE_PATH, 4 * MIB),
    ("/v1/tenants/{tenant}/retained", 4 * MIB),
    ("/v1/tenants/{tenant}/retained/count", 4 * MIB),
    ("/v1/tenants/{tenant}/retained/levels", 4 * MIB),
    ("/v1/tenants/{tenant}/clients/{client_id}/queue", 4 * MIB),
    ("/v1/audit", 4 * MIB),
    ("/v1/tenants/{tenant}/audit", 4 * MIB),
    ("/v1/tenants/{tenant}/clients", MIB),
    ("/v1/tenants/{tenant}/slow-subscribers", MIB),
    ("/v1/tenants/{tenant}/busiest-clients", 4 * MIB),
    ("/v1/tenants/{tenant}/subscriptions", MIB),
    (
        "/v1/tenants/{tenant}/clients/{client_id}/subscriptions",
        MIB,
    ),
    ("/v1/tenants/{tenant}/shared-groups", MIB),
    ("/v1/tenants/{tenant}/groups", MIB),
    ("/v1/tenants/{tenant}/join-rules", MIB),
    ("/v1/tenants/{tenant}/groups/{filter}/messages", 4 * MIB),
    (
        "/v1/tenants/{tenant}/groups/{filter}/messages/{id}",
        4 * MIB,
    ),
    ("/v1/tenants/{tenant}/groups/{filter}/set-aside", 4 * MIB),
    (
        "/v1/tenants/{tenant}/groups/{filter}/set-aside/{id}",
        4 * MIB,
    ),
    ("/v1/tenants/{tenant}/traces/{id}/entries", MIB),
    ("/v1/users", MIB),
    ("/v1/tenants/{tenant}/users", MIB),
    ("/v1/tenants/{tenant}/old-passwords", MIB),
    ("/v1/tenants/{tenant}/users/{user}/rights", MIB),
    ("/v1/tenants/{tenant}/hosts", MIB),
    ("/v1/tenants/{tenant}/authorities", MIB),
    ("/v1/tenants/{tenant}/methods", MIB),
    ("/v1/tenants/{tenant}/sinks", MIB),
    ("/v1/tenants/{tenant}/bans", MIB),
    ("/v1/tenants/{tenant}/roles", MIB),
];

/// The sizes of one operation. Each request carries them as an extension.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// Maximum size of the request's body.
    pub(crate) body_max: usize,
    /// The memory that is reserved before the operation begins.
    pub(crate) working: usize,
}

impl Sizes {
    /// `path` is the pattern of the route.
    pub(crate) fn of(method: &Method, path: &str) -> Self {
        let find = |table: &[(&str, usize)]| Some(table.iter().find(|it| it.0 == path)?.1);
        Self {
            body_max: find(&BODIES).unwrap_or(BODY_BYTES_MAX),
            working: find(READS).filter(|_| method.is_safe()).unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_path_has_an_operation() {
        let document = crate::openapi::document();
        for (path, _) in BODIES.iter().chain(READS) {
            assert!(document["paths"][*path].is_object(), "{path}");
        }
    }
}
