//! Finds what a path means, through `super`, imports, re-exports and type aliases.

use super::source::{Crate, Segments};

/// Where a path leads.
pub(super) struct Target {
    /// The definition, beginning with `crate`; or the path in another crate.
    pub(super) path: Segments,
    /// The top-level modules on the way there, in order.
    pub(super) through: Vec<String>,
}

/// Follows `path`, which is written in `module`.
pub(super) fn resolve(code: &Crate, module: &[String], path: &[String]) -> Target {
    let mut search = Search {
        code,
        open: Vec::new(),
        through: Vec::new(),
    };
    Target {
        path: search.follow(module, path),
        through: search.through,
    }
}

struct Search<'a> {
    code: &'a Crate,
    /// The names that are being looked up. Globs can form circles, and `use a::a` refers to its own name.
    open: Vec<Segments>,
    through: Vec<String>,
}

impl Search<'_> {
    fn follow(&mut self, module: &[String], path: &[String]) -> Segments {
        let mut at = module.to_vec();
        for (index, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => at.truncate(1),
                "super" => at.truncate(at.len().saturating_sub(1)),
                "self" => {}
                _ => match self.look_up(&at, name) {
                    Some(found) => at = found,
                    None if index == 0 => return path.to_vec(),
                    None => at.push(name.clone()),
                },
            }
            if let [_, top, ..] = &at[..]
                && self.code.modules.contains_key(&at[..2])
            {
                self.through.push(top.clone());
            }
        }
        at
    }

    fn look_up(&mut self, at: &[String], name: &str) -> Option<Segments> {
        let code = self.code;
        let module = code.modules.get(at)?;
        let own = [at, &[name.to_owned()]].concat();
        if module.types.contains(name) || code.modules.contains_key(&own) {
            return Some(own);
        }
        if self.open.contains(&own) {
            return None;
        }
        self.open.push(own);
        let found = match module.aliases.get(name) {
            Some(path) => Some(self.follow(at, path)),
            None => module.globs.iter().find_map(|glob| {
                let before = self.through.len();
                let source = self.follow(at, glob);
                let found = self.look_up(&source, name);
                if found.is_none() {
                    self.through.truncate(before);
                }
                found
            }),
        };
        self.open.pop();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_to_its_definition() {
        let code = Crate::of(&[
            ("lib.rs", "mod a; mod b; pub use a::A as Root;"),
            ("a.rs", "pub struct A; pub use crate::b::*;"),
            (
                "b.rs",
                "use crate::a::{self, *}; use anyhow::anyhow; type Alias = super::Root;",
            ),
        ]);
        let split = |path: &str| path.split("::").map(str::to_owned).collect::<Vec<_>>();
        for (written, meant) in [
            ("A::new", "crate::a::A::new"),
            ("a::A", "crate::a::A"),
            ("Alias", "crate::a::A"),
            ("anyhow", "anyhow::anyhow"),
            ("Unknown", "Unknown"),
        ] {
            let target = resolve(&code, &split("crate::b"), &split(written));
            assert_eq!(target.path.join("::"), meant);
        }
    }
}
