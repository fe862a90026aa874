//! Checks that no type has too many methods, or methods outside its folder. Methods of traits do not count.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::names::resolve;
use super::source::Crate;

/// Maximum number of methods of a type. Each can touch every field, so a reader has to know them all.
const METHODS_MAX: usize = 100;

pub(super) fn problems(code: &Crate) -> Vec<String> {
    let mut problems = Vec::new();
    let mut counts = BTreeMap::new();
    for (path, module) in &code.modules {
        for block in module.blocks.iter().filter(|block| block.methods > 0) {
            let target = resolve(code, path, &block.of.path).path;
            let Some((name, home)) = target.split_last() else {
                continue;
            };
            // A type that a macro defines is known only by its methods.
            let home = code.modules.get(home).unwrap_or(module);
            *counts.entry((&home.file, name.clone())).or_insert(0) += block.methods;
            let folder = folder_of(&home.file);
            let is_inside = |folder: &PathBuf| module.file.with_extension("").starts_with(folder);
            if module.file != home.file && !folder.as_ref().is_some_and(is_inside) {
                let place = match folder {
                    Some(folder) => format!("move them to {0}.rs or {0}/", folder.display()),
                    None => "move the type into a module, and them into its folder".to_owned(),
                };
                problems.push(format!(
                    "{}:{}: {name} has methods outside its folder (it is defined in {}); {place}, \
                     or make them functions or methods of a type of this module",
                    module.file.display(),
                    block.of.line,
                    home.file.display(),
                ));
            }
        }
    }
    counts.retain(|_, count| *count > METHODS_MAX);
    problems.extend(counts.iter().map(|((file, name), count)| {
        format!(
            "{}: {name} has {count} methods, {METHODS_MAX} are allowed; \
             give one of its jobs, with the fields that it needs, to another type",
            file.display()
        )
    }));
    problems
}

/// The folder of the types that `file` defines: the one that it is in, or its own if it is directly in `src`. The module
/// that heads a folder belongs to it. The root of a crate has none, because that would allow every place.
fn folder_of(file: &Path) -> Option<PathBuf> {
    if file.ends_with("src/lib.rs") || file.ends_with("src/main.rs") {
        return None;
    }
    let folder = file.parent()?;
    Some(if folder.ends_with("src") {
        file.with_extension("")
    } else {
        folder.to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems if `file` has `text`, in a crate with the types `Root`, `a::A` and `a::b::B`.
    fn with(file: &str, text: &str) -> Vec<String> {
        let files = [
            ("lib.rs", "mod a; mod ab; pub use a::A; struct Root;"),
            ("a.rs", "mod b; mod c; struct A;"),
            ("a/b.rs", "struct B;"),
            ("a/c.rs", "mod d;"),
            ("a/c/d.rs", ""),
            ("ab.rs", ""),
        ];
        let own = files.iter().find(|(name, _)| *name == file).unwrap().1;
        let text = format!("{own}\n{text}");
        problems(&Crate::of(&[&[(file, &*text)][..], &files].concat()))
    }

    #[test]
    fn methods_stay_in_the_folder_of_their_type() {
        for (of, inside, outside) in [
            ("crate::Root", &["lib.rs"][..], ["a.rs", "a/b.rs"]),
            ("crate::A", &["a.rs", "a/c/d.rs"], ["lib.rs", "ab.rs"]),
            ("crate::a::b::B", &["a.rs", "a/c.rs"], ["lib.rs", "ab.rs"]),
        ] {
            let block = format!("impl {of} {{ fn f() {{}} }}");
            for file in inside {
                assert_eq!(with(file, &block), [""; 0], "{of} in {file}");
            }
            for file in outside {
                let found = with(file, &block);
                assert_eq!(found.len(), 1, "{of} in {file}");
                assert!(found[0].contains(&format!("{file}:2: ")), "{found:?}");
            }
        }
    }

    #[test]
    fn traits_tests_and_types_of_the_same_name_do_not_count() {
        for text in [
            "impl Drop for crate::A { fn drop(&mut self) {} }",
            "#[cfg(test)] impl crate::A { fn f() {} }",
            "impl crate::A { #[cfg(all(test, unix))] fn f() {} }",
            "struct A; impl A { fn f() {} }",
        ] {
            assert_eq!(with("ab.rs", text), [""; 0], "{text}");
        }
        let text = "#[cfg(not(test))] impl crate::A { fn f() {} }";
        assert_eq!(with("ab.rs", text).len(), 1);
    }

    #[test]
    fn the_methods_of_all_blocks_add_up() {
        let most = format!("impl crate::A {{ {} }}", "fn f() {}".repeat(METHODS_MAX));
        assert_eq!(with("a/b.rs", &most), [""; 0]);
        let more = format!("{most} use super::A as Other; impl Other {{ fn g() {{}} }}");
        let found = with("a/b.rs", &more);
        assert!(found[0].contains("a.rs: A has 101 methods"), "{found:?}");
    }
}
