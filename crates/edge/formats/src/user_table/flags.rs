//! Reads the cells that say yes or no, and refuses users that the other product does not let in.

use serde_json::Value;

const TRUE: [&str; 9] = ["1", "t", "y", "yes", "on", "true", "wahr", "vrai", "ja"];
const FALSE: [&str; 12] = [
    "", "null", "\\n", "0", "f", "n", "no", "off", "false", "falsch", "faux", "nein",
];

const ENABLING: [&str; 3] = ["enabled", "enable", "active"];
const DISABLING: [&str; 10] = [
    "disabled",
    "disable",
    "inactive",
    "deactivated",
    "locked",
    "blocked",
    "banned",
    "suspended",
    "revoked",
    "deleted",
];

/// A column that says whether a user may log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Switch(pub(super) &'static str);

impl Switch {
    /// Also finds `is_active` and `deleted_at`. `letters` are those of a heading, in lower case.
    pub(super) fn named(letters: &str) -> Option<Self> {
        let word = letters.strip_prefix("is").unwrap_or(letters);
        let event = word.strip_suffix("at").filter(|it| DISABLING.contains(it));
        let mut all = ENABLING.into_iter().chain(DISABLING).chain(["status"]);
        all.find(|it| *it == event.unwrap_or(word)).map(Self)
    }

    /// Fails unless the user may log in. Skipping its line would leave an existing user of that name enabled. Returns
    /// false if the cell is about something else, such as the status `offline`.
    pub(super) fn check(self, value: &Value) -> Result<bool, String> {
        let (name, word) = (self.0, word_of(value));
        let is_enabled = match (name, word.as_str()) {
            (_, word) if ENABLING.contains(&word) => !DISABLING.contains(&name),
            ("status", "0" | "false") => false,
            ("status", word) if !DISABLING.contains(&word) => return Ok(false),
            (_, word) if ENABLING.contains(&name) => TRUE.contains(&word),
            (_, word) => FALSE.contains(&word),
        };
        is_enabled.then_some(true).ok_or_else(|| {
            format!(
                "the column {name} marks this user as disabled or has an unclear value, but every imported user can log \
                 in; remove the line, or remove the column to enable all users"
            )
        })
    }
}

/// Spreadsheets translate `true`, so only what is known to be false counts as false.
pub(super) fn is_true(value: &Value) -> bool {
    !FALSE.contains(&word_of(value).as_str())
}

/// What a cell of this column says; `None` if it is blank.
pub(super) fn yes_or_no(column: &str, value: &Value) -> Result<Option<bool>, String> {
    match word_of(value).as_str() {
        "" | "null" => Ok(None),
        word if TRUE.contains(&word) => Ok(Some(true)),
        word if FALSE.contains(&word) => Ok(Some(false)),
        _ => Err(format!("{column} must be true or false")),
    }
}

fn word_of(value: &Value) -> String {
    let word = value
        .as_str()
        .map_or_else(|| value.to_string(), |it| it.trim().to_lowercase());
    // Programs write 1.0 for 1 if the column has empty cells.
    word.parse::<f64>()
        .map_or(word, |number| number.to_string())
}
