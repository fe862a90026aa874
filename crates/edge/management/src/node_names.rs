//! The names of nodes: what this process knows of them, and which node a name in a request means.
//!
//! The table belongs to the process, because the log does. Several nodes in one process can share it, since ids are
//! random. A node fills it from the landscape, and the command line from `GET /v1/nodes/names`.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_model::NodeId;
use parking_lot::{RwLock, RwLockReadGuard};

use crate::error::Error;

/// Maximum length of a name. Linux has this limit for host names.
pub const NAME_BYTES_MAX: usize = 64;

/// Number of hex digits of a node's id.
const ID_DIGITS: usize = 32;

/// What a node's config says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// Its `cluster.name`, or the name of its host.
    pub name: String,
    /// Its `cluster.roles`.
    pub roles: Vec<String>,
}

static PROFILES: RwLock<BTreeMap<NodeId, Profile>> = RwLock::new(BTreeMap::new());

fn profiles() -> RwLockReadGuard<'static, BTreeMap<NodeId, Profile>> {
    PROFILES.read()
}

/// Whether a node may have this name. Such a name needs no quotes in a shell, a URL or a log.
pub fn is_valid(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && (name.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Adds a node to the table, or replaces its entry. The caller limits the number of entries with [`forget`].
pub fn remember(node: NodeId, profile: Profile) {
    (PROFILES.write()).insert(node, profile);
}

/// Removes a node from the table.
pub fn forget(node: NodeId) {
    (PROFILES.write()).remove(&node);
}

/// `None` for a node that this process has not heard of.
pub fn profile_of(node: NodeId) -> Option<Profile> {
    profiles().get(&node).cloned()
}

/// The name of the node whose id is this text, if it is known.
pub fn name_of(id: &str) -> Option<String> {
    Some(profile_of(parse_id(id)?)?.name)
}

/// The names of all known nodes, by id.
pub fn all() -> BTreeMap<String, String> {
    let entry = |(id, profile): (&NodeId, &Profile)| (id.to_string(), profile.name.clone());
    profiles().iter().map(entry).collect()
}

/// The id that these 32 hex digits stand for.
pub fn parse_id(text: &str) -> Option<NodeId> {
    let is_id = text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = is_id.then(|| u128::from_str_radix(text, 16).ok())??;
    Some(NodeId(id))
}

fn is_separator(char: char) -> bool {
    !char.is_ascii_alphanumeric()
}

/// Whether a word of the text could be the id of a node.
pub fn has_id(text: &str) -> bool {
    text.split(is_separator)
        .any(|word| parse_id(word).is_some())
}

/// The text with the name of each known node in brackets behind its id, unless it is there already. Only for operators:
/// tenants do not learn the names of hosts.
pub fn with_names(text: &str) -> String {
    let (mut named, mut rest) = (String::with_capacity(text.len()), text);
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        named.push_str(word);
        let name = name_of(word).map(|name| format!(" ({name})"));
        named.extend(name.filter(|name| !rest[word.len()..].starts_with(name.as_str())));
        named.push_str(&piece[word.len()..]);
        rest = &rest[piece.len()..];
    }
    named
}

/// Whether a node has this name, in upper or lower case.
pub fn has_name(node: NodeId, name: &str) -> bool {
    (profiles().get(&node)).is_some_and(|profile| profile.name.eq_ignore_ascii_case(name))
}

/// The node with this id, or the only one of the `candidates` with this name. An id needs no candidates.
pub async fn resolve(
    text: &str,
    candidates: impl Future<Output = Result<Vec<NodeId>, Error>>,
) -> Result<NodeId, Error> {
    if let Some(id) = parse_id(text) {
        return Ok(id);
    }
    if !is_valid(text) {
        return Err(Error::invalid(
            "expected the name of a node, or its id of 32 hex digits; `bifrust cluster status` lists both",
        ));
    }
    let candidates = candidates.await?.into_iter();
    let named: BTreeSet<_> = candidates.filter(|node| has_name(*node, text)).collect();
    let ids: Vec<_> = named.iter().map(ToString::to_string).collect();
    match named.first() {
        Some(node) if named.len() == 1 => Ok(*node),
        Some(_) => Err(Error::invalid(format!(
            "several nodes have the name {text:?}; use one of their ids: {}",
            ids.join(", ")
        ))),
        None => Err(Error::not_found(format!(
            "no node has the name {text:?}; `bifrust cluster status` lists the names and ids"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind::{Invalid, NotFound};

    fn named(id: u128, name: &str) -> NodeId {
        let (name, roles) = (name.to_owned(), Vec::new());
        remember(NodeId(id), Profile { name, roles });
        NodeId(id)
    }

    #[tokio::test]
    async fn a_name_means_a_node_only_if_no_other_candidate_has_it() {
        let nodes = [
            (101, "pod-0"),
            (102, "pod-1"),
            (103, "pod-1"),
            (104, "gone"),
        ];
        let [first, old, new, _] = nodes.map(|(id, name)| named(id, name));
        let meant =
            async |text: &str| resolve(text, async { Ok(vec![first, old, new, first]) }).await;
        assert_eq!(meant("POD-0").await.unwrap(), first);
        assert_eq!(meant(&NodeId(9).to_string()).await.unwrap(), NodeId(9));
        let several = meant("pod-1").await.unwrap_err();
        assert!(several.detail.ends_with(&format!("{old}, {new}")));
        for (text, kind) in [
            ("pod-1", Invalid),
            ("gone", NotFound),
            ("a\nb", Invalid),
            ("", Invalid),
        ] {
            assert_eq!(meant(text).await.unwrap_err().kind, kind, "{text}");
        }
    }

    #[test]
    fn only_whole_ids_of_known_nodes_get_a_name() {
        let (known, unknown) = (named(111, "a"), NodeId(112));
        assert_eq!(
            with_names(&format!("é{known}, {unknown} 0{known} {known} (a) {known}")),
            format!("é{known} (a), {unknown} 0{known} {known} (a) {known} (a)")
        );
    }
}
