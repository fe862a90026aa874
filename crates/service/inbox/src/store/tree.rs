//! The tree above the pages of a long queue. It finds the first page with a kind of entry, or with the earliest expiry,
//! by one read per level. A scan would instead pass the deleted rows of all delivered messages.
//!
//! Pages are level 0. A missing row counts as empty, because the salvage of damaged data can lose any row.

use bifrust_kv::Rows;
use bytes::Bytes;

use super::head::{Head, readable};
use crate::schema::{Branch, META, TreeNode};

/// A node has up to 32 children.
const CHILD_BITS: u8 = 5;

/// The level of the single top node, which has a child for every 67 million entry numbers in use.
const TOP: u8 = 5;

/// The number of the last page that a node covers.
fn last_page(level: u8, number: u64) -> u64 {
    if level == TOP {
        return u64::MAX;
    }
    ((number + 1) << (CHILD_BITS * level)) - 1
}

impl Head {
    fn node_key(&self, level: u8, number: u64) -> Bytes {
        self.prefix
            .tree_node(self.meta.incarnation, last_page(level, number), level)
    }

    fn branches(&self, rows: &Rows<'_>, level: u8, number: u64) -> Vec<Branch> {
        let row = rows.get(META, &self.node_key(level, number));
        row.map_or_else(Vec::new, |row| readable(TreeNode::decode(row)).branches)
    }

    /// The numbers of the pages from `from` on that have one of these kinds of entries, in ascending order.
    pub(super) fn pages_with(
        &self,
        rows: &Rows<'_>,
        kinds: u32,
        from: u64,
    ) -> impl Iterator<Item = u64> {
        let has_any = self.totals().is_some_and(|it| it.top.kinds & kinds != 0);
        let mut stack = Vec::from_iter(has_any.then_some((TOP, 0)));
        std::iter::from_fn(move || {
            loop {
                let (level, number) = stack.pop()?;
                let Some(below) = level.checked_sub(1) else {
                    return Some(number);
                };
                let branches = self.branches(rows, level, number).into_iter().rev();
                let wanted = branches
                    .filter(|it| it.kinds & kinds != 0 && last_page(below, it.number) >= from);
                stack.extend(wanted.map(|it| (below, it.number)));
            }
        })
    }

    /// The number of the page that is due first.
    pub(super) fn due_page(&self, rows: &Rows<'_>) -> u64 {
        (1..=TOP).rev().fold(0, |number, level| {
            let branches = self.branches(rows, level, number).into_iter();
            let first = branches
                .filter_map(|it| Some((it.due_ms?, it.number)))
                .min();
            first.map_or(number << CHILD_BITS, |(_, child)| child)
        })
    }

    /// Enters the summary of a page into the nodes above it.
    pub(super) fn update_tree(&mut self, rows: &mut Rows<'_>, mut child: Branch) {
        for level in 1..=TOP {
            let number = if level == TOP {
                0
            } else {
                child.number >> CHILD_BITS
            };
            let before = self.branches(rows, level, number);
            let mut branches = before.clone();
            branches.retain(|it| it.number != child.number);
            if !child.is_empty() {
                branches.insert(
                    branches.partition_point(|it| it.number < child.number),
                    child,
                );
            }
            child = Branch {
                number,
                kinds: branches.iter().fold(0, |kinds, it| kinds | it.kinds),
                due_ms: branches.iter().filter_map(|it| it.due_ms).min(),
            };
            if branches == before {
                continue;
            }
            let key = self.node_key(level, number);
            if branches.is_empty() {
                rows.delete(META, key);
            } else {
                rows.put(META, key, TreeNode { branches }.encode());
            }
        }
        self.change_totals(rows, |totals| totals.top = child);
    }
}
