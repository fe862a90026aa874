//! The form in which keys are defined.

use crate::takes::Takes;

/// The definition of a key, which several sections may have.
pub(crate) struct Row {
    /// The path below the section.
    pub(crate) name: &'static str,
    pub(super) takes: Takes,
    pub(super) help: &'static str,
    pub(super) default: Option<&'static str>,
    pub(super) restricts: bool,
}

impl Row {
    pub(super) const fn new(name: &'static str, takes: Takes, help: &'static str) -> Self {
        Self {
            name,
            takes,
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
        $($constant:ident $(= $name:literal)?, $takes:expr, $help:literal $(, $method:ident($($argument:literal)?))*;)+
    ) => {
        $($(pub(crate) const $constant: &str = $name;)?)+

        $(#[$doc])*
        pub(super) const $table: &[Row] = &[$(Row::new($constant, $takes, $help)$(.$method($($argument)?))*),+];
    };
}

pub(super) use keys;
