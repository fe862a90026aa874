//! The management API: one module per topic.
//!
//! Each handler has a `#[utoipa::path]`, from which the OpenAPI document is made. The guard enforces that document
//! (`guard/rule.rs`), so `security(("key" = [...]))` is the only place that says who may call an operation:
//!
//! ```text
//! ["viewer"], ["operator"], ["admin"]   the lowest role. A key of one tenant may call the operation only if the path
//!                                       has `{tenant}` and names that tenant
//! ["admin", "unscoped"]                 keys of one tenant may not call it, although the path has `{tenant}`
//! ["viewer", "filtered"]                keys of one tenant may call it, although the path has no `{tenant}`; the
//!                                       handler keeps to `Caller::tenant`
//! ```
//!
//! `openapi.rs` adds the parameter `{tenant}` and the error responses to all operations. The first line of a handler's
//! comment is the operation's summary, and the rest its description.

mod caller;
mod checks;
mod clients;
mod copies;
mod entry;
mod explain;
pub(crate) mod keys;
pub(crate) mod messages;
pub(crate) mod page;
mod placement;
mod retained;
pub(crate) mod state;
mod subscriptions;
mod tenants;
mod topology;
mod traces;
mod usage;
mod users;

use std::sync::Arc;

use bifrust_mqtt::{Diagnosis, Mailboxes};
use utoipa_axum::router::OpenApiRouter;

pub use self::checks::serve_checks;
use crate::nodes::Nodes;
use crate::server::Shared;
use crate::{backup, cluster, compat, intake};

/// Maximum size of a request's body, unless its route has its own `DefaultBodyLimit`.
pub(crate) const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Handlers with their part of the OpenAPI document.
pub(crate) type Routes = OpenApiRouter<Shared>;

/// All operations that need authentication.
pub(crate) fn routes() -> Routes {
    let topics = [
        backup::routes(),
        caller::routes(),
        checks::routes(),
        clients::routes(),
        cluster::routes(),
        compat::routes(),
        copies::routes(),
        explain::routes(),
        intake::routes(),
        keys::routes(),
        messages::routes(),
        placement::routes(),
        crate::recovery::routes(),
        retained::routes(),
        state::routes(),
        subscriptions::routes(),
        tenants::routes(),
        topology::routes(),
        traces::routes(),
        users::routes(),
        usage::routes(),
    ];
    topics.into_iter().fold(Routes::new(), Routes::merge)
}

/// Lets this node answer the requests of all nodes for traces and for its history of trouble.
pub fn serve_diagnosis(nodes: &Nodes, diagnosis: &Diagnosis, mailboxes: &Arc<Mailboxes>) {
    explain::serve(nodes, diagnosis);
    traces::serve(nodes, diagnosis, mailboxes);
}
