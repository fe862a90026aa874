//! Prints answers of the API: tables for people, JSON for scripts.

use std::borrow::Borrow;
use std::io::{self, Write};

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::Value;
use tabwriter::TabWriter;

use crate::escape::{self, printable};

/// The heading of a column, and what it shows of an item.
pub(crate) type Column<T> = (&'static str, fn(&T) -> Value);

/// Lists [`Column`]s: `columns!(|it: Type| "HEADING" => it.field, ...)`.
macro_rules! columns {
    (|$item:ident: $kind:ty| $($heading:literal => $value:expr),+ $(,)?) => {
        &[$(($heading, (|$item: &$kind| serde_json::json!($value)) as fn(&$kind) -> serde_json::Value)),+]
    };
}

pub(crate) use columns;

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    /// For people; the layout may change
    Table,
    /// For scripts: what the API answers
    Json,
}

/// The flag `-o`.
#[derive(Args, Debug)]
#[command(next_help_heading = None::<&str>)]
pub(crate) struct Output {
    /// Format of the output
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        global = true,
        default_value = "table"
    )]
    output: Format,
}

impl Output {
    pub(crate) fn is_json(&self) -> bool {
        self.output == Format::Json
    }

    /// Prints a list: a line per item, or a JSON array. `none` goes to stderr instead of an empty table.
    pub(crate) fn table<T>(
        &self,
        items: &[impl Borrow<T> + Serialize],
        columns: &[Column<T>],
        none: &str,
    ) -> anyhow::Result<()> {
        if self.is_json() {
            let json = serde_json::to_string_pretty(items)?;
            return Ok(writeln!(io::stdout(), "{}", escape::json(&json))?);
        }
        if items.is_empty() {
            eprintln!("{none}");
            return Ok(());
        }
        let headings = columns.iter().map(|(heading, _)| (*heading).to_owned());
        let cells = |item: &T| columns.iter().map(|(_, of)| cell(&of(item))).collect();
        aligned(
            [headings.collect()]
                .into_iter()
                .chain(items.iter().map(Borrow::borrow).map(cells)),
        )
    }

    /// Prints one object for people: a line per column that has a value.
    pub(crate) fn lines<T>(&self, object: &T, lines: &[Column<T>]) -> anyhow::Result<()> {
        let values = lines.iter().map(|(label, of)| (label, of(object)));
        let given = values.filter(|(_, value)| !value.is_null());
        aligned(given.map(|(label, value)| vec![format!("{label}:"), cell(&value)]))
    }

    /// Prints the outcome of a change: the sentence, or the API's answer as JSON, if it has one.
    pub(crate) fn done(&self, answer: &impl Serialize, sentence: &str) -> anyhow::Result<()> {
        let answer = serde_json::to_value(answer)?;
        if !self.is_json() {
            writeln!(io::stdout(), "{}", printable(sentence))?;
        } else if !answer.is_null() {
            writeln!(io::stdout(), "{}", escape::json(&format!("{answer:#}")))?;
        }
        Ok(())
    }
}

pub(super) fn aligned(rows: impl Iterator<Item = Vec<String>>) -> anyhow::Result<()> {
    let mut table = TabWriter::new(io::stdout().lock()).padding(2);
    for row in rows {
        writeln!(table, "{}", row.join("\t"))?;
    }
    Ok(table.flush()?)
}

/// A value as text for people.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        Value::Number(_) | Value::Object(_) => printable(&value.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cell_has_no_control_characters() {
        assert_eq!(
            cell(&json!(["é\u{1b}[2J\t", true, null, 3])),
            "é\\u{1b}[2J\\t, yes, -, 3"
        );
    }
}
