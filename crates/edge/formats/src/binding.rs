//! The field `bind_client_id` of a user.
//!
//! The registry stores only whether the ids are bound. A stored user with `%c` in a rule and without a binding has
//! therefore answered `false`, also one that is older than the question.

use bifrust_providers::binding::{UNANSWERED, is_unanswered};
use bifrust_registry::User;

fn needs_answer(user: &User) -> bool {
    is_unanswered(&[&user.publish, &user.subscribe, &user.acl], None)
}

/// The field of a stored user; `None` if its ids are not bound and no rule has `%c`.
pub fn shown(user: &User) -> Option<bool> {
    (user.binds_client_id || needs_answer(user)).then_some(user.binds_client_id)
}

/// The user with this answer. Fails if its rules need one and there is none.
pub fn answered(mut user: User, answer: Option<bool>) -> Result<User, String> {
    if answer.is_none() && needs_answer(&user) {
        return Err(UNANSWERED.to_owned());
    }
    user.binds_client_id = answer == Some(true);
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_with_the_client_id_needs_an_answer() {
        for (rule, answer, expected) in [
            ("read a/%c", None, None),
            ("read a/%c", Some(false), Some(Some(false))),
            ("read a/%c", Some(true), Some(Some(true))),
            ("read a/%%c", None, Some(None)),
            ("read a/%u", Some(false), Some(None)),
            ("read a/%u", Some(true), Some(Some(true))),
        ] {
            let user = User {
                acl: Some(vec![rule.to_owned()]),
                ..User::default()
            };
            let stored = answered(user, answer).ok();
            assert_eq!(stored.as_ref().map(shown), expected, "{rule} {answer:?}");
        }
    }
}
