//! Keeps the name of a user text in a spreadsheet.
//!
//! A spreadsheet runs a cell such as `=1+1` as a formula, and turns `007` into 7 and `mar-1` into a date, also if the cell
//! is in quotes. An export puts an apostrophe before such a name, and an import removes the apostrophe again.

use std::borrow::Cow;

const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];

/// The cell for a name.
pub(super) fn protect(name: &str) -> Cow<'_, str> {
    if needs_apostrophe(name) {
        format!("'{name}").into()
    } else {
        name.into()
    }
}

/// Whether a name gets an apostrophe in a file of secrets. Scripts read that file, so the only reasons are that a
/// spreadsheet would run the name as a formula, or that an import would change or refuse the name.
pub fn has_apostrophe_in_secrets(name: &str) -> bool {
    name.starts_with(['=', '+', '-', '@'])
        || protected(name).is_some()
        || name.trim() != name
        || name.contains(char::is_control)
        || is_rounded_number(name)
        || has_added_decimals(name)
}

/// The name in a cell that [`protect`] has changed; `None` for any other cell.
pub(super) fn protected(cell: &str) -> Option<&str> {
    cell.strip_prefix('\'').filter(|it| needs_apostrophe(it))
}

/// Apostrophes of the name itself do not count, so that a name such as `'t Hoen` in a file of another program stays whole.
fn needs_apostrophe(name: &str) -> bool {
    let text = name.trim_start_matches('\'').to_lowercase();
    let is_date = MONTHS.iter().any(|month| text.starts_with(month))
        && text.ends_with(|it: char| it.is_ascii_digit());
    !text.starts_with(char::is_alphabetic)
        || text.ends_with(char::is_whitespace)
        || text.contains(char::is_control)
        || is_date
        || ["true", "false"].contains(&&text[..])
}

/// Whether a cell is a long number that a spreadsheet has rounded, such as `3.56938E+14`.
pub(super) fn is_rounded_number(cell: &str) -> bool {
    let parts = cell.split_once("E+").or_else(|| cell.split_once("e+"));
    parts.is_some_and(|(digits, exponent)| {
        is_digits(&digits.replacen(['.', ','], "", 1)) && is_digits(exponent)
    })
}

/// Whether a cell is a whole number with decimals, such as `1002.0`. Spreadsheets and pandas write serial numbers so.
pub(super) fn has_added_decimals(cell: &str) -> bool {
    cell.split_once(['.', ','])
        .is_some_and(|(whole, decimals)| is_digits(whole) && ["0", "00"].contains(&decimals))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}
