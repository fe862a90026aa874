//! Finds the rules that cover a topic.
//!
//! In sorted codes, those with the same beginning are neighbours, so they form a tree that needs no memory of its own.
//! A search follows the topic through that tree. It forks only where a wildcard or placeholder fits as well, and visits
//! no place twice.

use std::cell::OnceCell;
use std::ops::Range;

use bifrust_model::ClientInfo;

use super::{ALL, CLIENT_ID, ONE, REST};

/// The end of a longer level is looked up in a table, so that many forks do not each read the level.
const SHORT_LEVEL_BYTES: usize = 64;

#[cfg(test)]
thread_local! {
    /// Number of times that this thread has looked at a code.
    pub(super) static LOOKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Distinct codes in ascending order.
#[derive(Clone, Copy)]
pub(super) struct Codes<'a> {
    pub(super) bytes: &'a [u8],
    /// Where each code starts in `bytes`, and where the last one ends.
    pub(super) bounds: &'a [u32],
}

/// Codes whose first `depth` bytes are the same, and match the first `at` bytes of the topic.
struct Branch {
    codes: Range<usize>,
    depth: usize,
    at: usize,
}

/// The branches that are still to follow. A search that does not fork allocates nothing.
#[derive(Default)]
struct Branches {
    next: Option<Branch>,
    others: Vec<Branch>,
}

impl Branches {
    fn push(&mut self, branch: Branch) {
        if let Some(earlier) = self.next.replace(branch) {
            self.others.push(earlier);
        }
    }

    fn pop(&mut self) -> Option<Branch> {
        self.next.take().or_else(|| self.others.pop())
    }
}

impl<'a> Codes<'a> {
    pub(super) fn len(self) -> usize {
        self.bounds.len() - 1
    }

    fn get(self, index: usize) -> &'a [u8] {
        #[cfg(test)]
        LOOKS.set(LOOKS.get() + 1);
        &self.bytes[self.bounds[index] as usize..self.bounds[index + 1] as usize]
    }

    /// The first index in `range` whose code is not too low, or else the end of the range.
    pub(super) fn skip(self, mut range: Range<usize>, is_too_low: impl Fn(&[u8]) -> bool) -> usize {
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            if is_too_low(self.get(middle)) {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        range.start
    }

    /// Calls `is_enough` with the index of each code that covers the topic or filter, until it returns true. Returns
    /// whether it did.
    pub(super) fn search(
        self,
        client: &ClientInfo,
        asked: &str,
        mut is_enough: impl FnMut(usize) -> bool,
    ) -> bool {
        let (asked, mut branches) = (Asked::new(asked), Branches::default());
        if self.len() > 0 {
            let (codes, depth, at) = (0..self.len(), 0, 0);
            branches.push(Branch { codes, depth, at });
        }
        while let Some(branch) = branches.pop() {
            let Branch {
                mut codes,
                depth,
                at,
            } = self.pass_common_text(branch, asked.text);
            // A code that ends here is the first.
            if self.get(codes.start).len() == depth {
                if at == asked.text.len() && is_enough(codes.start) {
                    return true;
                }
                codes.start += 1;
            }
            let mut follow = |codes, at| {
                let depth = depth + 1;
                branches.push(Branch { codes, depth, at });
            };
            // Those that go on with a wildcard or placeholder are the last.
            while !codes.is_empty()
                && let symbol @ ONE.. = self.get(codes.end - 1)[depth]
            {
                let start = self.skip(codes.start..codes.end - 1, |code| code[depth] < symbol);
                if let Some(behind) = asked.behind(symbol, at, client) {
                    if !matches!(symbol, REST | ALL) {
                        follow(start..codes.end, behind);
                    } else if is_enough(start) {
                        return true;
                    }
                }
                codes.end = start;
            }
            if let Some(&byte) = asked.text.get(at) {
                let start = self.skip(codes.clone(), |code| code[depth] < byte);
                let end = self.skip(start..codes.end, |code| code[depth] == byte);
                if start < end {
                    follow(start..end, at + 1);
                }
            }
        }
        false
    }

    /// Moves on over the text that the topic and all codes of the branch have in common.
    #[inline(always)] // As a call, it would make a check a sixth more costly.
    fn pass_common_text(self, mut branch: Branch, asked: &[u8]) -> Branch {
        let first = &self.get(branch.codes.start)[branch.depth..];
        let last = &self.get(branch.codes.end - 1)[branch.depth..];
        let common = (first.iter().zip(last).zip(&asked[branch.at..]))
            .take_while(|((first, last), asked)| first == last && first == asked)
            .count();
        branch.depth += common;
        branch.at += common;
        branch
    }
}

/// A topic, or a topic filter.
struct Asked<'a> {
    text: &'a [u8],
    /// The place of each `/`; made for the first long level.
    slashes: OnceCell<Vec<usize>>,
}

impl<'a> Asked<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            text: text.as_bytes(),
            slashes: OnceCell::new(),
        }
    }

    /// The place behind what a wildcard or placeholder matches from `at` on; `None` if it does not match.
    fn behind(&self, symbol: u8, at: usize, client: &ClientInfo) -> Option<usize> {
        let text = self.text;
        if symbol == REST {
            return matches!(text.get(at), None | Some(b'/')).then_some(text.len());
        }
        // Only plain text matches a first level that starts with `$`.
        if text.starts_with(b"$") && at <= self.level_end(0) {
            return None;
        }
        if symbol == ALL {
            return Some(text.len());
        }
        let end = self.level_end(at);
        let rest_of_level = &text[at..end];
        let value = match symbol {
            ONE => return (rest_of_level != b"#").then_some(end),
            CLIENT_ID => client.client.as_str(),
            // Without a user name, the rule does not match.
            _ => client.user.as_deref().filter(|user| !user.is_empty())?,
        };
        let is_wildcard = matches!(rest_of_level, b"+" | b"#") && (at == 0 || text[at - 1] == b'/');
        (!is_wildcard && rest_of_level.starts_with(value.as_bytes())).then_some(at + value.len())
    }

    fn level_end(&self, at: usize) -> usize {
        let (text, rest) = (self.text, &self.text[at..]);
        match (rest.iter().take(SHORT_LEVEL_BYTES)).position(|byte| *byte == b'/') {
            Some(length) => at + length,
            None if rest.len() <= SHORT_LEVEL_BYTES => text.len(),
            None => {
                let find = || (0..text.len()).filter(|at| text[*at] == b'/').collect();
                let slashes = self.slashes.get_or_init(find);
                let next = slashes.get(slashes.partition_point(|slash| *slash < at));
                next.copied().unwrap_or(text.len())
            }
        }
    }
}
