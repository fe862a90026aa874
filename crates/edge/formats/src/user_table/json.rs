//! Reads users from JSON: a list of objects, or one object after another as in JSON Lines.
//!
//! The objects are parsed one at a time, which gives each its line and bounds the memory.

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

use super::columns::{self, Cells, Column};
use super::{Collector, Remarks, TOO_LARGE, USER_BYTES_MAX, Window};

const CUT_OFF: &str = "the file ends before its list of users does; restore the whole file";

/// Whether the text is meant as JSON. A title above a table may begin with a bracket too.
pub(super) fn is_json(text: &str) -> bool {
    let text = text.trim_start();
    let in_list = text.strip_prefix('[').map(str::trim_start);
    text.starts_with('{') || in_list.is_some_and(|it| it.starts_with(['{', '[', ']', '"']))
}

pub(super) fn read(
    is_list: bool,
    window: Window<'_>,
    start: usize,
    collector: &mut Collector<'_>,
) -> Option<usize> {
    let mut lines = window.lines();
    let position_of = |rest: &str| window.text.len() - rest.len();
    let mut rest = window.text[start..].trim_start();
    while !window.may_cut(position_of(rest)) {
        let line = lines.at(position_of(rest));
        if !is_list && rest.is_empty() {
            return None;
        }
        if is_list && let Some(behind) = rest.strip_prefix(']').map(str::trim_start) {
            if !behind.is_empty() || !window.is_last {
                let why = "text follows the end of the list of users; remove it";
                let line = lines.at(position_of(behind));
                collector.remarks().error(Some(line), why);
            }
            return None;
        }
        let (object, behind) = match split_value(rest, window.is_last) {
            Ok(parts) => parts,
            Err((lines_down, why)) => {
                collector.remarks().error(Some(line + lines_down), &why);
                return None;
            }
        };
        let cells = cells(object, collector.remarks());
        let bytes = position_of(rest)..position_of(behind);
        if collector.add(line, bytes, cells).is_break() {
            return None;
        }
        rest = behind.trim_start();
        if let Some(behind) = rest.strip_prefix(',') {
            rest = behind.trim_start();
        } else if is_list && !rest.is_empty() && !rest.starts_with(']') {
            let why = "a comma or the end of the list must follow each user";
            let line = lines.at(position_of(rest));
            collector.remarks().error(Some(line), why);
            return None;
        }
    }
    Some(position_of(rest))
}

/// Splits a text behind its first value. An error has the number of lines that stand before the mistake.
fn split_value(text: &str, ends_file: bool) -> Result<(&str, &str), (u64, String)> {
    let mut values = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => Ok(text.split_at(values.byte_offset())),
        Some(Err(error)) if !error.is_eof() => {
            Err((error.line().saturating_sub(1) as u64, invalid(&error)))
        }
        _ if ends_file => Err((0, CUT_OFF.to_owned())),
        _ => Err((
            0,
            crate::foreign_file::advice(text)
                .unwrap_or(TOO_LARGE)
                .to_owned(),
        )),
    }
}

/// The parser's message without its position, which counts from the beginning of the user.
fn invalid(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = message.split(" at line ").next().unwrap_or_default();
    format!("this is not valid JSON: {cause}")
}

fn cells(object: &str, remarks: &mut Remarks) -> Result<Cells, String> {
    if !object.starts_with('{') {
        return Err(
            r#"a user must be an object, such as {"user_id": "…", "password": "…"}"#.to_owned(),
        );
    }
    if let Some(advice) = crate::foreign_file::advice(object) {
        return Err(advice.to_owned());
    }
    if object.len() > USER_BYTES_MAX {
        return Err(TOO_LARGE.to_owned());
    }
    let members: Map<String, Value> =
        bifrust_text::json::parse(object.as_bytes()).map_err(|it| invalid(&it))?;
    let mut cells = Cells::new();
    for (name, value) in members {
        match Column::named(&name) {
            Some(column) => cells.push((column, value)),
            None => columns::warn_of_unknown(&name, remarks),
        }
    }
    columns::check_unique(cells.iter().map(|(column, _)| *column))?;
    Ok(cells)
}
