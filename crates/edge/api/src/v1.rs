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

mod activity;
mod audit;
mod auth_test;
mod backup;
mod busiest_clients;
mod caller;
mod checks;
mod client_summary;
mod clients;
mod cluster;
mod copies;
mod dashboard;
mod entry;
mod explain;
mod features;
mod groups;
mod keys;
mod largest_tenants;
mod lifted_limits;
mod listeners;
mod login;
mod messages;
mod metrics;
mod missing_rules;
mod objects;
mod other_node;
mod placement;
mod plans;
mod preview;
mod queue;
mod rebalance;
mod recovery;
mod restore;
mod restore_items;
mod retained;
mod retained_tree;
mod roles;
mod search;
mod selection;
mod sessions;
mod settings;
mod split;
mod state;
mod subscriptions;
mod tenants;
mod topology;
mod traces;
mod usage;
mod users;

use std::sync::Arc;

use bifrust_management::broker::{Broker, BrokerSlot};
use bifrust_management::nodes::Nodes;
use bifrust_mqtt::{Mailboxes, Services};

pub use self::other_node::serve_drains;
use crate::compat;
use crate::handler::Routes;

/// All operations that need authentication.
pub(crate) fn routes() -> Routes {
    let topics = [
        activity::routes(),
        largest_tenants::routes(),
        audit::routes(),
        auth_test::routes(),
        backup::routes(),
        busiest_clients::routes(),
        caller::routes(),
        checks::routes(),
        clients::routes(),
        cluster::routes(),
        compat::routes(),
        copies::routes(),
        dashboard::routes(),
        explain::routes(),
        features::routes(),
        groups::routes(),
        restore::routes(),
        keys::routes(),
        listeners::routes(),
        login::routes(),
        messages::routes(),
        metrics::routes(),
        objects::routes(),
        other_node::routes(),
        plans::routes(),
        settings::routes(),
        restore_items::routes(),
        placement::routes(),
        queue::routes(),
        rebalance::routes(),
        recovery::routes(),
        retained::routes(),
        retained_tree::routes(),
        sessions::routes(),
        split::routes(),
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
pub fn serve_diagnosis(nodes: &Nodes, services: &Services, mailboxes: &Arc<Mailboxes>) {
    explain::serve(nodes, services);
    traces::serve(nodes, &services.diagnosis, mailboxes);
}

/// Lets this node answer the requests of all nodes for its rates, statistics, queues, groups, objects, users file and audit records.
pub fn serve_views(broker: &Broker, slot: &BrokerSlot) {
    activity::serve(&broker.nodes, &broker.ledger);
    largest_tenants::serve(&broker.nodes, &broker.services);
    metrics::serve(&broker.nodes, &broker.ledger);
    bifrust_management::groups::figures::serve(&broker.nodes, &broker.services);
    queue::serve(&broker.nodes, &broker.mailboxes, &broker.services.clock);
    objects::showing::serve(&broker.nodes, broker.objects.clone());
    slot.user_imports.serve(&broker.nodes);
    users::files::serve(&broker.nodes, broker.passwords.clone());
    bifrust_management::users::old_passwords::serve(&broker.nodes, broker.passwords.clone());
    slot.audit_records.serve(&broker.nodes);
}
