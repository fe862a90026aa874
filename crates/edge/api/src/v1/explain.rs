//! Answers "why is this client offline" and "why did this message not arrive".
//!
//! The findings come from the present state of the client, and from the history that each node keeps.

mod advice;
mod causes;
mod client;
mod findings;
mod groups;
mod history;
mod last_connection;
mod message;
mod near;
mod queue;
mod roles;

use bifrust_management::nodes::Nodes;
use bifrust_mqtt::Services;

pub(super) use self::last_connection::stored_disconnect;
use crate::handler::Routes;

pub(super) fn routes() -> Routes {
    (client::routes().merge(message::routes())).merge(causes::routes())
}

pub(super) fn serve(nodes: &Nodes, services: &Services) {
    history::serve(nodes, &services.diagnosis);
    causes::serve(nodes, &services.diagnosis);
    last_connection::serve(nodes, &services.diagnosis, &services.clock);
}
