//! The history of trouble that each node keeps, and the request for it.

use std::future::ready;

use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::TenantName;
use bifrust_mqtt::Diagnosis;
use serde::{Deserialize, Serialize};

use crate::types::Trouble;
use crate::v1::entry::audience;
use crate::v1::entry::trouble_of;

/// Maximum number of entries of the history for one client or topic.
pub(super) const HISTORY_MAX: usize = 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Whose {
    Client(String),
    /// Messages of this topic that were dropped before they had one receiver.
    Topic(String),
    /// Messages that these groups have lost.
    Groups(Vec<String>),
}

/// Asks a node for its history of trouble.
#[derive(Serialize, Deserialize)]
pub(super) struct History {
    pub(super) tenant: String,
    pub(super) of: Whose,
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
}

impl NodeRequest for History {
    const NAME: &'static str = "history.read";
    type Answer = Vec<Trouble>;
}

/// Asks a node for the groups of a client's ended sessions.
#[derive(Serialize, Deserialize)]
pub(super) struct FormerGroups {
    pub(super) tenant: String,
    pub(super) client: String,
}

impl NodeRequest for FormerGroups {
    const NAME: &'static str = "history.groups";
    type Answer = Vec<String>;
}

pub(super) fn serve(nodes: &Nodes, diagnosis: &Diagnosis) {
    let remembered = diagnosis.clone();
    nodes.serve(move |FormerGroups { tenant, client }| {
        let groups = TenantName::new(&tenant)
            .map(|tenant| remembered.former_groups(&tenant, &client, HISTORY_MAX));
        ready(groups.unwrap_or_default())
    });
    let (diagnosis, node) = (diagnosis.clone(), nodes.own());
    nodes.serve(
        move |History {
                  tenant,
                  of,
                  is_of_tenant,
              }| {
            let audience = audience(is_of_tenant);
            let found = TenantName::new(&tenant).map(|tenant| match &of {
                Whose::Client(client) => {
                    diagnosis.trouble_of_client(&tenant, client, audience, HISTORY_MAX)
                }
                Whose::Topic(topic) => {
                    diagnosis.trouble_of_topic(&tenant, topic, audience, HISTORY_MAX)
                }
                Whose::Groups(groups) => diagnosis.trouble_of_groups(&tenant, groups, audience),
            });
            let shown = found
                .into_iter()
                .flatten()
                .map(|it| trouble_of(it, node, audience));
            ready(shown.collect())
        },
    );
}
