//! The form in which keys are defined.

use crate::value_kind::ValueKind;

/// The definition of a key, which several sections may have.
pub(crate) struct Row {
    /// The path below the section.
    pub(crate) name: &'static str,
    pub(super) value_kind: ValueKind,
    pub(super) help: &'static str,
    pub(super) default: Option<&'static str>,
    pub(super) restricts: bool,
}

impl Row {
    pub(super) const fn new(name: &'static str, value_kind: ValueKind, help: &'static str) -> Self {
        Self {
            name,
            value_kind,
            help,
            default: None,
            restricts: false,
        }
    }

    /// States the default: as in a config file, or in words if it depends on something else. Without this, the default
    /// is the value that an empty config gets.
    pub(super) const fn default(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    /// Marks a key without which a node admits more clients.
    pub(super) const fn restricting(mut self) -> Self {
        self.restricts = true;
        self
    }

    pub(super) fn find(tables: &[&'static [Self]], name: &str) -> Option<&'static Self> {
        tables
            .iter()
            .copied()
            .flatten()
            .find(|row| row.name == name)
    }
}

/// Defines a table of [`Row`]s, and a constant with the name of each key.
///
/// ```text
/// CONSTANT = "name", accepted values, "description", calls of methods of Row;
/// ```
///
/// A row without `= "name"` has the name that another table has given to its constant.
macro_rules! keys {
    (
        $(#[$doc:meta])* $table:ident:
        $($constant:ident $(= $name:literal)?, $value_kind:expr, $help:literal $(, $method:ident($($argument:literal)?))*;)+
    ) => {
        $($(pub(crate) const $constant: &str = $name;)?)+

        $(#[$doc])*
        pub(super) const $table: &[Row] = &[$(Row::new($constant, $value_kind, $help)$(.$method($($argument)?))*),+];
    };
}

pub(super) use keys;
