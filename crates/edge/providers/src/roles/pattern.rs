//! Compares the filter of an ordered rule with a topic or filter, in the two ways that lists of rules do not need.
//!
//! Both comparisons serve rules that deny, so they match when in doubt: if the value of a placeholder is missing, or has a
//! `/`, `+` or `#`, it stands for all that follows. A client therefore cannot escape a denial by its choice of a name.

use bifrust_model::ClientInfo;

/// The levels of a valid rule, with their placeholders.
#[derive(Debug)]
pub(super) struct Pattern(Box<str>);

impl Pattern {
    pub(super) fn new(rule: &str) -> Self {
        Self(rule.into())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether some topic matches both the pattern and `asked`. Unlike in a subscription, a wildcard at the start of the
    /// pattern also matches topics that begin with `$`.
    pub(super) fn overlaps(&self, client: &ClientInfo, asked: &str) -> bool {
        if self.0.starts_with('$') && asked.starts_with(['+', '#']) {
            return false;
        }
        let mut asked = asked.split('/');
        for level in self.0.split('/') {
            match (level, asked.next()) {
                ("#", _) | (_, Some("#")) => return true,
                (_, None) => return false,
                ("+", _) => {}
                (_, Some(other)) => match is_level(level, client, other) {
                    None => return true,
                    Some(is_equal) if is_equal || other == "+" => {}
                    Some(_) => return false,
                },
            }
        }
        // `a/#` also matches the topic `a`.
        matches!(asked.next(), None | Some("#"))
    }

    /// Whether `asked` is the pattern itself, with the same wildcards.
    pub(super) fn equals(&self, client: &ClientInfo, asked: &str) -> bool {
        let mut asked = asked.split('/');
        for level in self.0.split('/') {
            match asked.next().map(|other| is_level(level, client, other)) {
                Some(Some(true)) => {}
                Some(None) => return true,
                Some(Some(false)) | None => return false,
            }
        }
        asked.next().is_none()
    }
}

/// Whether a level of a pattern has this text for the client; `None` if the value of a placeholder is no plain level.
fn is_level(mut level: &str, client: &ClientInfo, text: &str) -> Option<bool> {
    let mut rest = Some(text);
    while let Some((plain, behind)) = level.split_once('%') {
        let (letter, behind) = behind.split_at_checked(1)?;
        let value = match letter {
            "c" => client.client.as_str(),
            "u" => client.user.as_deref()?,
            _ => "%",
        };
        if value.contains(['/', '+', '#']) {
            return None;
        }
        rest = rest.and_then(|it| it.strip_prefix(plain)?.strip_prefix(value));
        level = behind;
    }
    Some(rest == Some(level))
}
