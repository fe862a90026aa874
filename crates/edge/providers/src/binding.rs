//! A client chooses its own id, so a rule with `%c` separates clients only if their ids are bound to their user names.
//! Whatever has such a rule says in its field `bind_client_id` whether they are, or whether a fleet shares the login.

/// The error for rules with `%c` that lack the answer.
pub const UNANSWERED: &str = "a rule has %c, and a client chooses its own id, so it could use the topics of another one; \
     set bind_client_id (--bind-client-id) to true to allow only the ids USER and USER/ANYTHING, or to false if a \
     fleet shares the login and its devices trust each other. %c allows nothing to an id with a /, so use the user name \
     as the id, or write %u";

/// Why rules with a placeholder allow nothing to a client with this id and user name, and what to do.
pub fn why_placeholders_fail(client_id: Option<&str>, user: Option<&str>) -> Option<&'static str> {
    let fails = |value: Option<&str>| value.is_some_and(|it| it.contains(['/', '+', '#']));
    match (fails(client_id), fails(user)) {
        (false, false) => None,
        (true, false) => Some(
            "a rule with %c allows this client nothing, because its id has a /, + or #; use an id without these, such \
             as the user name, or write %u in the rule",
        ),
        (false, true) => Some(
            "a rule with %u allows this user nothing, because its name has a /, + or #; use a name without these, or \
             write the topic without %u",
        ),
        (true, true) => Some(
            "a rule with %c or %u allows this client nothing, because its id and its user name have a /, + or #; use \
             names without these, or write the topic without a placeholder",
        ),
    }
}

/// Whether a rule has the placeholder `%c`.
pub fn has_client_id<'a>(mut rules: impl Iterator<Item = &'a String>) -> bool {
    rules.any(|rule| rule.split("%%").any(|part| part.contains("%c")))
}

/// Whether one of these lists has `%c`, and `answer` does not say whether ids are bound.
pub fn is_unanswered(lists: &[&Option<Vec<String>>], answer: Option<bool>) -> bool {
    answer.is_none() && has_client_id(lists.iter().copied().flatten().flatten())
}
