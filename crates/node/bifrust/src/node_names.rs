//! Shows the names of nodes beside their ids. Most answers of the API have only the ids.

pub(crate) use bifrust_api::node_names::with_names;
use bifrust_api::node_names::{self, Profile};
use bifrust_api::types::Cluster;

/// Number of hex digits that tables show of a node's id.
const ID_DIGITS: usize = 8;

/// Makes [`with_names`] and [`short_label`] show this name. Ignores a name that no node may have.
pub(crate) fn learn(id: &str, name: &str) {
    if let Some(id) = node_names::parse_id(id).filter(|_| node_names::is_valid(name)) {
        let (name, roles) = (name.to_owned(), Vec::new());
        node_names::remember(id, Profile { name, roles });
    }
}

/// Like [`learn`], for all nodes of a cluster.
pub(crate) fn learn_all(cluster: &Cluster) {
    for node in &cluster.nodes {
        learn(&node.id, node.name.as_deref().unwrap_or_default());
    }
}

/// The beginning of a node's id.
pub(crate) fn short_id(id: &str) -> String {
    id.chars().take(ID_DIGITS).collect()
}

/// The beginning of a node's id, and its name if that is known.
pub(crate) fn short_label(id: impl AsRef<str>) -> String {
    let short = short_id(id.as_ref());
    match node_names::name_of(id.as_ref()) {
        Some(name) => format!("{short} ({name})"),
        None => short,
    }
}
