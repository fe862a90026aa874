//! Writes users as CSV or JSON, in a form that an import reads back.

use bifrust_registry::User;
use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::columns::{Column, LISTS};
use super::text_cell;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[expect(
    missing_docs,
    reason = "comments would be part of the OpenAPI document"
)]
pub enum Format {
    #[default]
    Csv,
    Json,
}

/// Writes a file in pieces: its head, each user, and its end.
pub struct Writer {
    format: Format,
    columns: Vec<Column>,
    has_users: bool,
}

impl Writer {
    /// Begins a file, with or without the hashes of passwords.
    pub fn new(format: Format, with_hashes: bool) -> Self {
        let mut columns = vec![Column::Name];
        if with_hashes {
            columns.extend([Column::PasswordHash, Column::Scram]);
        }
        columns.extend((0..LISTS.len()).map(Column::List));
        columns.push(Column::Binding);
        Self {
            format,
            columns,
            has_users: false,
        }
    }

    /// The text before the first user.
    pub fn head(&self) -> String {
        let names: Vec<_> = self.columns.iter().map(|it| it.name()).collect();
        match self.format {
            // Without the byte-order mark, Excel does not read the file as UTF-8.
            Format::Csv => format!("\u{feff}{}\r\n", names.join(",")),
            Format::Json => "[".to_owned(),
        }
    }

    /// Goes on with a file that has users already.
    pub fn resume(&mut self) {
        self.has_users = true;
    }

    /// The text of the next user.
    pub fn user(&mut self, name: &str, user: &User) -> String {
        let is_first = !std::mem::replace(&mut self.has_users, true);
        let values = self.columns.iter().map(|column| {
            let value = match column {
                Column::Name => name.into(),
                Column::PasswordHash => user.password_hash.as_str().into(),
                Column::Scram => user.scram.as_deref().into(),
                Column::Binding => crate::binding::shown(user).into(),
                Column::List(index) => (LISTS[*index].get)(user).into(),
                Column::Password
                | Column::Salt
                | Column::IsSuperuser
                | Column::Namespace
                | Column::Switch(_) => Value::Null,
            };
            (*column, value)
        });
        if self.format == Format::Csv {
            let cells: Vec<_> = values.map(|(column, value)| cell(column, &value)).collect();
            return cells.join(",") + "\r\n";
        }
        let members = values.map(|(column, value)| format!("\"{}\": {value}", column.name()));
        let members: Vec<_> = members.collect();
        let comma = if is_first { "" } else { "," };
        format!("{comma}\n  {{{}}}", members.join(", "))
    }

    /// The text after the last user.
    pub fn end(&self) -> &'static str {
        match self.format {
            Format::Csv => "",
            Format::Json => "\n]\n",
        }
    }
}

/// The text before the first line of a file of generated secrets. An import reads such a file as one of plain passwords.
pub const SECRETS_HEAD: &str = "user_id,password\n";

/// The line of a user in that file.
pub fn secret_line(user: &str, secret: &str) -> String {
    let mark = if text_cell::has_apostrophe_in_secrets(user) {
        "'"
    } else {
        ""
    };
    format!("\"{mark}{}\",{secret}\n", user.replace('"', "\"\""))
}

/// A cell in quotes. Only a name can begin like a formula: a hash begins with `$` or a letter, and a list with `[`.
fn cell(column: Column, value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        Value::String(name) if column == Column::Name => text_cell::protect(name).into_owned(),
        Value::String(text) => text.clone(),
        // A spreadsheet that splits at semicolons does not see the quotes of later cells, and would begin a cell there.
        list => list.to_string().replace(';', "\\u003b"),
    };
    format!("\"{}\"", text.replace('"', "\"\""))
}
