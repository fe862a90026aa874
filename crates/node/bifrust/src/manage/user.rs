//! `bifrust user` without `--file`: changes the users in the registry, and lists all users of a running node.

use std::io::Write as _;

use base64::Engine as _;
use bifrust_api::types::{
    Direction, OldPasswordUser, RightsEffect, Rule, TopicRight, User, UserChanges, UserRights,
    UserSource,
};
use bifrust_providers::all_topics;
use hyper::Method;

use super::{Answer, Client, Output, Unread, checked, columns, segment, united, warn_of_missing};
use crate::arguments::{UserAdd, UserList, UserName, UserRemove};
use crate::escape::printable;
use crate::password;
use crate::user::{json_line, print_rights, rights, rules};

/// Size of the random password of a user without one.
const UNKNOWN_PASSWORD_BYTES: usize = 32;

/// `TENANT/USER`, and the path of that user. Without a tenant in the flags, it is the caller's default tenant.
fn locate(client: &Client, name: &UserName) -> anyhow::Result<(String, String)> {
    let (tenant, user) = name.named();
    let tenant = if name.tenant.is_none() && user == name.user {
        super::InTenant { tenant: None }.name(client)?
    } else {
        tenant.to_owned()
    };
    bifrust_model::TenantName::new(&tenant)?;
    anyhow::ensure!(!user.is_empty(), "the name of the user is empty");
    let path = format!("tenants/{tenant}/users/{}", segment(user));
    Ok((format!("{tenant}/{user}"), path))
}

pub(crate) fn add(client: &Client, output: &Output, add: &UserAdd) -> anyhow::Result<()> {
    let (name, path) = locate(client, &add.name)?;
    // Asked first, so that nobody types a password for a node that does not answer.
    let before = client.find::<User>(&path)?;
    let is_new = (before.as_ref()).is_none_or(|it| it.source == UserSource::File);
    let mut changes = changes_of(add, before.as_ref())?;
    let verb = if before.is_some() {
        "Change the user"
    } else {
        "Add the new user"
    };
    let effect = || client.post(&format!("{path}/preview"), &changes);
    if !add
        .preview
        .permits(output, &format!("{verb} {}?", printable(&name)), effect)?
    {
        return Ok(());
    }
    changes.password_base64 =
        password_of(add, is_new)?.map(|it| base64::engine::general_purpose::STANDARD.encode(it));
    let user: Answer<User> = client.send(Method::PUT, &path, &[], &changes)?;
    let what = if is_new { "added" } else { "changed" };
    match &user.secret {
        // Alone on stdout, so that a script can redirect it.
        Some(secret) => {
            eprintln!(
                "{what} {}; its password is shown only this once:",
                printable(&name)
            );
            output.done(&user, secret)?;
        }
        None => output.done(&user, &format!("{what} {name}"))?,
    }
    note_old_password(before.as_ref(), &user, !add.keep_password);
    if let Some(before) = &before {
        note_removed(&name, before, &user);
    }
    if user.hides_file_user {
        let has_both = changes.publish.is_some() && changes.subscribe.is_some();
        let kept = if is_new && !has_both {
            ", and keeps its rules where you gave no new ones"
        } else {
            ""
        };
        eprintln!(
            "note: {} hides the user of the same name in the users file{kept}",
            printable(&name)
        );
    }
    if !add.roles.is_empty() {
        let own = user.publish.iter().chain(&user.subscribe).flatten();
        super::note_role_beside_all_topics(&name, own.map(String::as_str));
    }
    let has_new_rules = !(add.publish.is_empty() && add.subscribe.is_empty());
    if has_new_rules && user.roles.is_none() && user.acl.is_none() && !user.default_roles.is_empty()
    {
        eprintln!(
            "note: these rules add to the tenant's default roles; to allow only the user's own rules, add --no-roles"
        );
    }
    print_rights(&user);
    Ok(())
}

fn note_old_password(before: Option<&User>, user: &User, has_new_password: bool) {
    let Some(until) = &user.old_password_until else {
        return;
    };
    eprintln!("note: the old password works until {}", printable(until));
    if has_new_password && before.is_some_and(|it| it.old_password_until.is_some()) {
        eprintln!(
            "note: the user had two passwords already; a new password replaces the newer one, and the old one stays"
        );
    }
}

pub(crate) fn list_old_passwords(
    client: &Client,
    output: &Output,
    tenant: &super::InTenant,
) -> anyhow::Result<()> {
    let (mut users, mut missing) = (Vec::<Answer<OldPasswordUser>>::new(), Vec::new());
    client.pages(
        &format!("{}/old-passwords", tenant.path(client)?),
        &[],
        None,
        |page| {
            users.extend(page.items);
            if missing.is_empty() {
                missing = page.missing_nodes;
            }
        },
    )?;
    let totals = put_connected_first(&mut users);
    let columns = columns!(|it: OldPasswordUser|
        "USER" => it.name,
        "VALID UNTIL" => it.valid_until,
        "CONNECTED WITH OLD" => it.connections,
        "LAST OLD LOGIN" => it.last_old_login,
        "LAST NEW LOGIN" => it.last_new_login,
    );
    output.table(&users, columns, "no user needs an old password that is still valid; passwords that have ended are not listed")?;
    if !users.is_empty() && !output.is_json() {
        eprintln!("{totals}");
    }
    anyhow::ensure!(
        !warn_of_missing(client, &missing),
        "the clients of that node may use old passwords too"
    );
    Ok(())
}

/// Returns the totals of the list.
fn put_connected_first(users: &mut [Answer<OldPasswordUser>]) -> String {
    users.sort_by_key(|it| it.connections == 0);
    let connected = users.partition_point(|it| it.connections > 0);
    let clients: u64 = users.iter().map(|it| it.connections).sum();
    format!(
        "users that may need the old password: {}; connected with it: {connected}; their connections: {clients}",
        users.len()
    )
}

fn password_of(add: &UserAdd, is_new: bool) -> anyhow::Result<Option<Vec<u8>>> {
    Ok(if add.no_password {
        // Each user of the registry has a hash, so this user gets a random password, which is discarded.
        let mut unknown = vec![0; UNKNOWN_PASSWORD_BYTES];
        getrandom::fill(&mut unknown)
            .map_err(|error| anyhow::anyhow!("no random numbers: {error}"))?;
        Some(unknown)
    } else {
        let hint = if is_new {
            ""
        } else {
            "; to change only the rules or roles of this user, add --keep-password"
        };
        (!add.keep_password && !add.generate_secret)
            .then(|| password::read_with_hint(add.password_file.as_deref(), hint))
            .transpose()?
    })
}

/// The request without its password.
fn changes_of(add: &UserAdd, before: Option<&User>) -> anyhow::Result<UserChanges> {
    let kept = before.filter(|_| add.append);
    let list = |given: &[String], nothing, old: fn(&User) -> Option<&[String]>| match kept
        .and_then(old)
        .filter(|_| !given.is_empty())
    {
        Some(old) => Some(united(old, given)),
        None => rules(given, nothing),
    };
    let all_checked = |texts: Vec<String>| {
        let rules: Result<Vec<_>, _> = texts.iter().map(|it| checked::<Rule>(it)).collect();
        rules.map(Some)
    };
    let publish = list(&add.publish, add.publish_nothing, |it| {
        it.publish.as_deref()
    });
    let subscribe = list(&add.subscribe, add.subscribe_nothing, |it| {
        it.subscribe.as_deref()
    });
    let [publish, subscribe] =
        [publish, subscribe].map(|list| add.all_topics.then(all_topics).or(list));
    anyhow::ensure!(
        publish.is_none() || subscribe.is_none() || kept.is_none_or(|it| it.acl.is_none()),
        "rules for both directions would replace the user's acl; append to one direction at a time"
    );
    Ok(UserChanges {
        password: None,
        password_base64: None,
        generate_secret: add.generate_secret,
        bind_client_id: add.bind_client_id,
        keep_old_password_seconds: add.keep_old_password,
        scram: (add.scram || add.no_scram || add.no_password).then_some(add.scram),
        publish: publish.map(all_checked).transpose()?,
        subscribe: subscribe.map(all_checked).transpose()?,
        roles: if add.reset_roles {
            Some(None)
        } else {
            list(&add.roles, add.no_roles, |it| it.roles.as_deref()).map(Some)
        },
    })
}

pub(crate) fn show_rights(client: &Client, output: &Output, name: &UserName) -> anyhow::Result<()> {
    let (_, path) = locate(client, name)?;
    let rights: Answer<UserRights> = client.get(&format!("{path}/rights"), &[])?;
    for warning in &rights.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    if output.is_json() {
        return output.done(&rights, "");
    }
    let columns = columns!(|it: TopicRight|
        "ACTION" => it.direction,
        "TOPICS" => it.filter,
        "RESULT" => result_of(it),
        "SOURCE" => it.source,
    );
    output.table(&rights.items, columns, "")
}

fn result_of(right: &TopicRight) -> String {
    let result = if right.allowed { "allowed" } else { "denied" };
    match (right.conditional, right.overridden) {
        (true, _) => format!("{result} on conditions"),
        (_, true) => format!("{result} despite"),
        _ => result.to_owned(),
    }
}

/// A flag replaces its whole list, which surprises somebody who wanted to add one entry.
fn note_removed(name: &str, before: &User, after: &User) {
    let lists = [
        ("publish", &before.publish, &after.publish),
        ("subscribe", &before.subscribe, &after.subscribe),
        ("roles", &before.roles, &after.roles),
    ];
    for (field, old, kept) in lists {
        let kept = kept.as_deref().unwrap_or_default();
        for entry in old.iter().flatten().filter(|it| !kept.contains(it)) {
            eprintln!(
                "note: {}: removed from {field}: {}",
                printable(name),
                printable(entry)
            );
        }
    }
}

pub(crate) fn remove(client: &Client, output: &Output, remove: &UserRemove) -> anyhow::Result<()> {
    let (name, path) = locate(client, &remove.name)?;
    let hides_file_user = (client.find::<User>(&path)?).is_some_and(|it| it.hides_file_user);
    // A script is not asked, but its log should say what the removal has deleted.
    let effect = client.get::<Answer<RightsEffect>>(&format!("{path}/removal-preview"), &[]);
    let lost = (effect.as_ref().ok()).map(|it| (it.ended_sessions, it.deleted_messages));
    if !remove.preview.permits(
        output,
        &format!("Remove the user {}?", printable(&name)),
        || effect,
    )? {
        return Ok(());
    }
    output.done(
        &client.delete::<Unread>(&path, &[])?,
        &format!("removed {name}"),
    )?;
    if let Some((sessions @ 1.., messages)) = lost {
        eprintln!(
            "note: persistent sessions that end with this user: {sessions}; their queued messages: {messages}"
        );
    }
    if hides_file_user {
        eprintln!(
            "note: the user {} of the users file stays without effect",
            printable(&name)
        );
    }
    Ok(())
}

/// The users file may still have users of an earlier tenant of this name.
pub(super) fn note_file_users(client: &Client, tenant: &str) {
    let users = client.list::<User>(&format!("tenants/{tenant}/users"), &[], Some(1));
    if users.is_ok_and(|users| !users.is_empty()) {
        eprintln!(
            "note: the users file has users of {tenant}, which can log in; `bifrust user list --tenant {tenant}` shows them"
        );
    }
}

fn source(user: &User) -> &'static str {
    match user.source {
        UserSource::Registry if user.hides_file_user => "registry (hides file)",
        UserSource::Registry => "registry",
        UserSource::File if user.differs_between_nodes => "file (nodes differ)",
        UserSource::File => "file",
    }
}

pub(crate) fn list(client: &Client, output: &Output, list: &UserList) -> anyhow::Result<()> {
    let path = match &list.tenant {
        Some(tenant) => format!("tenants/{tenant}/users"),
        None => "users".to_owned(),
    };
    let (mut users, mut missing) = (Vec::<Answer<User>>::new(), Vec::new());
    let query = [("search", list.search.as_deref())];
    client.pages(&path, &query, None, |page| {
        users.extend(page.items);
        if missing.is_empty() {
            missing = page.missing_nodes;
        }
    })?;
    // The exit code stays 0: the registry is complete, and the nodes usually have equal files.
    warn_of_missing(client, &missing);
    if list.json {
        let mut out = std::io::stdout().lock();
        let mut lines = users.iter().map(|user| json_line(user));
        return Ok(lines.try_for_each(|line| writeln!(out, "{line}"))?);
    }
    let columns = columns!(|it: User|
        "TENANT" => it.tenant,
        "USER" => it.name,
        "SCRAM" => it.scram,
        "PUBLISH" => rights(it, Direction::Publish),
        "SUBSCRIBE" => rights(it, Direction::Subscribe),
        "SOURCE" => source(it),
    );
    let none = match list.search {
        Some(_) => "no user matches",
        None => "there are no users; `bifrust user add` adds one",
    };
    output.table(&users, columns, none)
}

#[cfg(test)]
mod tests {
    use super::{Answer, OldPasswordUser, put_connected_first};

    #[test]
    fn users_that_are_connected_with_an_old_password_come_first() {
        let user = |name: &str, connections: u64| -> Answer<OldPasswordUser> {
            let json =
                serde_json::json!({"name": name, "valid_until": "", "connections": connections});
            serde_json::from_value(json).unwrap()
        };
        let mut users = [user("a", 0), user("b", 1), user("c", 3)];
        let totals = put_connected_first(&mut users);
        assert_eq!(users.map(|it| it.name.clone()), ["b", "c", "a"]);
        assert!(totals.ends_with(": 3; connected with it: 2; their connections: 4"));
    }
}
