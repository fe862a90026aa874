//! Reads users from CSV. The header may stand below a title, and its line decides which character separates the cells.

use std::io::{Read as _, Take};

use csv::{Reader, ReaderBuilder, StringRecord};
use serde_json::Value;

use super::columns::{self, Cells, Column};
use super::{Collector, Lines, Remarks, TOO_LARGE, USER_BYTES_MAX, Window, text_cell};

const SEPARATORS: [u8; 4] = *b",;\t|";

/// Maximum number of rows above the header.
const TITLE_ROWS_MAX: usize = 100;

const NO_HEADER: &str = "the file has no header: one of its first lines must name `user_id` and the other columns, \
     such as `user_id,password` or `user_id,roles`; check their spelling. A JSON file must begin with `[` or `{`";

/// The rows of a text with their lines.
struct Rows<'a> {
    reader: Reader<Take<&'a [u8]>>,
    lines: Lines<'a>,
    /// The position in the text at which the reader begins.
    start: usize,
}

pub(super) struct Header {
    separator: u8,
    line: u64,
    headings: StringRecord,
    /// For each cell, its column; `None` if the column is unknown.
    columns: Vec<Option<Column>>,
}

/// Finds the header, and the position of the line break behind it. `None` after an error.
pub(super) fn header(text: &str, remarks: &mut Remarks) -> Option<(Header, usize)> {
    // Excel reads a first line such as `sep=;`, so some programs write one.
    let declared = (text.trim_start_matches('"').strip_prefix("sep="))
        .and_then(|rest| rest.bytes().next().filter(u8::is_ascii));
    let find = |columns_min| {
        let found = declared
            .into_iter()
            .chain(SEPARATORS)
            .filter_map(|separator| Header::find(text, separator, columns_min));
        found.min_by_key(|(header, _)| header.line)
    };
    // A list of devices that get generated secrets needs only their names.
    let only_names = || find(1).filter(|(header, _)| header.columns.len() == 1);
    let Some((header, end)) = find(2).or_else(only_names) else {
        let advice = crate::foreign_file::advice_without_header(text);
        remarks.error(None, advice.unwrap_or(NO_HEADER));
        return None;
    };
    if let Err(why) = columns::check_unique(header.columns.iter().flatten().copied()) {
        remarks.error(Some(header.line), &why);
        return None;
    }
    for (heading, column) in std::iter::zip(&header.headings, &header.columns) {
        if column.is_none() && !heading.trim().is_empty() {
            columns::warn_of_unknown(heading.trim(), remarks);
        }
    }
    Some((
        header,
        text.get(..end)?.trim_end_matches(['\r', '\n']).len(),
    ))
}

pub(super) fn read(
    header: &Header,
    window: Window<'_>,
    start: usize,
    collector: &mut Collector<'_>,
) -> Option<usize> {
    let mut rows = Rows::new(window, start, header.separator);
    let mut record = StringRecord::new();
    while !window.may_cut(rows.position()) {
        let (line, is_whole) = rows.next(&mut record)?;
        if !is_whole {
            collector.remarks().error(Some(line), TOO_LARGE);
            return None;
        }
        // Files that were joined repeat their header.
        if record.iter().all(|cell| cell.trim().is_empty()) || header.is(&record) {
            continue;
        }
        let (bytes, cells) = (
            rows.lines.position..rows.position(),
            header.cells(&record, collector),
        );
        if collector.add(line, bytes, cells).is_break() {
            return None;
        }
    }
    Some(rows.position())
}

impl<'a> Rows<'a> {
    fn new(window: Window<'a>, start: usize, separator: u8) -> Self {
        let mut builder = ReaderBuilder::new();
        builder
            .delimiter(separator)
            .has_headers(false)
            .flexible(true);
        let rest: &'a [u8] = &window.text.as_bytes()[start..];
        Self {
            reader: builder.from_reader(rest.take(0)),
            lines: window.lines(),
            start,
        }
    }

    /// The position in the text behind the rows that were read.
    fn position(&self) -> usize {
        let read = usize::try_from(self.reader.position().byte()).unwrap_or(usize::MAX);
        self.start.saturating_add(read)
    }

    /// Reads the next row. Returns its line, and whether the row is within the limit of size.
    fn next(&mut self, record: &mut StringRecord) -> Option<(u64, bool)> {
        let position = self.position();
        self.reader.get_mut().set_limit(USER_BYTES_MAX as u64);
        // The text is valid UTF-8, so only a row that the limit has cut off can be an error.
        let read = self.reader.read_record(record);
        let is_whole = read.is_ok() && self.reader.get_ref().limit() > 0;
        (!is_whole || matches!(read, Ok(true))).then(|| (self.lines.at(position), is_whole))
    }
}

impl Header {
    /// Finds the first row that names the column of user names, and has this many known columns. Also returns its end.
    fn find(text: &str, separator: u8, columns_min: usize) -> Option<(Self, usize)> {
        let mut rows = Rows::new(Window::whole(text), 0, separator);
        let mut headings = StringRecord::new();
        for _ in 0..TITLE_ROWS_MAX {
            let (line, _) = rows.next(&mut headings).filter(|(_, is_whole)| *is_whole)?;
            let columns: Vec<_> = headings.iter().map(Column::named).collect();
            if columns.contains(&Some(Column::Name))
                && columns.iter().flatten().count() >= columns_min
            {
                let header = Self {
                    separator,
                    line,
                    headings,
                    columns,
                };
                return Some((header, rows.position()));
            }
        }
        None
    }

    fn is(&self, record: &StringRecord) -> bool {
        let is_same =
            |(cell, heading): (&str, &str)| cell.trim_start_matches('\u{feff}') == heading;
        record.len() == self.headings.len() && std::iter::zip(record, &self.headings).all(is_same)
    }

    fn cells(&self, record: &StringRecord, collector: &Collector<'_>) -> Result<Cells, String> {
        let mut surplus = record.iter().skip(self.columns.len());
        if surplus.any(|cell| !cell.trim().is_empty()) {
            return Err(
                "this line has more cells than the header; put a cell that contains the separator in double quotes"
                    .to_owned(),
            );
        }
        let mut cells = Cells::new();
        for (index, column) in self.columns.iter().enumerate() {
            match (column.filter(|it| collector.needs(*it)), record.get(index)) {
                (Some(column), Some(cell)) => {
                    cells.push((column, Value::from(content(column, cell)?)));
                }
                (None, _) | (Some(Column::IsSuperuser), None) => {}
                // A file that is cut off here must not leave its last user without a list or a role that denies.
                (Some(column), None) => {
                    return Err(format!(
                        "this line ends before the column {}; complete it, and check that its quotes are closed",
                        column.name()
                    ));
                }
            }
        }
        Ok(cells)
    }
}

/// What a cell means, without what spreadsheets and databases add to it.
fn content(column: Column, cell: &str) -> Result<&str, String> {
    if column == Column::Name
        && let Some(name) = text_cell::protected(cell)
    {
        return Ok(name);
    }
    let (name, trimmed) = (column.name(), cell.trim());
    match column {
        Column::Password if trimmed != cell && !trimmed.is_empty() => Err(
            "the password begins or ends with a space; remove the space, or use JSON if it belongs to the password"
                .to_owned(),
        ),
        Column::List(_) => Ok(trimmed),
        _ if trimmed.contains(['\r', '\n']) => Err(format!(
            "{name} contains a line break; check that the quotes of this line are closed"
        )),
        _ if cell.starts_with(' ') && trimmed.starts_with('"') => Err(format!(
            "a space stands before the opening quote of {name}; remove the space"
        )),
        _ if text_cell::is_rounded_number(trimmed) => Err(format!(
            "a spreadsheet has rounded {name} like a number; open the original file again with this column as text"
        )),
        Column::Name | Column::Password | Column::Salt if text_cell::has_added_decimals(trimmed) => Err(format!(
            "{name} is a whole number with decimals, like 12.0; save this column as text, or use JSON if the decimals \
             belong to the value"
        )),
        _ if trimmed.contains(|it: char| it.is_ascii_control()) => Err(format!(
            "{name} contains a control character, such as a tab or a colour code; remove the character, or use JSON"
        )),
        // MySQL and PostgreSQL write these for a missing value.
        Column::Salt | Column::Namespace if ["NULL", "\\N"].contains(&trimmed) => Ok(""),
        _ => Ok(trimmed),
    }
}
