//! Checks the order of imports in the MQTT layer: a module names only lower levels, and its own without a circle.
//! In other crates, it looks only for circles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::names::resolve;
use super::source::Crate;

/// The top-level modules, highest first. All others hold state, and are on one level below these.
const LEVELS: &[&[&str]] = &[
    &["memory", "fuzz"],
    &["runtime"],
    &["admin"],
    &["shard"],
    &["fanout"],
    &["client"],
    &["context"],
];

const TABLE: &str = "LEVELS in xtask/src/structure/imports.rs";

/// For each module, the modules of its own level that it names, each with the first place.
type Peers<'a> = BTreeMap<&'a str, BTreeMap<String, String>>;

/// 0 is the top.
fn level(module: &str) -> usize {
    let found = LEVELS.iter().position(|level| level.contains(&module));
    found.unwrap_or(LEVELS.len())
}

/// Modules of the table that do not exist. A renamed one would otherwise lose its rules unnoticed.
pub(super) fn missing(code: &Crate) -> Vec<String> {
    let exists = |name: &str| {
        code.modules
            .contains_key(&["crate", name].map(String::from)[..])
    };
    let names = LEVELS.iter().copied().flatten();
    names
        .filter(|name| !exists(name))
        .map(|name| format!("the MQTT layer has no module {name}; correct {TABLE}"))
        .collect()
}

pub(super) fn problems(code: &Crate) -> Vec<String> {
    let mut problems = Vec::new();
    let mut peers = Peers::new();
    for (path, module) in &code.modules {
        // The root declares and re-exports all modules.
        let Some(own) = path.get(1) else { continue };
        let mut seen = BTreeSet::new();
        for mention in &module.mentions {
            let through = resolve(code, path, &mention.path).through;
            let other = through.into_iter().find(|top| top != own);
            let Some(other) = other.filter(|other| seen.insert(other.clone())) else {
                continue;
            };
            let place = format!("{}:{}", module.file.display(), mention.line);
            if level(&other) < level(own) {
                problems.push(format!(
                    "{place}: {own} names {}, but {other} is above it in {TABLE}; \
                     move what both need down, or return a value on which {other} acts",
                    mention.path.join("::")
                ));
            } else if level(&other) == level(own) {
                peers.entry(own).or_default().entry(other).or_insert(place);
            }
        }
    }
    problems.extend(circles(&peers));
    problems
}

/// The circles among the modules of each folder. What a submodule names counts for its parents too.
pub(super) fn circles_of_siblings(code: &Crate) -> Vec<String> {
    let mut by_parent = BTreeMap::<_, Peers<'_>>::new();
    for (path, module) in &code.modules {
        for mention in &module.mentions {
            let target = resolve(code, path, &mention.path).path;
            let fork = path
                .iter()
                .zip(&target)
                .position(|(own, other)| own != other);
            if let Some(at) = fork.filter(|at| code.modules.contains_key(&target[..=*at])) {
                let peers = by_parent.entry(&path[..at]).or_default();
                let named = peers.entry(&path[at]).or_default();
                let place = format!("{}:{}", module.file.display(), mention.line);
                named.entry(target[at].clone()).or_insert(place);
            }
        }
    }
    by_parent.values().flat_map(circles).collect()
}

/// The shortest circle through each module, once.
fn circles(peers: &Peers<'_>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let found = peers.keys().filter_map(|start| circle(peers, start));
    found
        .filter(|circle| seen.insert(circle.iter().copied().collect::<BTreeSet<_>>()))
        .map(|circle| {
            let step = |pair: &[&str]| {
                let (from, to) = (pair[0], pair[1]);
                format!("{from} names {to} ({})", peers[from][to])
            };
            let steps: Vec<_> = circle.windows(2).map(step).collect();
            format!(
                "a circle of imports: {}; move what they share into one of them, or into a new module",
                steps.join(", ")
            )
        })
        .collect()
}

/// The shortest way from `start` back to it, with both ends.
fn circle<'a>(peers: &'a Peers<'_>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut reached = BTreeSet::new();
    let mut ways = VecDeque::from([vec![start]]);
    while let Some(way) = ways.pop_front() {
        for next in peers.get(*way.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&way[..], &[next.as_str()]].concat();
            if next == start {
                return Some(longer);
            }
            if reached.insert(next) {
                ways.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> Vec<String> {
        let others = [
            (
                "lib.rs",
                "mod shard; mod client; mod a; mod b; mod c; pub use shard::Shard;",
            ),
            ("shard.rs", "pub struct Shard; use crate::{a, client};"),
            ("client.rs", "mod close;"),
        ];
        problems(&Crate::of(&[files, &others].concat()))
    }

    #[test]
    fn a_higher_level_is_found_however_it_is_named() {
        for text in [
            "use crate::shard::Shard; fn f(_: Shard) {}",
            "use crate::{a, shard::{self as other}};",
            "use crate::shard::*;",
            "use crate::Shard;",
            "fn f() { super::super::shard::run() }",
            "fn f(_: Vec<crate::Shard>) {}",
            "fn f() { assert!(g(crate::shard::LIMIT)); }",
            "fn f() { g!(name: crate::shard::LIMIT); }",
        ] {
            let found = with(&[("client/close.rs", text)]);
            assert_eq!(found.len(), 1, "{text}: {found:?}");
            assert!(found[0].contains("client/close.rs:1: client names "));
        }
        assert_eq!(with(&[("a.rs", "use crate::client::Client;")]).len(), 1);
    }

    #[test]
    fn lower_levels_tests_and_comments_are_free() {
        for text in [
            "use crate::a::A; use super::Client;",
            "#[cfg(test)] use crate::Shard;",
            "#[cfg(test)] mod checks { use crate::Shard; }",
            "/// See [`crate::Shard`].\nfn f(shard: u8) { g(shard, \"crate::shard\") }",
        ] {
            assert_eq!(with(&[("client/close.rs", text)]), [""; 0], "{text}");
        }
    }

    #[test]
    fn a_level_has_no_circle() {
        let (a, b) = (("a.rs", "use crate::b::B;"), ("b.rs", "use crate::c::C;"));
        assert_eq!(with(&[a, b]), [""; 0]);
        let found = with(&[a, b, ("c.rs", "use super::a::A;")]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("c names a (crates/a/src/c.rs:1)"));
    }

    #[test]
    fn a_circle_is_found_within_a_folder_and_between_folders() {
        for (text, expected) in [
            ("use super::A;", 0),
            ("use super::x::X;", 1),
            ("use crate::b::B;", 1),
        ] {
            let code = Crate::of(&[
                ("lib.rs", "mod a; mod b;"),
                ("a.rs", "mod x; mod y; use self::y::Y; struct A;"),
                ("a/x.rs", "use super::y::Y;"),
                ("a/y.rs", text),
                ("b.rs", "use crate::a::x::X;"),
            ]);
            assert_eq!(circles_of_siblings(&code).len(), expected, "{text}");
        }
    }

    #[test]
    fn the_table_names_only_modules_that_exist() {
        let found = missing(&Crate::of(&[("lib.rs", "mod shard;")]));
        assert!(found.iter().any(|it| it.contains("no module client")));
        assert!(!found.iter().any(|it| it.contains("no module shard")));
    }
}
