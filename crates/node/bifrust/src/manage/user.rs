//! `bifrust user` without `--file`: the users in the registry.

use std::io::Write as _;

use base64::Engine as _;
use serde_json::json;
use ureq::http::{Method, StatusCode};

use super::{Client, Output, Refusal, segment};
use crate::arguments::{UserAdd, UserList, UserName};
use crate::password;
use crate::user::{in_words, json_line, rules};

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
    let is_missing = |error: &Refusal| error.status == StatusCode::NOT_FOUND;
    let what = match client.get(&path, &[]) {
        Ok(_) => "changed",
        Err(error) if error.downcast_ref().is_some_and(is_missing) => "added",
        Err(error) => return Err(error),
    };
    let mut body = json!({"scram": (add.scram || add.no_scram).then_some(add.scram)});
    if !add.keep_password {
        let password = password::read(add.password_file.as_deref())?;
        body["password_base64"] = base64::engine::general_purpose::STANDARD
            .encode(password)
            .into();
    }
    if let Some(rules) = rules(&add.publish, add.publish_nothing) {
        body["publish"] = rules.into();
    }
    if let Some(rules) = rules(&add.subscribe, add.subscribe_nothing) {
        body["subscribe"] = rules.into();
    }
    let user = client.send(Method::PUT, &path, &[], Some(&body))?;
    output.done(&user, &format!("{what} {name}"))
}

pub(crate) fn remove(client: &Client, output: &Output, name: &UserName) -> anyhow::Result<()> {
    let (name, path) = locate(client, name)?;
    output.done(&client.delete(&path, &[])?, &format!("removed {name}"))
}

pub(crate) fn list(client: &Client, output: &Output, list: &UserList) -> anyhow::Result<()> {
    let path = match &list.tenant {
        Some(tenant) => format!("tenants/{tenant}/users"),
        None => "users".to_owned(),
    };
    let mut users = client.list(&path, &[], None)?;
    if list.json {
        let mut out = std::io::stdout().lock();
        let mut lines = users.iter().map(json_line);
        return Ok(lines.try_for_each(|line| writeln!(out, "{line}"))?);
    }
    for user in users.iter_mut().filter(|_| !output.is_json()) {
        for member in ["publish", "subscribe"] {
            let rules: Option<Vec<String>> = serde_json::from_value(user[member].take())?;
            user[member] = in_words(rules.as_deref()).into();
        }
    }
    let columns = [
        ("TENANT", "tenant"),
        ("USER", "name"),
        ("SCRAM", "scram"),
        ("PUBLISH", "publish"),
        ("SUBSCRIBE", "subscribe"),
    ];
    let none = "the registry has no users; --file lists those of a users file";
    output.table(&users, &columns, none)
}
