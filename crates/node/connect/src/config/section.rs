//! Reads the tables of a TOML file. A wrong value is reported and then counts as missing.

use std::cell::RefCell;
use std::fmt::Display;
use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bifrust_text::problem::{Place, Problem, Problems};
use bifrust_text::suggest;
use bifrust_text::text_file::{decode_text, explain_lookalike, read_at_most};
use bifrust_text::units::Unit;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Secret;

/// Maximum size of the config, and of a file with a secret.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Maximum number of mistakes that are shown; a file of another kind has one in each line.
const PROBLEMS_MAX: usize = 30;

/// The longest string of MQTT.
const TEXT_BYTES_MAX: usize = u16::MAX as usize;

pub(super) struct Document<'a> {
    path: &'a Path,
    text: &'a str,
    /// Each with its offset in the text.
    problems: RefCell<Vec<(usize, Problem)>>,
}

/// The text of a file; otherwise the line of the mistake, or 0, and what it is.
pub(super) fn read_text(path: &Path) -> Result<String, (usize, String)> {
    let bytes = File::open(path)
        .and_then(|file| read_at_most(file, FILE_BYTES_MAX))
        .map_err(|error| (0, format!("cannot be read: {error}")))?;
    decode_text(bytes).map_err(|error| (error.line, error.message.to_owned()))
}

impl Document<'_> {
    /// Parses a file whose top level has these keys. `convert` may return `None` only after it has reported a mistake.
    pub(super) fn read<T>(
        path: &Path,
        keys: &[&str],
        convert: impl FnOnce(&Section<'_>) -> Option<T>,
    ) -> Result<T, Problems> {
        let text = read_text(path).map_err(|(line, message)| {
            Problems::one(Problem {
                place: Place::Line(path.to_owned(), line),
                key: String::new(),
                message,
            })
        })?;
        let document = Document {
            path,
            text: &text,
            problems: RefCell::default(),
        };
        let (table, errors) = DeTable::parse_recoverable(&text);
        for error in &errors {
            let span = error.span().unwrap_or_default();
            if error.message() == "duplicate key" {
                let key = text.get(span.clone()).unwrap_or_default();
                document.tell(span.start, key, "appears a second time; keep only one");
            } else {
                document.tell(
                    span.start,
                    "",
                    error.message().replace('\n', "; ") + &explain_lookalike(&text, span.start),
                );
            }
        }
        let file = errors
            .is_empty()
            .then(|| Section::new(&document, table.get_ref(), String::new(), 0, keys));
        let converted = file.as_ref().and_then(convert);
        let mut problems = document.problems.take();
        problems.sort_by_key(|(at, _)| *at);
        let problems = Problems(problems.into_iter().map(|(_, problem)| problem).collect());
        converted.filter(|_| problems.0.is_empty()).ok_or(problems)
    }

    fn tell(&self, at: usize, key: &str, message: impl Display) {
        let mut problems = self.problems.borrow_mut();
        if problems.len() < PROBLEMS_MAX {
            let line = 1 + self
                .text
                .bytes()
                .take(at)
                .filter(|byte| *byte == b'\n')
                .count();
            let place = Place::Line(self.path.to_owned(), line);
            problems.push((
                at,
                Problem {
                    place,
                    key: format!("{key:.200}"),
                    message: message.to_string(),
                },
            ));
        }
    }
}

/// A table.
pub(super) struct Section<'a> {
    document: &'a Document<'a>,
    table: &'a DeTable<'a>,
    /// Its full name with a final dot; empty for the top level.
    prefix: String,
    at: usize,
}

/// An entry of a list.
pub(super) enum Entry<'a> {
    Text(&'a str),
    Table(Section<'a>),
}

impl<'a> Section<'a> {
    /// Reports all other keys than `keys`, unless there are none.
    fn new(
        document: &'a Document<'a>,
        table: &'a DeTable<'a>,
        prefix: String,
        at: usize,
        keys: &[&str],
    ) -> Self {
        for name in table
            .keys()
            .filter(|it| !keys.is_empty() && !keys.contains(&it.get_ref().as_ref()))
        {
            let (at, name) = (name.span().start, name.get_ref());
            let secret = format!("{name}_file");
            let message = match suggest::nearest(name, keys.iter().copied()) {
                _ if keys.contains(&&*secret) => {
                    format!("is not a known key; keep it in a file, and name that with {secret}")
                }
                Some(meant) => format!("is not a known key; did you mean {meant}?"),
                None => format!("is not a known key; there are {}", keys.join(", ")),
            };
            document.tell(at, &format!("{prefix}{name}"), message);
        }
        Self {
            document,
            table,
            prefix,
            at,
        }
    }

    fn value(&self, key: &str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.table.get(key)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }

    pub(super) fn has_table(&self, key: &str) -> bool {
        self.value(key).is_some_and(|it| it.get_ref().is_table())
    }

    /// Its keys, in the order of the file.
    pub(super) fn keys(&self) -> Vec<&'a str> {
        let mut keys: Vec<_> = self.table.keys().collect();
        keys.sort_by_key(|key| key.span().start);
        keys.into_iter().map(|key| key.get_ref().as_ref()).collect()
    }

    /// Reports a mistake at the key's line, or at that of the table if the key is missing.
    pub(super) fn tell(&self, key: &str, message: impl Display) {
        let at = self.value(key).map_or(self.at, |value| value.span().start);
        let name = format!("{}{key}", self.prefix);
        self.document.tell(at, name.trim_end_matches('.'), message);
    }

    /// Returns the value, or reports the error.
    pub(super) fn check<T>(&self, key: &str, result: Result<T, impl Display>) -> Option<T> {
        result
            .map_err(|error| self.tell(key, format_args!("{error:#}")))
            .ok()
    }

    /// Reports that the key is missing, if it is. Returns the key.
    pub(super) fn require<'k>(&self, key: &'k str, example: &str) -> &'k str {
        if !self.has(key) {
            self.tell(key, format_args!("is missing; add {example}"));
        }
        key
    }

    fn typed<T>(
        &self,
        key: &str,
        expected: impl Display,
        take: impl FnOnce(&'a DeValue<'a>) -> Option<T>,
    ) -> Option<T> {
        let taken = take(self.value(key)?.get_ref());
        self.check(key, taken.ok_or_else(|| format!("expected {expected}")))
    }

    pub(super) fn section(&self, key: &str, keys: &[&str]) -> Option<Self> {
        let prefix = format!("{}{key}", self.prefix);
        let table = self.typed(key, format_args!("a table: [{prefix}]"), DeValue::as_table)?;
        Some(Self::new(
            self.document,
            table,
            prefix + ".",
            self.value(key)?.span().start,
            keys,
        ))
    }

    /// A text that MQTT can carry.
    pub(super) fn text(&self, key: &str) -> Option<&'a str> {
        let text = self.typed(key, "a text in quotes", DeValue::as_str)?;
        self.check(key, checked(text))
    }

    pub(super) fn parsed<T, E: Display>(
        &self,
        key: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        self.check(key, parse(self.text(key)?))
    }

    pub(super) fn word(&self, key: &str, words: &[&'static str]) -> Option<&'static str> {
        let find = |value: &DeValue<'_>| {
            words
                .iter()
                .copied()
                .find(|word| Some(*word) == value.as_str())
        };
        self.typed(
            key,
            format_args!("one of \"{}\"", words.join("\", \"")),
            find,
        )
    }

    pub(super) fn switch(&self, key: &str) -> Option<bool> {
        self.typed(key, "true or false", DeValue::as_bool)
    }

    pub(super) fn number(&self, key: &str, range: RangeInclusive<u16>) -> Option<u16> {
        let number = self.large_number(key, (*range.start()).into()..=(*range.end()).into());
        number?.try_into().ok()
    }

    pub(super) fn large_number(&self, key: &str, range: RangeInclusive<u32>) -> Option<u32> {
        if let (Some(unit), Some(text)) = (Unit::of_name(key), self.value(key)?.get_ref().as_str())
        {
            let number = unit
                .parse(text)
                .map_err(|error| format!("{text:?} {error}"));
            let number = u32::try_from(self.check(key, number)?).ok();
            let (min, max, unit) = (range.start(), range.end(), unit.name());
            let outside = || format!("{text:?} is out of range; expected {min} to {max} {unit}");
            return self.check(
                key,
                number.filter(|it| range.contains(it)).ok_or_else(outside),
            );
        }
        self.typed(
            key,
            format_args!("a whole number from {} to {}", range.start(), range.end()),
            |value| {
                let number = value.as_integer()?;
                u32::from_str_radix(number.as_str(), number.radix())
                    .ok()
                    .filter(|it| range.contains(it))
            },
        )
    }

    /// A text, or a list of texts and of tables with these keys. Without keys, only texts.
    pub(super) fn list(&self, key: &str, keys: &[&str]) -> Vec<Entry<'a>> {
        let Some(value) = self.value(key) else {
            return Vec::new();
        };
        let entries = value
            .get_ref()
            .as_array()
            .map_or_else(|| std::slice::from_ref(value), |list| &list[..]);
        if entries.is_empty() {
            self.tell(key, "is empty");
        }
        let entry = |entry: &'a Spanned<DeValue<'a>>| match entry.get_ref() {
            DeValue::String(text) => self.check(key, checked(text)).map(Entry::Text),
            DeValue::Table(table) if !keys.is_empty() => {
                let prefix = format!("{}{key}.", self.prefix);
                Some(Entry::Table(Self::new(
                    self.document,
                    table,
                    prefix,
                    entry.span().start,
                    keys,
                )))
            }
            _ => self.check(key, Err("expected a list of texts in quotes")),
        };
        entries.iter().filter_map(entry).collect()
    }

    pub(super) fn texts(&self, key: &str) -> Vec<&'a str> {
        let text = |entry| {
            if let Entry::Text(text) = entry {
                Some(text)
            } else {
                None
            }
        };
        self.list(key, &[]).into_iter().filter_map(text).collect()
    }

    /// The same, but the list may be empty.
    pub(super) fn texts_or_none(&self, key: &str) -> Vec<&'a str> {
        let list = self.value(key).and_then(|it| it.get_ref().as_array());
        if list.is_some_and(|list| list.is_empty()) {
            return Vec::new();
        }
        self.texts(key)
    }

    /// Relative paths start at the config's folder.
    pub(super) fn path(&self, key: &str) -> Option<PathBuf> {
        self.beside_config(self.text(key)?)
    }

    pub(super) fn beside_config(&self, path: &str) -> Option<PathBuf> {
        Some(self.document.path.parent()?.join(path))
    }

    /// The one line of the file that the key names.
    pub(super) fn secret(&self, key: &str) -> Option<Secret> {
        self.check(key, Secret::read(self.path(key)?))
    }
}

pub(super) fn checked(text: &str) -> Result<&str, &'static str> {
    match text {
        _ if text.contains(char::is_control) => {
            Err("has a line break or another control character")
        }
        // Leaves room for prefixes and suffixes.
        _ if text.len() > TEXT_BYTES_MAX / 4 => Err("is longer than 16383 bytes"),
        _ => Ok(text),
    }
}
