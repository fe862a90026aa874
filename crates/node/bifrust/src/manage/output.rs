//! Prints answers of the API: tables for people, JSON for scripts.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use serde_json::Value;
use tabwriter::TabWriter;

use crate::escape::{self, printable};

/// The heading of a column, and the member of an item that it shows; `a/b` is the member `b` of the member `a`.
pub(crate) type Column = (&'static str, &'static str);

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
    pub(crate) fn table(
        &self,
        items: &[Value],
        columns: &[Column],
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
        let cells = |item: &Value| {
            columns
                .iter()
                .map(|(_, member)| cell(member_of(item, member)))
                .collect()
        };
        aligned(
            [headings.collect()]
                .into_iter()
                .chain(items.iter().map(cells)),
        )
    }

    /// Prints one object: a line per column that has a value, or the whole object as JSON.
    pub(crate) fn object(&self, object: &Value, lines: &[Column]) -> anyhow::Result<()> {
        if self.is_json() {
            return self.done(object, "");
        }
        let values = lines
            .iter()
            .map(|(label, member)| (label, member_of(object, member)));
        let given = values.filter(|(_, value)| !value.is_null());
        aligned(given.map(|(label, value)| vec![format!("{label}:"), cell(value)]))
    }

    /// Prints the outcome of a change: the sentence, or the API's answer as JSON, if it has one.
    pub(crate) fn done(&self, answer: &Value, sentence: &str) -> anyhow::Result<()> {
        if !self.is_json() {
            writeln!(io::stdout(), "{}", printable(sentence))?;
        } else if !answer.is_null() {
            writeln!(io::stdout(), "{}", escape::json(&format!("{answer:#}")))?;
        }
        Ok(())
    }
}

fn member_of<'a>(item: &'a Value, member: &str) -> &'a Value {
    member.split('/').fold(item, |value, name| &value[name])
}

fn aligned(rows: impl Iterator<Item = Vec<String>>) -> anyhow::Result<()> {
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
