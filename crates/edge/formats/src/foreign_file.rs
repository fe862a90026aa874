//! Recognizes the files in which other brokers keep their users together with their permissions.
//!
//! No command imports such a file as it is: its users would lose their permissions on the way.

const OF_MOSQUITTO: &str = "this is the file of Mosquitto's dynamic security plugin, which cannot be imported as it is; \
     convert its clients for `bifrust user import` as docs/getting-started/from-mosquitto.md#dynamic-security shows";

const OF_EMQX_4: &str = "this is a data export of EMQX 4, which cannot be imported as it is; convert its users for \
     `bifrust user import` as docs/getting-started/from-emqx.md#users-of-emqx-4 shows";

const OF_PASSWORD_FILE: &str = "this is a password file of Mosquitto; convert it with its ACL file by `bifrust import \
     mosquitto --to new`, and then run `bifrust user import new/users.toml`, as \
     docs/getting-started/from-mosquitto.md#into-a-running-cluster shows";

const OF_USERS_FILE: &str = "this is a users file, which only the command `bifrust user import` reads; the name of a \
     file above 32 MiB must end with .toml";

/// Begins each user of a users file.
pub const USER_HEADING: &str = "[[user]]";

/// The name of a member that each file of a kind has, and that no table of users has.
const KINDS: [(&str, &str); 2] = [
    (r#""defaultACLAccess""#, OF_MOSQUITTO),
    (r#""auth_mnesia""#, OF_EMQX_4),
];

/// What the file is, and what to do with it; `None` if it is not of a known kind.
pub fn advice(text: &str) -> Option<&'static str> {
    if !text.trim_start().starts_with('{') {
        return None;
    }
    let has_member = |name: &str| {
        let mut behind = text.split(name).skip(1);
        behind.any(|it| it.trim_start().starts_with(':'))
    };
    let (_, advice) = KINDS.into_iter().find(|(name, _)| has_member(name))?;
    Some(advice)
}

/// Whether the text is a users file of BifRust.
pub fn is_users_file(text: &str) -> bool {
    first_entry(text).starts_with(USER_HEADING)
}

/// Like [`advice`], for a text in which an import of users finds no header.
pub(crate) fn advice_without_header(text: &str) -> Option<&'static str> {
    if is_users_file(text) {
        return Some(OF_USERS_FILE);
    }
    let (_, hash) = first_entry(text).split_once(':')?;
    let is_of_mosquitto = ["$6$", "$7$", "$argon2id$"]
        .iter()
        .any(|it| hash.starts_with(it));
    is_of_mosquitto.then_some(OF_PASSWORD_FILE)
}

/// The first line that is neither blank nor a comment.
fn first_entry(text: &str) -> &str {
    let mut lines = text.lines().map(str::trim);
    lines
        .find(|it| !it.is_empty() && !it.starts_with('#'))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user_table::{self, HashOptions};

    #[test]
    fn an_import_of_users_names_the_kind_of_file_in_its_only_remark() {
        let many = r#"{"username": "a"},"#.repeat(20_000);
        let large = format!(r#"{{"clients": [{many} {{}}], "defaultACLAccess": {{}}}}"#);
        let small = r#"{"clients": [], "roles": [], "defaultACLAccess" : {}}"#;
        let export =
            r#"{"version":"4.4","users":[],"auth_mnesia":[{"login":"a"}],"acl_mnesia":[]}"#;
        for (file, expected) in [
            (large.as_str(), OF_MOSQUITTO),
            (small, OF_MOSQUITTO),
            (export, OF_EMQX_4),
            (
                "# Devices\npump:$7$101$c2FsdA==$aGFzaA==\n",
                OF_PASSWORD_FILE,
            ),
            ("# Users\n\n[[user]]\nname = \"pump\"\n", OF_USERS_FILE),
        ] {
            let remarks = user_table::read(file.into(), &HashOptions::default()).remarks;
            assert_eq!((remarks.errors.len(), remarks.warnings.len()), (1, 0));
            assert_eq!(remarks.errors[0].message, expected);
        }
    }

    #[test]
    fn a_value_is_not_mistaken_for_a_member() {
        for text in [
            r#"{"user_id": "auth_mnesia", "password": "\"defaultACLAccess\":"}"#,
            r#"{allow, {username, "auth_mnesia"}, all, ["a"]}."#,
            r#"user_id,"auth_mnesia":"#,
        ] {
            assert_eq!(advice(text), None, "{text}");
        }
    }
}
