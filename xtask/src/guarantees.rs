//! Checks that the tests named in docs/reference/guarantees.md exist.
//!
//! In its tables the first cell of a row is a source file, and each code span of the second cell is
//! a test in that file.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

const PAGE: &str = "docs/reference/guarantees.md";

/// Tests named in the page that do not exist.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(root.join(PAGE)).with_context(|| PAGE.to_owned())?;
    let named = named_tests(&text);
    let mut problems = Vec::new();
    if named.is_empty() {
        problems.push(format!("{PAGE} names no test"));
    }
    for (line, file, test) in named {
        let source = fs::read_to_string(root.join(file)).unwrap_or_default();
        if !source.contains(&format!("fn {test}(")) {
            problems.push(format!("{PAGE}:{line}: {file} has no test `{test}`"));
        }
    }
    Ok(problems)
}

/// Each test that the page names, with its line and file.
fn named_tests(text: &str) -> Vec<(usize, &str, &str)> {
    let mut named = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let mut spans = line.split('`').skip(1).step_by(2);
        let file = spans.next().filter(|span| span.ends_with(".rs"));
        if let Some(file) = file.filter(|_| line.starts_with("| `")) {
            named.extend(spans.map(|test| (number, file, test)));
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_belong_to_the_file_of_their_row() {
        let text = "`not/this.rs` `one`\n| `tests/a.rs` | `first`, `second` and more |\n";
        let expected = [(2, "tests/a.rs", "first"), (2, "tests/a.rs", "second")];
        assert_eq!(named_tests(text), expected);
    }
}
