//! Checks that each page of the docs exists that a message, a comment, an alert or another file names
//! by its path. `cargo xtask site` checks the relative links between pages.
//!
//! It also checks that only the pages on upgrades and benchmarks name a release before 0.5.0.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use crate::files;

const FOLDER: &str = "docs/";
const OLD_RELEASES: [&str; 5] = ["0.1.0", "0.1.1", "0.2.0", "0.3.0", "0.4.0"];

/// Pages that are named and do not exist, and old releases that pages name.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut paths = Vec::new();
    for folder in files::FOLDERS
        .into_iter()
        .chain([".config", "deploy", "docs"])
    {
        files::gather(&root.join(folder), &mut paths)?;
    }
    for entry in fs::read_dir(root)? {
        paths.push(entry?.path());
    }
    paths.sort();
    let mut problems = Vec::new();
    for path in paths.iter().filter(|path| path.is_file()) {
        let file = path.strip_prefix(root).unwrap_or(path).display();
        let bytes = fs::read(path).with_context(|| file.to_string())?;
        let Ok(text) = String::from_utf8(bytes) else {
            continue;
        };
        let is_history = path.ends_with("upgrades.md") || path.ends_with("benchmarks.md");
        if path.starts_with(root.join(FOLDER))
            && path.extension().is_some_and(|it| it == "md")
            && !is_history
        {
            let old = (1..)
                .zip(text.lines())
                .filter(|(_, line)| names_old_release(line));
            problems.extend(old.map(|(number, _)| {
                format!("{file}:{number}: describe releases before 0.5.0 in upgrades.md only")
            }));
        }
        for (number, line) in (1..)
            .zip(text.lines())
            .filter(|(_, line)| line.contains(FOLDER))
        {
            for page in named_pages(line).filter(|page| !root.join(page).is_file()) {
                problems.push(format!("{file}:{number}: there is no page {page}"));
            }
        }
    }
    Ok(problems)
}

fn names_old_release(line: &str) -> bool {
    line.split(|char: char| !char.is_ascii_digit() && char != '.')
        .any(|word| OLD_RELEASES.contains(&word.trim_end_matches('.')))
}

/// The pages in a line, as paths from the root. URLs lead to other projects, and are left out.
fn named_pages(line: &str) -> impl Iterator<Item = &str> {
    line.split(|char: char| !char.is_ascii_alphanumeric() && !"/._-".contains(char))
        .filter(|word| !word.starts_with("//"))
        .filter_map(|word| word.get(word.find(FOLDER)?..))
        .map(|path| path.trim_end_matches('.'))
        .filter(|path| Path::new(path).extension().is_some_and(|it| it == "md"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_releases_are_told_from_addresses_and_other_numbers() {
        assert!(names_old_release("as in v0.4.0."));
        assert!(!names_old_release("0.5.0 at 10.0.1.0 takes 0.4 s"));
    }

    #[test]
    fn pages_are_found_in_sentences_and_paths_but_not_in_urls() {
        let line = "see @a/b-c.md. (../@d.md#e) @**/*.md @f https://example.com/@g.md";
        let line = line.replace('@', FOLDER);
        let found: Vec<_> = named_pages(&line).collect();
        assert_eq!(found.join(" ").replace(FOLDER, "@"), "@a/b-c.md @d.md");
    }
}
