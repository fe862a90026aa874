//! Checks source files: length, no `unwrap` or unsupervised thread outside of tests, no `mod.rs`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// Maximum number of lines in a source file; a longer one must be split by purpose.
const LINES_MAX: usize = 800;
/// Folders with source files; built and downloaded files are elsewhere.
pub(crate) const FOLDERS: [&str; 6] = ["benches", "crates", "examples", "fuzz", "tests", "xtask"];
/// Extensions of source files.
const ENDINGS: [&str; 5] = ["c", "h", "js", "py", "rs"];
/// The folder with product code.
pub(crate) const PRODUCT: &str = "crates";
/// Crates that may start threads directly: the one that supervises them, and the programs around or beside a node.
const WITH_OWN_THREADS: [&str; 3] = [
    "crates/foundation/threads",
    "crates/node/bifrust",
    "crates/node/connect",
];

/// All violations in the source files.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut sources = Vec::new();
    for folder in FOLDERS {
        gather(&root.join(folder), &mut sources)?;
    }
    sources.retain(|path| {
        (path.extension()).is_some_and(|ending| ENDINGS.iter().any(|one| ending == *one))
    });
    sources.sort();
    let mut problems = Vec::new();
    for source in sources {
        let text = fs::read_to_string(&source).with_context(|| source.display().to_string())?;
        let name = source.strip_prefix(root).unwrap_or(&source);
        problems.extend(file_problems(name, &text));
    }
    Ok(problems)
}

/// Adds all files below `folder`, except those that are built or downloaded.
pub(crate) fn gather(folder: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if !folder.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            let is_foreign =
                matches!(name.as_ref(), "target" | "node_modules") || name.starts_with('.');
            if !is_foreign {
                gather(&path, files)?;
            }
        } else {
            files.push(path);
        }
    }
    Ok(())
}

fn file_problems(name: &Path, text: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let shown = name.display();
    let lines = text.lines().count();
    if lines > LINES_MAX {
        problems.push(format!(
            "{shown} has {lines} lines, {LINES_MAX} are allowed"
        ));
    }
    if name.file_name().is_some_and(|file| file == "mod.rs") {
        problems.push(format!(
            "{shown}: a module is foo.rs beside foo/, not foo/mod.rs"
        ));
    }
    if is_product(name) {
        let unwraps = product_lines(text).filter(|(_, line)| has_unwrap(line));
        problems.extend(unwraps.map(|(number, _)| {
            format!("{shown}:{number}: unwrap on a product path; answer the error, or expect(\"why it cannot fail\")")
        }));
    }
    if is_product(name) && !WITH_OWN_THREADS.iter().any(|it| name.starts_with(it)) {
        let spawns = product_lines(text).filter(|(_, line)| starts_thread(line));
        problems.extend(spawns.map(|(number, _)| {
            format!("{shown}:{number}: unsupervised thread; start it with bifrust_threads::Thread")
        }));
    }
    problems
}

/// Whether a file or folder, named from the workspace's root, has product code.
pub(crate) fn is_product(name: &Path) -> bool {
    let is_test = name.components().any(|part| {
        let part = part.as_os_str().to_string_lossy();
        let stem = part.strip_suffix(".rs").unwrap_or(&part);
        matches!(stem, "tests" | "testing" | "examples" | "benches") || stem.ends_with("_tests")
    });
    name.starts_with(PRODUCT) && !is_test
}

/// Lines before the inline tests, numbered from 1.
fn product_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut lines = (1..).zip(text.lines()).peekable();
    std::iter::from_fn(move || {
        let (number, line) = lines.next()?;
        let opens_tests = line.trim() == "#[cfg(test)]"
            && lines
                .peek()
                .is_some_and(|(_, next)| next.trim_end().ends_with('{') && next.contains("mod "));
        (!opens_tests).then_some((number, line))
    })
}

fn starts_thread(line: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    code.contains("thread::spawn") || code.contains("thread::Builder")
}

fn has_unwrap(line: &str) -> bool {
    // Written in two parts, so that this line is not found itself.
    let call = concat!(".unwrap", "()");
    line.split("//")
        .next()
        .is_some_and(|code| code.contains(call))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(name: &str, text: &str) -> usize {
        file_problems(Path::new(name), text).len()
    }

    #[test]
    fn unwraps_count_only_in_product_code() {
        let call = concat!("let x = y.unwrap", "();\n");
        let text = format!("{call}// {call}#[cfg(test)]\nmod tests {{\n{call}}}\n");
        assert_eq!(problems("crates/a/b/src/c.rs", &text), 1);
        for name in [
            "crates/a/b/src/c/tests.rs",
            "crates/a/b/tests/c.rs",
            "tests/e2e/src/c.rs",
        ] {
            assert_eq!(problems(name, &text), 0, "{name}");
        }
    }

    #[test]
    fn a_test_attribute_on_less_than_a_module_ends_nothing() {
        let call = concat!("let x = y.unwrap", "();\n");
        let text = format!("#[cfg(test)]\nmod tests;\n{call}");
        assert_eq!(problems("crates/a/b/src/c.rs", &text), 1);
    }

    #[test]
    fn only_tests_and_programs_start_unsupervised_threads() {
        for text in ["std::thread::spawn(run);", "thread::Builder::new()"] {
            assert_eq!(problems("crates/node/node/src/c.rs", text), 1);
            assert_eq!(problems("crates/node/node/tests/c.rs", text), 0);
            assert_eq!(problems("crates/node/bifrust/src/c.rs", text), 0);
        }
    }

    #[test]
    fn long_files_and_mod_files_are_told() {
        let long = "\n".repeat(LINES_MAX + 1);
        assert_eq!(problems("tests/a.rs", &long), 1);
        assert_eq!(problems("crates/a/mod.rs", ""), 1);
    }
}
