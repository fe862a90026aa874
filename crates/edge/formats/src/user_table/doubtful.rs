//! Warnings about plain passwords that are easy to guess, or that come from a mistake in a spreadsheet.

use std::collections::HashMap;

use super::{Password, Remarks, Row};

const AS_NAME: &str = "these users have their name as their password, which is easy to guess";

const AS_ERROR: &str = "these passwords are errors of a spreadsheet, such as #NAME?; open the original file again with \
     this column as text";

const SHARED: &str =
    "these users share a password with another user of the file, so one can log in as the other";

/// What Excel and Google Sheets show for a formula that fails, in English and German.
const ERRORS: [&str; 14] = [
    "#NAME?", "#REF!", "#VALUE!", "#DIV/0!", "#N/A", "#NUM!", "#NULL!", "#SPILL!", "#CALC!",
    "#ERROR!", "#BEZUG!", "#WERT!", "#NV", "#ZAHL!",
];

pub(super) fn warn_of_passwords(rows: &[Row], remarks: &mut Remarks) {
    let mut counts = HashMap::<&str, usize>::new();
    for (_, password) in rows.iter().filter_map(with_plain_password) {
        *counts.entry(password).or_default() += 1;
    }
    for (row, password) in rows.iter().filter_map(with_plain_password) {
        if password.eq_ignore_ascii_case(&row.name) {
            remarks.warn(Some(row.line), AS_NAME);
        }
        if is_error(password) {
            remarks.warn(Some(row.line), AS_ERROR);
        } else if counts.get(password).is_some_and(|count| *count > 1) {
            remarks.warn(Some(row.line), SHARED);
        }
    }
}

fn with_plain_password(row: &Row) -> Option<(&Row, &str)> {
    match &row.password {
        Some(Password::Plain(password)) => Some((row, password.as_str())),
        _ => None,
    }
}

/// LibreOffice also has errors such as `Err:509`.
fn is_error(cell: &str) -> bool {
    let code = cell.strip_prefix("Err:");
    ERRORS.contains(&cell) || code.is_some_and(|it| it.parse::<u16>().is_ok())
}
