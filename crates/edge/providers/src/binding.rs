//! A client chooses its own id, so a rule with `%c` separates clients only if their ids are bound to their user names.
//! Whatever has such a rule says in its field `bind_client_id` whether they are, or whether a fleet shares the login.

/// The error for rules with `%c` that lack the answer.
pub const UNANSWERED: &str = "a rule has %c, and a client chooses its own id, so it could use the topics of another one; \
     set bind_client_id (--bind-client-id) to true to allow only ids that begin with the user name, or to false if a \
     fleet shares the login and its devices trust each other";

/// Whether a rule has the placeholder `%c`.
pub fn has_client_id<'a>(mut rules: impl Iterator<Item = &'a String>) -> bool {
    rules.any(|rule| rule.split("%%").any(|part| part.contains("%c")))
}

/// Whether one of these lists has `%c`, and `answer` does not say whether ids are bound.
pub fn is_unanswered(lists: &[&Option<Vec<String>>], answer: Option<bool>) -> bool {
    answer.is_none() && has_client_id(lists.iter().copied().flatten().flatten())
}
