//! One user of a file, with checked cells.

use bifrust_providers::check_password_hash;
use bifrust_registry::User;
use serde_json::Value;

use super::columns::{Cells, Column, LISTS, warn_of_unknown};
use super::flags::{is_true, yes_or_no};
use super::{HashOptions, Password, Remarks, foreign};
use crate::fields::{Scram, UserName};

/// Maximum length of a password in CONNECT.
const PASSWORD_BYTES_MAX: usize = u16::MAX as usize;

const SUPERUSER: &str = "`is_superuser` is not imported: these users follow their topic rules like all others, and get \
     no access to the API";

const HIDDEN_RULE: &str = "this cell has an invalid rule (not shown, in case it is a password); check the rule, and the \
     order of the columns";

/// One user of a file.
pub struct Row {
    /// The line on which the user begins.
    pub line: u64,
    /// The name of the user.
    pub name: String,
    /// `None` if the file has none, so that an existing user keeps its password.
    pub password: Option<Password>,
    /// Whether the file has a column of passwords or hashes. Then no message may quote a cell, because the columns may
    /// be swapped.
    pub has_password_column: bool,
    /// The SCRAM verifier of the password.
    pub scram: Option<String>,
    /// The lists that the file has, by their index in [`LISTS`]. Each is JSON, which takes far less memory than many short
    /// texts while a long import runs.
    lists: Vec<(usize, String)>,
    /// The cell `bind_client_id`, if the file has that column.
    binding: Option<Option<bool>>,
}

impl Row {
    pub(super) fn new(
        line: u64,
        cells: Cells,
        options: &HashOptions,
        remarks: &mut Remarks,
    ) -> Result<Self, String> {
        let [mut name, mut plain, mut hash, mut salt, mut scram] = [const { String::new() }; 5];
        let (mut lists, mut binding) = (Vec::new(), None);
        let has_password_column = cells
            .iter()
            .any(|it| matches!(it.0, Column::Password | Column::PasswordHash));
        for (column, value) in cells {
            match column {
                Column::Name => name = text(column, value)?,
                Column::Password => plain = text(column, value)?,
                Column::PasswordHash => hash = text(column, value)?,
                Column::Salt => salt = text(column, value)?,
                Column::Scram => scram = text(column, value)?,
                Column::Binding => binding = Some(yes_or_no(column.name(), &value)?),
                Column::IsSuperuser if is_true(&value) => remarks.warn(Some(line), SUPERUSER),
                Column::Switch(switch) if !switch.check(&value)? => {
                    warn_of_unknown(switch.0, remarks)
                }
                Column::IsSuperuser | Column::Namespace | Column::Switch(_) => {}
                Column::List(index) => {
                    lists.push((index, checked_list(index, value, has_password_column)?))
                }
            }
        }
        if name.is_empty() {
            return Err("this user has no user_id".to_owned());
        }
        let password = match (plain.is_empty(), hash.is_empty()) {
            (true, true) => None,
            (true, false) => Some(options.password(hash, &salt, remarks)?),
            (false, true) => Some(plain_password(line, plain, &salt, options, remarks)?),
            (false, false) => return Err("give password or password_hash, not both".to_owned()),
        };
        if matches!(&password, Some(Password::Plain(text)) if text.len() > PASSWORD_BYTES_MAX) {
            return Err(format!("a password has at most {PASSWORD_BYTES_MAX} bytes"));
        }
        let scram = (!scram.is_empty()).then(|| Scram::try_from(scram));
        Ok(Self {
            line,
            name: UserName::try_from(name)?.0,
            password,
            has_password_column,
            scram: scram.transpose()?.map(|it| it.0),
            lists,
            binding,
        })
    }

    /// Whether the file has this list for the user.
    pub fn has_list(&self, name: &str) -> bool {
        self.lists
            .iter()
            .any(|(index, _)| LISTS[*index].name == name)
    }

    /// Gives the user the lists that the file has. Its other lists stay.
    pub fn set_lists(&self, user: &mut User) {
        for (index, json) in &self.lists {
            let list = serde_json::from_str(json).expect("the list was written as JSON");
            (LISTS[*index].set)(user, list);
        }
    }

    /// The user's `bind_client_id`, which was `before`. A blank cell removes a binding, as it removes a list.
    pub fn binding(&self, before: Option<bool>) -> Option<bool> {
        match self.binding {
            Some(cell) => cell.or_else(|| before.filter(|is_bound| !is_bound)),
            None => before,
        }
    }

    /// About how much memory the row takes.
    pub fn bytes(&self) -> usize {
        let password = self.password.as_ref().map_or(0, |password| match password {
            Password::Plain(text) | Password::Hash(text) => text.len(),
        });
        let lists = (self.lists.iter()).map(|list| size_of_val(list) + list.1.len());
        let scram = self.scram.as_ref().map_or(0, String::len);
        size_of::<Self>() + self.name.len() + password + scram + lists.sum::<usize>()
    }
}

pub(super) fn text(column: Column, value: Value) -> Result<String, String> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text),
        // Programs write serial numbers and PINs without quotes.
        Value::Number(number) if !number.is_f64() => Ok(number.to_string()),
        _ => Err(format!("{} must be a text in quotes", column.name())),
    }
}

/// A hash that is imported as a plain password would lock its user out, and would let anybody in who has the file.
fn plain_password(
    line: u64,
    text: String,
    salt: &str,
    options: &HashOptions,
    remarks: &mut Remarks,
) -> Result<Password, String> {
    let is_like_hash = foreign::is_like_digest(&text);
    let is_hash = (is_like_hash && options.expects_hashes())
        || foreign::is_hash(&text)
        || (text.starts_with('$') && check_password_hash(&text).is_ok());
    if !salt.is_empty() || is_hash {
        return Err("the column `password` is for plain passwords, but this user has a salt or a hash; name the \
             column `password_hash`. If the passwords only look like hashes, also give the algorithm `plain`"
            .to_owned());
    }
    if is_like_hash {
        remarks.warn(
            Some(line),
            "the plain password looks like a hash; if it is one, name the column `password_hash`",
        );
    }
    Ok(Password::Plain(text))
}

/// The JSON of a valid list. A cell has JSON, or one entry per line; an empty cell has no list.
fn checked_list(index: usize, value: Value, may_be_password: bool) -> Result<String, String> {
    let name = LISTS[index].name;
    let list: Result<Option<Vec<String>>, _> = match value {
        Value::String(cell) if cell.trim().is_empty() => Ok(None),
        Value::String(cell) if cell.starts_with('[') => serde_json::from_str(&cell),
        Value::String(cell) => {
            let entries = cell.lines().map(str::trim).filter(|it| !it.is_empty());
            Ok(Some(entries.map(str::to_owned).collect()))
        }
        value => serde_json::from_value(value),
    };
    let list = list
        .map_err(|_| format!(r#"{name} must be a list of texts, such as ["first", "second"]"#))?;
    for entry in list.iter().flatten() {
        (LISTS[index].check)(entry).map_err(|why| {
            let why = if may_be_password {
                HIDDEN_RULE
            } else {
                why.as_str()
            };
            format!("{name}: {why}")
        })?;
    }
    Ok(Value::from(list).to_string())
}
