//! Converts a users file, as `bifrust import mosquitto` writes it, to the JSON that a node imports.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;
use bifrust_formats::foreign_file::{USER_HEADING, is_users_file};
use bifrust_model::DEFAULT_TENANT;
use bifrust_providers::{ANY_PASSWORD, NO_PASSWORD, User, UserFile, decode_text};
use serde_json::{Map, Value};

use crate::escape::printable;

/// Maximum number of users that an error names.
const NAMED_MAX: usize = 5;

/// The text of a users file; `None` for any other file.
pub(super) fn text(bytes: &[u8]) -> Option<String> {
    decode_text(bytes.to_vec())
        .ok()
        .filter(|it| is_users_file(it))
}

/// The users for this tenant. Each stands on its line of the users file, so that the node's remarks name the right lines.
pub(super) fn convert(path: &Path, text: &str, tenant: &str) -> anyhow::Result<String> {
    let content = UserFile::new(path).parse(text)?;
    if let Some(warning) = &content.warning {
        eprintln!("warning: {}", printable(warning));
    }
    let tenants: BTreeSet<&str> = content.users.iter().map(|it| it.tenant.as_str()).collect();
    let has_several = tenants.len() > 1;
    if has_several && !tenants.contains(tenant) {
        bail!(
            "the users file has {} tenants, but no user of the tenant {tenant}; choose one of its tenants with --tenant",
            tenants.len()
        );
    }
    if has_several {
        eprintln!(
            "note: the users file has several tenants; only the users of {tenant} are imported"
        );
    }
    let is_chosen = |user: &User| !has_several || user.tenant == tenant;
    check_passwords(content.users.iter().filter(|it| is_chosen(it)))?;

    let mut users = content.users.iter();
    let mut json = String::new();
    for line in text.lines() {
        if line.trim_start().starts_with(USER_HEADING) {
            json.extend(users.next().filter(|it| is_chosen(it)).map(object));
        }
        json.push('\n');
    }
    // TOML has other spellings of the heading.
    json.extend(users.filter(|it| is_chosen(it)).map(|it| object(it) + "\n"));
    Ok(json)
}

/// Entries without a password hold the rules of anonymous clients and of certificates. The registry cannot store them, and
/// leaving them out silently could free those clients of their rules.
fn check_passwords<'a>(users: impl Iterator<Item = &'a User>) -> anyhow::Result<()> {
    let names: Vec<_> = users
        .filter(|it| [NO_PASSWORD, ANY_PASSWORD].contains(&it.password.as_str()))
        .map(|it| format!("{:?}", it.name))
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    bail!(
        "no user was imported, because the password \"{NO_PASSWORD}\" or \"{ANY_PASSWORD}\" works only in a node's users \
         file; entries with such a password: {}, such as {}. Remove these entries from a copy of the file, and import the \
         copy. Before you admit their clients without a password, give those clients the rules of the entries",
        names.len(),
        names[..names.len().min(NAMED_MAX)].join(", ")
    )
}

/// A list that the user lacks is left out, so that `--replace` removes no rule of an existing user.
fn object(user: &User) -> String {
    // The node objects if the users of one tenant would join another one. `default` only means that none was chosen.
    let tenant = Some(user.tenant.as_str()).filter(|it| *it != DEFAULT_TENANT);
    let members: [(&str, Value); 8] = [
        ("user_id", user.name.as_str().into()),
        ("tenant", tenant.into()),
        ("password_hash", user.password.as_str().into()),
        ("scram", user.scram.as_deref().into()),
        ("publish", user.publish.as_deref().into()),
        ("subscribe", user.subscribe.as_deref().into()),
        ("acl", user.acl.as_deref().into()),
        ("bind_client_id", user.bind_client_id.into()),
    ];
    let given = members.into_iter().filter(|(_, value)| !value.is_null());
    let given: Map<_, _> = given
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    Value::Object(given).to_string()
}

#[cfg(test)]
mod tests {
    use bifrust_formats::user_table::{self, HashOptions};

    use super::*;

    const HASH: &str = "$2b$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";

    fn entry(tenant: &str, name: &str, password: &str) -> String {
        format!(
            "[[user]]\ntenant = {tenant:?}\nname = {name:?}\npassword = {password:?}\nacl = []\n"
        )
    }

    /// The line and name of each user that a node reads.
    fn imported(file: &str, tenant: &str) -> anyhow::Result<Vec<String>> {
        let text = text(file.as_bytes()).expect("a users file");
        let json = convert(Path::new("users.toml"), &text, tenant)?;
        let table = user_table::read(json.into_bytes(), &HashOptions::default());
        assert!(table.remarks.errors.is_empty());
        assert!(
            table
                .rows
                .iter()
                .all(|it| it.has_list("acl") && !it.has_list("publish"))
        );
        Ok(table
            .rows
            .iter()
            .map(|it| format!("{} {}", it.line, it.name))
            .collect())
    }

    #[test]
    fn one_tenant_goes_into_any_tenant_and_of_several_only_the_chosen_one() {
        let one = format!("# Users\n{}", entry("default", "a", HASH));
        assert_eq!(imported(&one, "beta").unwrap(), ["2 a"]);
        let two = one + &entry("acme", "b", HASH);
        assert_eq!(imported(&two, "acme").unwrap(), ["7 b"]);
        assert!(imported(&two, "beta").is_err());
        assert_eq!(text(b"user_id,acl\na,\"\n[[user]]\n\""), None);
    }

    #[test]
    fn entries_without_a_password_stop_the_import() {
        for password in [NO_PASSWORD, ANY_PASSWORD] {
            let file = entry("default", "a", HASH) + &entry("default", "*", password);
            let error = imported(&file, "beta").unwrap_err().to_string();
            assert!(error.contains("such as \"*\""), "{error}");
        }
    }
}
