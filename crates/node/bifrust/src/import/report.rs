//! What the import tells the operator: mistakes in the other broker's files, and differences between the brokers.

use std::collections::HashSet;
use std::fmt;

use bifrust_node::config::{Place, Problem, Problems};

use crate::escape::printable;

/// Maximum number of errors that are shown; a file of another kind has one in each line.
const ERRORS_MAX: usize = 20;
/// Maximum number of differences of one level that are shown; the rest is counted.
const FINDINGS_MAX: usize = 1000;
/// Maximum number of characters of a name or value in a message.
const QUOTED_MAX: usize = 80;

/// How much a difference matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// A client may do something that Mosquitto refused.
    MoreRights,
    /// Something stops working unless the operator acts.
    ToDo,
    Differs,
    NoEffect,
}

const TITLES: [&str; 4] = [
    "MORE RIGHTS THAN WITH MOSQUITTO",
    "Not imported, or needs your action",
    "Behaves differently",
    "Without effect",
];

#[derive(Default)]
struct List {
    shown: Vec<Problem>,
    /// Listeners share options and files, so the same finding can come up several times.
    seen: HashSet<String>,
    omitted: usize,
}

impl List {
    fn add(&mut self, max: usize, place: &Place, key: &str, message: String) {
        if self.shown.len() >= max {
            self.omitted += 1;
            return;
        }
        let (place, key) = (place.clone(), key.to_owned());
        let problem = Problem {
            place,
            key,
            message,
        };
        if self.seen.insert(problem.to_string()) {
            self.shown.push(problem);
        }
    }
}

#[derive(Default)]
pub(super) struct Report {
    errors: List,
    findings: [List; TITLES.len()],
}

impl Report {
    pub(super) fn error(&mut self, place: &Place, key: &str, message: impl Into<String>) {
        self.errors.add(ERRORS_MAX, place, key, message.into());
    }

    pub(super) fn add(
        &mut self,
        level: Level,
        place: &Place,
        key: &str,
        message: impl Into<String>,
    ) {
        self.findings[level as usize].add(FINDINGS_MAX, place, key, message.into());
    }

    pub(super) fn count(&self, level: Level) -> usize {
        self.findings[level as usize].shown.len()
    }

    /// Whether further errors would not be shown, so that reading can stop.
    pub(super) fn is_full(&self) -> bool {
        self.errors.shown.len() >= ERRORS_MAX
    }

    /// Fails with the errors so far.
    pub(super) fn check(&self) -> Result<(), Problems> {
        if self.errors.shown.is_empty() {
            Ok(())
        } else {
            Err(Problems(self.errors.shown.clone()))
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, list) in TITLES.iter().zip(&self.findings) {
            if list.shown.is_empty() {
                continue;
            }
            writeln!(f, "{title}:")?;
            let mut sorted: Vec<_> = list.shown.iter().collect();
            sorted.sort_by_key(|finding| match &finding.place {
                Place::Line(path, line) => Some((path, *line)),
                _ => None,
            });
            for finding in sorted {
                writeln!(f, "  {}", printable(&finding.to_string()))?;
            }
            if list.omitted > 0 {
                writeln!(f, "  and {} more", list.omitted)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// A text from a file for a message: in quotes, shortened, and with control characters escaped.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_MAX).collect::<String>())
}
