//! Checks that everything named in ARCHITECTURE.md and the design pages exists, and that
//! ARCHITECTURE.md stays short.
//!
//! In code spans `floor/crate` or a crate's folder name says which crate the following spans are
//! about, until the paragraph ends: `file.rs` and `folder/` are then below its `src`. Spans that
//! start with a folder of the repository are paths from its root.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

const PAGE: &str = "ARCHITECTURE.md";
/// Maximum size of [`PAGE`], which a new developer reads in full.
const BYTES_MAX: u64 = 25_000;
/// The pages with the decisions of each area.
const DESIGN: &str = "docs/internals/design";
/// Folders of the repository that a path may start with.
const ROOTS: [&str; 8] = [
    "crates", "examples", "tests", "xtask", "benches", "docs", "fuzz", "deploy",
];

/// Paths in the pages that do not exist, and an excess of size.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let crates = crate_folders(root)?;
    let mut pages = vec![PAGE.to_owned()];
    for entry in fs::read_dir(root.join(DESIGN)).context(DESIGN)? {
        let name = PathBuf::from(entry?.file_name());
        if name.extension().is_some_and(|ending| ending == "md") {
            pages.push(format!("{DESIGN}/{}", name.display()));
        }
    }
    pages.sort();
    let mut problems = Vec::new();
    for page in pages {
        problems.extend(check_page(root, &page, &crates)?);
    }
    let bytes = fs::metadata(root.join(PAGE))?.len();
    if bytes > BYTES_MAX {
        problems.push(format!(
            "{PAGE} has {bytes} bytes, {BYTES_MAX} are allowed; move details to {DESIGN}"
        ));
    }
    Ok(problems)
}

fn check_page(root: &Path, page: &str, crates: &[String]) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(root.join(page)).with_context(|| page.to_owned())?;
    let (named, mut problems) = named_paths(page, &text, crates);
    if !named.iter().any(|(_, path)| path.extension().is_some()) {
        problems.push(format!("{page} names no source file"));
    }
    for (line, path) in named {
        if !root.join(&path).exists() {
            problems.push(format!("{page}:{line}: {} is not there", path.display()));
        }
    }
    Ok(problems)
}

/// `floor/name` of each crate.
fn crate_folders(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut folders = Vec::new();
    for floor in fs::read_dir(root.join("crates"))? {
        let floor = floor?;
        if !floor.path().is_dir() {
            continue;
        }
        for own in fs::read_dir(floor.path())? {
            let (floor, own) = (floor.file_name(), own?.file_name());
            folders.push(format!(
                "{}/{}",
                floor.to_string_lossy(),
                own.to_string_lossy()
            ));
        }
    }
    Ok(folders)
}

/// All paths that the page names, with their lines, and the spans that cannot be paths.
fn named_paths(page: &str, text: &str, crates: &[String]) -> (Vec<(usize, PathBuf)>, Vec<String>) {
    let mut named = Vec::new();
    let mut problems = Vec::new();
    let mut about: Option<&str> = None;
    for (line, span) in spans(text) {
        let Some(span) = span else {
            about = None;
            continue;
        };
        let is_crate = |folder: &&String| {
            **folder == span || folder.split_once('/').is_some_and(|(_, name)| name == span)
        };
        if let Some(folder) = crates.iter().find(is_crate) {
            about = Some(folder);
        } else if ROOTS.contains(&span.split('/').next().unwrap_or_default()) {
            named.push((line, PathBuf::from(span)));
        } else if span.ends_with(".rs") || (span.ends_with('/') && about.is_some()) {
            match about {
                Some(folder) => named.push((
                    line,
                    Path::new("crates").join(folder).join("src").join(span),
                )),
                None => problems.push(format!("{page}:{line}: {span}: of which crate?")),
            }
        }
    }
    (named, problems)
}

/// Code spans with their lines; `None` where a paragraph ends.
fn spans(text: &str) -> impl Iterator<Item = (usize, Option<&str>)> {
    (1..).zip(text.lines()).flat_map(|(number, line)| {
        let is_end = line.trim().is_empty() || line.starts_with('#');
        let end = is_end.then_some((number, None));
        let code = line.split('`').skip(1).step_by(2);
        let code = code.filter(|span| !span.is_empty() && !span.contains(char::is_whitespace));
        end.into_iter()
            .chain(code.map(move |span| (number, Some(span))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_belong_to_the_crate_named_before() {
        let crates = ["edge/mqtt".to_owned(), "platform/kv".to_owned()];
        let text = "`edge/mqtt` `a.rs`, `b/`\n`kv` `c/d.rs` and `cargo x`, `benches/e.py`\n\n`schema/`\n`f.rs`\n";
        let (named, problems) = named_paths(PAGE, text, &crates);
        let named: Vec<_> = named
            .iter()
            .map(|(line, path)| format!("{line} {}", path.display()))
            .collect();
        assert_eq!(
            named,
            [
                "1 crates/edge/mqtt/src/a.rs",
                "1 crates/edge/mqtt/src/b/",
                "2 crates/platform/kv/src/c/d.rs",
                "2 benches/e.py",
            ]
        );
        assert_eq!(problems, ["ARCHITECTURE.md:5: f.rs: of which crate?"]);
    }
}
