//! Finds names by any part of them, in any letter case.

/// Comparing this many bytes of a name takes about as long as fetching the name.
const BYTES_PER_STEP: usize = 16;

/// The text that a name must contain. The default is empty, and matches every name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Search(String);

impl Search {
    /// A search for names that contain `part`.
    pub fn new(part: &str) -> Self {
        Self(fold(part))
    }

    /// The text in lower case. [`Self::new`] turns it into an equal search.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the search matches every name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the name contains the text.
    pub fn matches(&self, name: &str) -> bool {
        self.is_empty() || fold(name).contains(&self.0)
    }

    /// The work of [`Self::matches`], where fetching a name counts 1. Threads that other tenants share limit their work
    /// by this number, so that long names cannot keep them busy.
    pub fn work(&self, name: &str) -> usize {
        if self.is_empty() {
            0
        } else {
            name.len() / BYTES_PER_STEP
        }
    }
}

/// Gives all cases of a letter one form. The detour through upper case joins `ß` with `ss`, and `ς` with `σ`.
fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let lower = text.chars().flat_map(char::to_lowercase);
    let upper = lower.flat_map(char::to_uppercase);
    upper.flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_matches_in_any_letter_case() {
        for (part, name) in [
            ("", "pump"),
            ("UMP-1", "Pump-17"),
            ("KÜHL", "Tiefkühler"),
            ("STRASSE", "Hauptstraße"),
            ("ẞ", "gasse"),
            ("ΟΣ", "κόσμος"),
        ] {
            let search = Search::new(part);
            assert!(search.matches(name), "{part} in {name}");
            assert_eq!(Search::new(search.as_str()), search);
        }
        assert!(!Search::new("p.mp").matches("pump"));
        assert!(!Search::new("pumps").matches("pump"));
    }
}
