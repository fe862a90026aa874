//! Detects whether the end of a users file is missing.
//!
//! A file that was cut off between two lines can still be valid TOML, but has lost users, or an `acl` that
//! restricts one. So `bifrust user` writes a first line that announces an end line. Both are
//! comments, which older versions ignore. Users that people add after the end line are valid too.

/// Announces [`END_LINE`].
pub(super) const FIRST_LINE: &str =
    "# This file is complete only if this line follows its users: # End of the users file";
/// Follows the last user.
pub(super) const END_LINE: &str = "# End of the users file";

/// Whether the first line announces an end line that is missing.
pub(super) fn is_missing(text: &str) -> bool {
    let text = text.trim();
    let is_cut_in_first_line = !text.is_empty() && FIRST_LINE.starts_with(text);
    let mut is_awaited = is_cut_in_first_line;
    for line in text.lines().map(str::trim) {
        if line == FIRST_LINE {
            is_awaited = true;
        } else if line == END_LINE {
            is_awaited = false;
        }
    }
    is_awaited
}
