//! Makes a tenant's authenticator say what a client gets that brings no topic rules.

use crate::Fields;

const LISTS: [&str; 2] = ["publish", "subscribe"];

/// Whether the authenticator has no service that it asks about topics.
fn needs_lists(fields: &Fields) -> bool {
    fields.get("kind").is_some_and(|it| it == "jwt")
        || fields.get("check_topics").is_some_and(|it| *it == false)
}

/// Checks the fields of an authenticator that had the fields `old`. One that is stored without the lists works with none,
/// and can still get a new secret.
pub(crate) fn check(fields: &Fields, old: &Fields) -> Result<(), String> {
    if !needs_lists(fields) {
        return match LISTS.into_iter().find(|it| fields.contains_key(*it)) {
            Some(list) => Err(format!(
                "{list}: has no effect, because the service is asked about topics; remove the field, or set \
                 check_topics to false"
            )),
            None => Ok(()),
        };
    }
    let was_missing = |list: &str| {
        old.get("kind") == fields.get("kind") && needs_lists(old) && !old.contains_key(list)
    };
    let is_missing = |list: &&str| !fields.contains_key(*list) && !was_missing(list);
    let missing: Vec<&str> = LISTS.into_iter().filter(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let lines = Vec::from_iter(missing.iter().map(|it| format!("{it} = []")));
    let flags = Vec::from_iter(missing.iter().map(|it| format!("--{it} ''")));
    Err(format!(
        "the authenticator needs topic rules for clients that bring none; for no topic, add {} to the fields, or {} to \
         the command",
        lines.join(" and "),
        flags.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn error(fields: &Value, old: &Value) -> String {
        let checked = check(fields.as_object().unwrap(), old.as_object().unwrap());
        checked.err().unwrap_or_default()
    }

    #[test]
    fn a_new_authenticator_needs_both_lists_unless_its_service_checks_topics() {
        for (fields, words) in [
            (json!({"kind": "jwt"}), "--publish '' --subscribe ''"),
            (json!({"kind": "jwt", "publish": []}), "add subscribe = []"),
            (
                json!({"kind": "http", "check_topics": false}),
                "publish = [] and",
            ),
            (json!({"kind": "http", "publish": []}), "has no effect"),
        ] {
            let told = error(&fields, &json!({}));
            assert!(told.contains(words), "{fields}: {told}");
        }
        let closed = json!({"kind": "jwt", "publish": [], "subscribe": []});
        assert_eq!(error(&closed, &json!({})), "");
        assert_eq!(error(&json!({"kind": "http"}), &json!({})), "");
    }

    #[test]
    fn a_stored_authenticator_may_stay_without_a_list_but_not_lose_one() {
        let old = json!({"kind": "jwt", "publish": ["a"]});
        let changed = json!({"kind": "jwt", "publish": ["a"], "secret": "new"});
        assert_eq!(error(&changed, &old), "");
        assert!(error(&json!({"kind": "jwt"}), &old).contains("add publish = [] to"));
        let unchecked = json!({"kind": "http", "check_topics": false});
        assert_ne!(error(&unchecked, &json!({"kind": "http"})), "");
    }
}
