//! A trie of the wildcard filters of one tenant.
//!
//! A node has all levels up to the place where filters branch or one ends. So a filter needs at most two nodes, however
//! many levels it has, and a lookup visits only existing branches.
//!
//! ```text
//! a/+/x, a/+/y, b/1/+/z     root -a/+- -x.
//!                            |        `--y.
//!                            `--b/1/+/z.
//! ```

use ahash::RandomState;
use slab::Slab;
use smallvec::SmallVec;

use super::numbers::Numbers;

/// Wildcard filters, each with a number.
#[derive(Default)]
pub(crate) struct Trie {
    nodes: Slab<Node>,
    /// Nodes by parent and first level. The node for `+` is stored in its parent.
    edges: Numbers,
    hasher: RandomState,
    /// The first levels of all filters.
    root: Branches,
}

/// The branches below a node.
#[derive(Default)]
struct Branches {
    plus: Option<u32>,
    /// The filter that ends here with `#`.
    multi: Option<u32>,
    /// Number of child nodes, including the one for `+`.
    children: u32,
    /// The indexes of all child nodes, combined by XOR: that of the child if there is only one.
    children_xor: u32,
}

struct Node {
    /// One or more levels, without `#`.
    text: Box<str>,
    /// `None` for the first level.
    parent: Option<u32>,
    /// The filter that ends with `text`.
    here: Option<u32>,
    below: Branches,
}

impl Node {
    fn level(&self) -> &str {
        split(&self.text).0
    }
}

impl Trie {
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.root.multi.is_none()
    }

    pub(crate) fn insert(&mut self, filter: &str, number: usize) {
        // The number of filters never exceeds 32 bits; `find` returns the numbers given here.
        let number = u32::try_from(number).ok();
        let (mut at, (mut rest, is_multi)) = (None, without_multi(filter));
        while let Some(text) = rest {
            let mut child = (self.child(at, split(text).0)).unwrap_or_else(|| self.grow(at, text));
            let own = &self.nodes[child as usize].text;
            let common = common_levels(own, text);
            if common < own.len() {
                child = self.divide(child, common);
            }
            (at, rest) = (Some(child), text.get(common + 1..));
        }
        *self.end_mut(at, is_multi) = number;
    }

    pub(crate) fn remove(&mut self, filter: &str) {
        let (mut at, (mut rest, is_multi)) = (None, without_multi(filter));
        while let Some(text) = rest {
            let Some(child) = self.child(at, split(text).0) else {
                return;
            };
            let own = &self.nodes[child as usize].text;
            if common_levels(own, text) < own.len() {
                return;
            }
            (at, rest) = (Some(child), text.get(own.len() + 1..));
        }
        *self.end_mut(at, is_multi) = None;
        self.prune(at);
    }

    /// The place for the filter that ends at a node, or with `#` below it.
    fn end_mut(&mut self, at: Option<u32>, is_multi: bool) -> &mut Option<u32> {
        match at {
            Some(at) if !is_multi => &mut self.nodes[at as usize].here,
            _ => &mut self.branches_mut(at).multi,
        }
    }

    fn grow(&mut self, parent: Option<u32>, text: &str) -> u32 {
        let at = self.nodes.insert(Node {
            text: text.into(),
            parent,
            here: None,
            below: Branches::default(),
        });
        let at = u32::try_from(at).expect("the number of nodes in memory fits into 32 bits");
        self.link(at);
        at
    }

    /// Moves the first `len` bytes of a node's text into a new node above it, and returns that.
    fn divide(&mut self, at: u32, len: usize) -> u32 {
        self.unlink(at);
        let node = &mut self.nodes[at as usize];
        let (text, parent) = (std::mem::take(&mut node.text), node.parent);
        let upper = self.grow(parent, &text[..len]);
        let node = &mut self.nodes[at as usize];
        (node.text, node.parent) = (text[len + 1..].into(), Some(upper));
        self.link(at);
        upper
    }

    /// Removes nodes at which no filter ends or branches any more.
    fn prune(&mut self, mut at: Option<u32>) {
        while let Some(unused) = at.filter(|at| {
            let node = &self.nodes[*at as usize];
            node.here.is_none() && node.below.multi.is_none() && node.below.children <= 1
        }) {
            self.unlink(unused);
            at = self.nodes[unused as usize].parent;
            let below = &self.nodes[unused as usize].below;
            if let Some(only) = (below.children == 1).then_some(below.children_xor) {
                self.unlink(only);
                let texts = [unused, only]
                    .map(|at| &*self.nodes[at as usize].text)
                    .join("/");
                let node = &mut self.nodes[only as usize];
                (node.text, node.parent) = (texts.into(), at);
                self.link(only);
            }
            self.nodes.remove(unused as usize);
        }
        if self.nodes.is_empty() {
            // Free the memory of the empty tables.
            let multi = self.root.multi;
            *self = Self::default();
            self.root.multi = multi;
        }
    }

    /// Makes a node a branch of its parent.
    fn link(&mut self, at: u32) {
        let node = &self.nodes[at as usize];
        let (parent, level) = (node.parent, node.level());
        match level {
            "+" => self.branches_mut(parent).plus = Some(at),
            _ => self.edges.insert(self.hasher.hash_one((parent, level)), at),
        }
        let branches = self.branches_mut(parent);
        branches.children += 1;
        branches.children_xor ^= at;
    }

    fn unlink(&mut self, at: u32) {
        let node = &self.nodes[at as usize];
        let (parent, level) = (node.parent, node.level());
        match level {
            "+" => self.branches_mut(parent).plus = None,
            _ => self.edges.remove(self.hasher.hash_one((parent, level)), at),
        }
        let branches = self.branches_mut(parent);
        branches.children -= 1;
        branches.children_xor ^= at;
    }

    /// Adds the numbers of all matching filters.
    /// Returns the number of nodes and levels that it has visited.
    pub(crate) fn find(&self, topic: &str, found: &mut SmallVec<usize, 8>) -> usize {
        let mut visited = 0;
        // The nodes that match, each with the rest of the topic.
        let mut reached: SmallVec<(Option<u32>, Option<&str>), 16> = SmallVec::new();
        reached.push((None, Some(topic)));
        while let Some((at, rest)) = reached.pop() {
            visited += 1;
            let (branches, mut plus) = (self.branches(at), None);
            // MQTT-4.7.2-1: a leading wildcard does not match `$`. MQTT-4.7.1-2: `a/#` matches `a` too.
            if at.is_some() || !topic.starts_with('$') {
                found.extend(branches.multi.map(|number| number as usize));
                plus = branches.plus;
            }
            let Some((level, below)) = rest.map(split) else {
                let here = at.and_then(|at| self.nodes[at as usize].here);
                found.extend(here.map(|number| number as usize));
                continue;
            };
            let has_names = branches.children > u32::from(branches.plus.is_some());
            let named = has_names.then(|| self.named(at, level)).flatten();
            for child in plus.into_iter().chain(named) {
                let further = split(&self.nodes[child as usize].text).1;
                if let Some(rest) = match_levels(further, below, &mut visited) {
                    reached.push((Some(child), rest.0));
                }
            }
        }
        visited
    }

    #[cfg(test)]
    pub(super) fn memory(&self) -> usize {
        self.nodes.capacity() + self.edges.capacity()
    }

    fn branches(&self, at: Option<u32>) -> &Branches {
        match at {
            Some(at) => &self.nodes[at as usize].below,
            None => &self.root,
        }
    }

    fn branches_mut(&mut self, at: Option<u32>) -> &mut Branches {
        match at {
            Some(at) => &mut self.nodes[at as usize].below,
            None => &mut self.root,
        }
    }

    fn child(&self, at: Option<u32>, level: &str) -> Option<u32> {
        if level == "+" {
            return self.branches(at).plus;
        }
        self.named(at, level)
    }

    fn named(&self, parent: Option<u32>, level: &str) -> Option<u32> {
        let is_it = |at: u32| {
            let node = &self.nodes[at as usize];
            node.parent == parent && node.level() == level
        };
        let hash = self.hasher.hash_one((parent, level));
        self.edges.find(hash, is_it)
    }
}

/// Splits a text into its first level and the rest.
fn split(text: &str) -> (&str, Option<&str>) {
    // Levels are short. `split_once` takes longer to start than this takes to finish.
    match text.bytes().position(|byte| byte == b'/') {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    }
}

/// The levels of a filter before a `#`, if it has any, and whether it ends with `#`.
fn without_multi(filter: &str) -> (Option<&str>, bool) {
    match filter.strip_suffix('#') {
        Some(before) => (before.strip_suffix('/'), true),
        None => (Some(filter), false),
    }
}

/// Bytes of the whole levels with which both texts begin. Their first levels are equal.
fn common_levels(one: &str, other: &str) -> usize {
    let levels = one.split('/').zip(other.split('/'));
    let common = levels.take_while(|(one, other)| one == other);
    common.map(|(level, _)| level.len() + 1).sum::<usize>() - 1
}

/// The levels of a topic that are not matched yet; `None` behind the last one.
struct Rest<'a>(Option<&'a str>);

/// Matches levels of a filter with the next ones of a topic.
fn match_levels<'a>(
    mut filter: Option<&str>,
    mut topic: Option<&'a str>,
    visited: &mut usize,
) -> Option<Rest<'a>> {
    while let Some((level, further)) = filter.map(split) {
        *visited += 1;
        let (name, below) = split(topic?);
        if level != "+" && level != name {
            return None;
        }
        (filter, topic) = (further, below);
    }
    Some(Rest(topic))
}

#[cfg(test)]
mod tests {
    use bifrust_model::TopicFilter;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_finds_what_its_filters_match_with_two_nodes_for_each(
            changes in prop::collection::vec("(([ab+]?|\\$)/){0,4}[ab+#]|/|a/", 0..60),
            topic in "(([ab]?|\\$)/){0,4}[ab]|/|a/",
        ) {
            let (mut trie, mut present) = (Trie::default(), std::collections::BTreeMap::new());
            // The second pass removes what the first has left.
            for (number, filter) in changes.iter().chain(&changes).enumerate() {
                trie.remove(filter);
                if present.remove(filter).is_none() {
                    trie.insert(filter, number);
                    present.insert(filter, number);
                }
                let matches = |filter: &str| TopicFilter::new(filter.into()).unwrap().matches(&topic);
                let mut expected: Vec<_> = present.iter().filter(|it| matches(it.0)).map(|it| *it.1).collect();
                let mut found = SmallVec::new();
                trie.find(&topic, &mut found);
                expected.sort_unstable();
                found.sort_unstable();
                prop_assert_eq!(&found[..], expected);
                prop_assert!(trie.nodes.len() <= 2 * present.len());
            }
        }
    }
}
