//! Files with a table of users: CSV and JSON as EMQX takes them, as spreadsheets save them, and as an export writes them.
//!
//! ```text
//! bytes -> encoding -> text -> csv or json -> the cells of each line -> row -> Row
//! users of the registry -> writing -> bytes
//! ```
//!
//! This module opens no file and does not know which users exist. Its messages never quote a password or a hash.

mod columns;
mod csv;
mod doubtful;
mod encoding;
mod flags;
mod foreign;
mod hashes;
mod json;
mod parts;
mod remarks;
mod row;
mod text_cell;
mod writing;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::{ControlFlow, Range};

use bifrust_model::DEFAULT_TENANT;

pub use self::columns::LISTS;
use self::columns::{Cells, Column};
pub use self::hashes::HashOptions;
pub use self::parts::{Part, Parts, Source, split};
pub use self::remarks::Remarks;
pub use self::row::Row;
pub use self::text_cell::has_apostrophe_in_secrets;
pub use self::writing::{Format, SECRETS_HEAD, Writer, secret_line};

/// Maximum number of users in a file that a node reads. A larger file is imported in [parts](split).
pub const USERS_MAX: usize = 250_000;

/// Maximum size of one user in a file. Its parsed form can take many times as much memory.
const USER_BYTES_MAX: usize = 256 << 10;

const TOO_LARGE: &str =
    "this user is larger than 256 KiB; look for a quote or a bracket that is not closed";

/// The valid users of a file, and what is wrong with the rest.
pub struct Table {
    /// The valid users, in the order of the file.
    pub rows: Vec<Row>,
    /// The errors and warnings.
    pub remarks: Remarks,
    /// The namespace of the first user, which all users must have. Empty for EMQX's global namespace.
    namespace: Option<String>,
}

impl Table {
    /// Keeps the users of a namespace from joining the users of another one by accident.
    pub fn check_tenant(&mut self, tenant: &str) {
        let other = self
            .namespace
            .as_deref()
            .filter(|it| !it.is_empty() && *it != tenant);
        let Some(namespace) = other else {
            return;
        };
        let namespace = namespace.escape_debug().to_string();
        let namespace = if self.rows.iter().any(|it| it.has_password_column) {
            "another namespace".to_owned()
        } else {
            format!("the namespace \"{namespace:.64}\"")
        };
        let what = format!(
            "these users belong to {namespace}, and would share their topics with all users of the tenant {tenant}"
        );
        if tenant == DEFAULT_TENANT {
            let why = format!(
                "{what}; import them into their own tenant (--tenant), or remove the column"
            );
            self.remarks.error(None, &why);
        } else {
            self.remarks.warn(None, &what);
        }
    }

    fn check_namespace(&mut self, cells: &Cells) -> Result<(), String> {
        let cell = cells.iter().find(|it| it.0 == Column::Namespace);
        let own = cell
            .map(|it| row::text(it.0, it.1.clone()))
            .transpose()?
            .unwrap_or_default();
        if *self.namespace.get_or_insert_with(|| own.clone()) != own {
            return Err("this user has another namespace or tenant than the first user, but an import fills one tenant; \
                 split the file, and import each part into its own tenant".to_owned());
        }
        Ok(())
    }
}

/// A password as a file gives it.
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub enum Password {
    /// The password itself.
    Plain(String),
    /// As the registry stores it.
    Hash(String),
}

/// Collects the users that the reader of a format finds.
struct Collector<'a> {
    table: Table,
    options: &'a HashOptions,
    /// The line of each name.
    lines: HashMap<String, u64>,
    /// The number of users so far, with the invalid ones.
    count: usize,
    /// Set if the users go into parts instead of the table. Then only what a node cannot see in one part is checked.
    stretches: Option<Vec<parts::Stretch>>,
}

/// About the memory that [`read`] and the check of its rows take, besides the file.
pub fn memory_for(file: &[u8]) -> usize {
    const ROW_BYTES: usize = 512;
    let rows = file.iter().filter(|it| matches!(it, b'\n' | b'\r' | b'{'));
    2 * file.len() + rows.take(USERS_MAX).count() * ROW_BYTES
}

/// Reads a file of either format.
pub fn read(bytes: Vec<u8>, options: &HashOptions) -> Table {
    let mut collector = Collector::new(options, None);
    if let Some(text) = encoding::decode(bytes, collector.remarks())
        && let Some((layout, start)) = Layout::of(&text, collector.remarks())
    {
        layout.read(Window::whole(&text), start, &mut collector);
    }
    collector.finish()
}

/// The format of a file, as its beginning shows it.
enum Layout {
    Csv(csv::Header),
    Json { is_list: bool },
}

impl Layout {
    /// Also returns the position behind which the users stand. `None` after an error.
    fn of(text: &str, remarks: &mut Remarks) -> Option<(Self, usize)> {
        if !json::is_json(text) {
            let (header, start) = csv::header(text, remarks)?;
            return Some((Self::Csv(header), start));
        }
        let list = text.trim_start().strip_prefix('[');
        let (is_list, start) = (list.is_some(), text.len() - list.unwrap_or(text).len());
        Some((Self::Json { is_list }, start))
    }

    /// Reads the users from `start` on. Returns the position at which the next window must begin, unless reading has ended.
    fn read(
        &self,
        window: Window<'_>,
        start: usize,
        collector: &mut Collector<'_>,
    ) -> Option<usize> {
        match self {
            Self::Csv(header) => csv::read(header, window, start, collector),
            Self::Json { is_list } => json::read(*is_list, window, start, collector),
        }
    }
}

/// The text of a file, or a piece of that text which begins before a user.
#[derive(Clone, Copy)]
struct Window<'a> {
    text: &'a str,
    first_line: u64,
    /// Whether the file ends with this text.
    is_last: bool,
}

impl<'a> Window<'a> {
    fn whole(text: &'a str) -> Self {
        Self {
            text,
            first_line: 1,
            is_last: true,
        }
    }

    fn lines(&self) -> Lines<'a> {
        Lines {
            line: self.first_line,
            ..Lines::new(self.text)
        }
    }

    /// Whether a user that begins here is left to the next window, because this window may lack the user's end.
    fn may_cut(&self, position: usize) -> bool {
        !self.is_last && self.text.len().saturating_sub(position) < 2 * USER_BYTES_MAX
    }
}

impl<'a> Collector<'a> {
    fn new(options: &'a HashOptions, stretches: Option<Vec<parts::Stretch>>) -> Self {
        Self {
            table: Table {
                rows: Vec::new(),
                remarks: Remarks::default(),
                namespace: None,
            },
            options,
            lines: HashMap::new(),
            count: 0,
            stretches,
        }
    }

    fn finish(self) -> Table {
        let mut table = self.table;
        doubtful::warn_of_passwords(&table.rows, &mut table.remarks);
        if self.count == 0 && table.remarks.errors.is_empty() {
            table.remarks.error(None, "the file has no users");
        }
        table
    }

    fn remarks(&mut self) -> &mut Remarks {
        &mut self.table.remarks
    }

    /// Whether the cells of this column have to be read.
    fn needs(&self, column: Column) -> bool {
        self.stretches.is_none() || matches!(column, Column::Name | Column::Namespace)
    }

    /// Takes the cells of one user, or the reason why they cannot be read. The user has these `bytes` of the window. Breaks
    /// if the reader should stop.
    fn add(
        &mut self,
        line: u64,
        bytes: Range<usize>,
        cells: Result<Cells, String>,
    ) -> ControlFlow<()> {
        let cells = cells.and_then(|it| self.table.check_namespace(&it).map(|()| it));
        self.count += 1;
        let added = if let Some(stretches) = &mut self.stretches {
            parts::add(stretches, line, bytes);
            cells.and_then(|cells| self.add_name_in(line, cells))
        } else if self.count > USERS_MAX {
            let why = format!(
                "a file has at most {USERS_MAX} users; split it, or use `bifrust user import`"
            );
            self.remarks().error(Some(line), &why);
            return ControlFlow::Break(());
        } else {
            cells.and_then(|cells| self.add_row(line, cells))
        };
        if let Err(why) = added {
            self.remarks().error(Some(line), &why);
        }
        if self.remarks().is_full() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn add_row(&mut self, line: u64, cells: Cells) -> Result<(), String> {
        let row = Row::new(line, cells, self.options, &mut self.table.remarks)?;
        self.add_name(line, row.name.clone())?;
        self.table.rows.push(row);
        Ok(())
    }

    /// The node reports a user without a name.
    fn add_name_in(&mut self, line: u64, cells: Cells) -> Result<(), String> {
        let cell = cells.into_iter().find(|it| it.0 == Column::Name);
        match cell.map(|it| row::text(it.0, it.1)).transpose()? {
            Some(name) if !name.is_empty() => self.add_name(line, name),
            _ => Ok(()),
        }
    }

    fn add_name(&mut self, line: u64, name: String) -> Result<(), String> {
        match self.lines.entry(name) {
            Entry::Occupied(first) => Err(format!(
                "line {} has a user of the same name; keep only one",
                first.get()
            )),
            Entry::Vacant(place) => {
                place.insert(line);
                Ok(())
            }
        }
    }
}

/// Turns positions in a text into line numbers. The positions must not decrease.
struct Lines<'a> {
    text: &'a [u8],
    position: usize,
    line: u64,
}

impl<'a> Lines<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            text: text.as_bytes(),
            position: 0,
            line: 1,
        }
    }

    /// The line of the first character from this position on that is no line break.
    fn at(&mut self, position: usize) -> u64 {
        while let Some(&byte) = self.text.get(self.position)
            && (self.position < position || matches!(byte, b'\r' | b'\n'))
        {
            self.position += 1;
            let is_lone_return = byte == b'\r' && self.text.get(self.position) != Some(&b'\n');
            self.line += u64::from(byte == b'\n' || is_lone_return);
        }
        self.line
    }
}
