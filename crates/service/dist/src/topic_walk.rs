//! Visits the filters that can match a topic, in the tree that filters form level by level.
//!
//! At each node only three children can match: `#`, `+` and the topic's own level. The walk visits
//! those that exist, in key order. An implementation of [`Branches`] says which exist.

use bifrust_model::{TenantNumber, levels};
use smallvec::SmallVec;

/// Knows which filters a tenant has.
pub(crate) trait Branches {
    /// An error that ends the walk.
    type Error;

    /// Whether a key may begin with `prefix`. Prefixes ascend during a walk.
    fn has(&mut self, prefix: &[u8]) -> Result<bool, Self::Error>;

    /// Collects the routes of a matching filter, whose keys begin with `path`.
    fn gather(&mut self, path: &[u8]) -> Result<(), Self::Error>;
}

/// Visits all filters of the tenant that match the topic. A shared filter counts as the filter
/// after its group name.
pub(crate) fn walk<B: Branches>(
    tenant: TenantNumber,
    topic: &str,
    branches: &mut B,
) -> Result<(), B::Error> {
    let levels: SmallVec<&[u8], 16> = topic.split('/').map(levels::level).collect();
    // The path to the current node, and the nodes on it with unvisited children.
    let mut path = Vec::with_capacity(topic.len() + 24);
    path.extend_from_slice(&tenant.key());
    let mut nodes: SmallVec<Node<'_>, 8> = SmallVec::from([Node::new(&levels, 0, path.len())]);
    while let Some(node) = nodes.last_mut() {
        path.truncate(node.path_len);
        let Some(child) = node.children.pop() else {
            nodes.pop();
            continue;
        };
        let level = node.level;
        levels::push_level(&mut path, child.level());
        if !branches.has(&path)? {
            continue;
        }
        match child {
            Child::Multi => end_of_filter(branches, &mut path)?,
            Child::Single | Child::Name(_) if level + 1 == levels.len() => {
                let path_len = path.len();
                end_of_filter(branches, &mut path)?;
                path.truncate(path_len);
                // `a/#` matches `a` (MQTT-4.7.1-2, non-normative example).
                levels::push_level(&mut path, b"#");
                if branches.has(&path)? {
                    end_of_filter(branches, &mut path)?;
                }
            }
            Child::Single | Child::Name(_) => {
                nodes.push(Node::new(&levels, level + 1, path.len()));
            }
        }
    }
    Ok(())
}

/// Collects the routes of the filter that ends at `path`, if it exists. Appends the end mark to
/// `path`.
fn end_of_filter<B: Branches>(branches: &mut B, path: &mut Vec<u8>) -> Result<(), B::Error> {
    path.push(levels::END);
    if branches.has(path)? {
        branches.gather(path)?;
    }
    Ok(())
}

/// An existing node of the filter tree.
struct Node<'t> {
    /// Index of the topic level that its children are compared with.
    level: usize,
    path_len: usize,
    /// Unvisited children in descending key order.
    children: SmallVec<Child<'t>, 3>,
}

#[derive(Clone, Copy)]
enum Child<'t> {
    Multi,
    Single,
    Name(&'t [u8]),
}

impl<'t> Node<'t> {
    fn new(topic: &[&'t [u8]], level: usize, path_len: usize) -> Self {
        let name = topic[level];
        let is_system = level == 0 && name.first() == Some(&b'$');
        let mut children: SmallVec<Child<'t>, 3> = if is_system {
            // A wildcard at the first level does not match topics that start with `$`
            // (MQTT-4.7.2-1).
            SmallVec::from([Child::Name(name)])
        } else {
            SmallVec::from([Child::Multi, Child::Single, Child::Name(name)])
        };
        children.sort_unstable_by(|a, b| b.level().cmp(a.level()));
        Self {
            level,
            path_len,
            children,
        }
    }
}

impl<'t> Child<'t> {
    fn level(&self) -> &'t [u8] {
        match self {
            Self::Multi => b"#",
            Self::Single => b"+",
            Self::Name(name) => name,
        }
    }
}
