//! Stores no secret that another node could not decrypt.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bifrust_management::broker::Broker;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_objects::{Objects, SECRET_FIELDS, stored_fields};
use bifrust_registry::{Change, Item};
use serde::{Deserialize, Serialize};

use crate::problem::Problem;

#[derive(Serialize, Deserialize)]
struct ReadFingerprints;

impl NodeRequest for ReadFingerprints {
    const NAME: &'static str = "objects.keys";
    /// A node that hangs delays the change by this much.
    const TIMEOUT: Duration = Duration::from_secs(2);
    /// `None` from a node without self-service.
    type Answer = Option<Vec<String>>;
}

pub(super) fn serve(nodes: &Nodes, objects: Arc<Objects>) {
    nodes.serve(move |ReadFingerprints| ready(fingerprints(&objects)));
}

fn fingerprints(objects: &Objects) -> Option<Vec<String>> {
    Some(objects.opener().ok()?.key_fingerprints())
}

/// Fails if a change has a new secret, and a node that answers lacks the key with which this node encrypts.
pub(crate) async fn check(broker: &Broker, changes: &[Change]) -> Result<(), Problem> {
    let own = fingerprints(&broker.objects).unwrap_or_default();
    let Some(own) = own.first().filter(|_| changes.iter().any(has_new_secret)) else {
        return Ok(());
    };
    let answers = broker.nodes.ask_all(&ReadFingerprints).await.answered;
    let lacks = |keys: &Vec<String>| !keys.contains(own);
    match answers
        .iter()
        .find(|(_, keys)| keys.as_ref().is_some_and(lacks))
    {
        Some((node, _)) => Err(Problem::conflict(format!(
            "the node {node} could not decrypt a secret from this node; the operator has to give all nodes the same \
             self_service.key_file"
        ))),
        None => Ok(()),
    }
}

fn has_new_secret(change: &Change) -> bool {
    let [before, after] = [&change.before, &change.after].map(|item| {
        item.as_ref()
            .and_then(Item::object)
            .map(stored_fields)
            .unwrap_or_default()
    });
    (SECRET_FIELDS.into_iter()).any(|it| after.contains_key(it) && after.get(it) != before.get(it))
}
