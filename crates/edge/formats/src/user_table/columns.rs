//! The columns of a table of users. In JSON they are the members of each object.

use bifrust_providers::check_acl;
use bifrust_registry::User;
use serde_json::Value;

use super::Remarks;
use super::flags::Switch;
use crate::fields::Rule;

/// Maximum number of warnings up to which a further unknown column gets one, so that room stays for other warnings.
const WARNINGS_MAX: usize = 20;

/// Maximum length of the name of an unknown column in a warning, in bytes.
const NAME_BYTES_MAX: usize = 40;

/// The cells of one user.
pub(super) type Cells = Vec<(Column, Value)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    Name,
    Password,
    PasswordHash,
    Salt,
    IsSuperuser,
    Scram,
    Namespace,
    Binding,
    Switch(Switch),
    /// The index in [`LISTS`].
    List(usize),
}

/// A column whose cells have a list of texts, or no list.
pub struct List {
    pub name: &'static str,
    /// Checks one entry.
    pub(super) check: fn(&str) -> Result<(), String>,
    pub get: fn(&User) -> Option<&[String]>,
    pub(super) set: fn(&mut User, Option<Vec<String>>),
}

/// The lists of a user. An entry here is all that a further list needs to be imported and exported.
pub static LISTS: &[List] = &[
    List {
        name: "publish",
        check: check_rule,
        get: |user| user.publish.as_deref(),
        set: |user, list| user.publish = list,
    },
    List {
        name: "subscribe",
        check: check_rule,
        get: |user| user.subscribe.as_deref(),
        set: |user, list| user.subscribe = list,
    },
    List {
        name: "acl",
        check: |text| check_acl(&[text.to_owned()]),
        get: |user| user.acl.as_deref(),
        set: |user, list| user.acl = list,
    },
    List {
        name: "roles",
        // The import checks the names against the tenant's roles.
        check: |_| Ok(()),
        get: |user| user.roles.as_deref(),
        set: |user, list| user.roles = list,
    },
];

fn check_rule(text: &str) -> Result<(), String> {
    Rule::try_from(text.to_owned()).map(drop)
}

impl Column {
    /// The column with this heading. Letter case, spaces, `_` and `-` do not matter.
    pub(super) fn named(heading: &str) -> Option<Self> {
        let is_letter = |it: &char| !it.is_whitespace() && !"_-\u{feff}".contains(*it);
        let letters: String = heading.chars().filter(is_letter).collect();
        let letters = letters.to_ascii_lowercase();
        if let Some(switch) = Switch::named(&letters) {
            return Some(Self::Switch(switch));
        }
        Some(match &letters[..] {
            // EMQX's built-in database has `user_id`, and its tables for SQL databases have `username`.
            "userid" | "username" | "user" => Self::Name,
            "password" => Self::Password,
            "passwordhash" => Self::PasswordHash,
            "salt" | "passwordsalt" => Self::Salt,
            "issuperuser" => Self::IsSuperuser,
            "scram" => Self::Scram,
            "bindclientid" => Self::Binding,
            "namespace" | "tenant" | "tenantid" => Self::Namespace,
            other => Self::List(LISTS.iter().position(|list| list.name == other)?),
        })
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Name => "user_id",
            Self::Password => "password",
            Self::PasswordHash => "password_hash",
            Self::Salt => "salt",
            Self::IsSuperuser => "is_superuser",
            Self::Scram => "scram",
            Self::Binding => "bind_client_id",
            Self::Namespace => "namespace",
            Self::Switch(switch) => switch.0,
            Self::List(index) => LISTS[index].name,
        }
    }
}

/// Fails if a column appears twice. Switches may, as with `is_deleted` and `deleted_at`.
pub(super) fn check_unique(columns: impl Iterator<Item = Column>) -> Result<(), String> {
    let mut seen = Vec::new();
    for column in columns.filter(|it| !matches!(it, Column::Switch(_))) {
        if seen.contains(&column) {
            return Err(format!("{} is given twice; keep only one", column.name()));
        }
        seen.push(column);
    }
    Ok(())
}

/// Warns of a column that the import does not know. It may be a misspelt column of topic rules.
pub(super) fn warn_of_unknown(heading: &str, remarks: &mut Remarks) {
    if remarks.warnings.len() < WARNINGS_MAX {
        let heading = &heading[..heading.floor_char_boundary(NAME_BYTES_MAX)];
        remarks.warn(
            None,
            &format!("the column {heading:?} is unknown, and is ignored"),
        );
    }
}
