//! Describes a change for the operator, without hashes.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_objects::{SECRET_FIELDS, stored_fields};
use bifrust_registry::{Change, Item, Kind};
use serde_json::{Value, json};

use crate::fields::{Time, Weight};
use crate::plans::fields_of;
use crate::types::{Difference, FieldDifference, Role};

/// The fields whose values are not shown.
const HIDDEN: [&str; 3] = ["password_hash", "scram", "secret_sha256"];

/// `create`, `change` or `delete`.
pub fn action_of(change: &Change) -> &'static str {
    match (&change.before, &change.after) {
        (None, _) => "create",
        (_, None) => "delete",
        _ => "change",
    }
}

/// The fields that a change sets, with their values before and after it.
pub fn difference_of(change: &Change, warnings: Vec<String>) -> Difference {
    let (target, after) = (&change.target, fields(change.after.as_ref()));
    let before = fields(change.after.as_ref().and(change.before.as_ref()));
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let differing = (names.into_iter()).filter(|name| before.get(*name) != after.get(*name));
    let shown = |name: &str, value: Option<&Value>| match value {
        Some(_) if HIDDEN.contains(&name) || SECRET_FIELDS.contains(&name) => {
            bifrust_objects::HIDDEN.into()
        }
        Some(Value::String(text)) if text.contains("-----BEGIN") => {
            format!("({} bytes of PEM)", text.len()).into()
        }
        Some(Value::String(text)) if name == "kept_revocations" => {
            format!("({} certificates)", text.split_whitespace().count()).into()
        }
        value => value.cloned().unwrap_or_default(),
    };
    let fields = differing.map(|name| FieldDifference {
        name: name.clone(),
        before: shown(name, before.get(name)),
        after: shown(name, after.get(name)),
    });
    let tenant = target.tenant.as_ref().map(ToString::to_string);
    Difference {
        action: action_of(change).to_owned(),
        kind: target.kind.name().to_owned(),
        name: match &tenant {
            Some(tenant) if target.kind == Kind::Tenant => tenant.clone(),
            _ => target.name.clone(),
        },
        tenant,
        fields: fields.collect(),
        warnings,
    }
}

/// The fields of an item that are set, by their keys in a document.
fn fields(item: Option<&Item>) -> BTreeMap<String, Value> {
    let mut fields = BTreeMap::new();
    let mut add = |name: &str, value: Value| {
        if !value.is_null() {
            fields.insert(name.to_owned(), value);
        }
    };
    match item {
        None | Some(Item::Mark { .. }) => {}
        Some(Item::Tenant(state)) => {
            add("suspended", state.is_suspended.then_some(true).into());
            add("weight", json!(Weight::of(state)));
            add("plan", json!(state.plan));
            for (name, text) in &state.labels {
                add(&format!("labels.{name}"), json!(text));
            }
            for (name, value) in state.chosen.iter() {
                add(&format!("chosen_settings.{name}"), value);
            }
            for (name, value) in state.settings.iter() {
                add(&format!("settings.{name}"), value);
            }
            for (quota, limit) in state.quotas.iter() {
                add(&format!("quotas.{quota}"), limit.into());
            }
        }
        Some(Item::User(user)) => {
            add("password_hash", json!(user.password_hash));
            add("scram", json!(user.scram));
            // The name has no "password", because audit records hide such fields.
            add(
                "overlap_until",
                json!(user.old_password.as_ref().map(|it| Time(it.until))),
            );
            add("publish", json!(user.publish));
            add("subscribe", json!(user.subscribe));
            add("acl", json!(user.acl));
            add(
                "bind_client_id",
                json!(user.binds_client_id.then_some(true)),
            );
            add("roles", json!(user.roles));
        }
        Some(Item::Key(key)) => {
            add("role", json!(Role::from(key.role)));
            add("secret_sha256", json!(key.hash));
            add("expires_at", json!(key.expires_at.map(Time)));
        }
        Some(Item::Object(object)) => stored_fields(object)
            .into_iter()
            .for_each(|(name, value)| add(&name, value)),
        Some(Item::Plan(plan)) => {
            for (table, entries) in json!(fields_of(plan)).as_object().into_iter().flatten() {
                for (name, value) in entries.as_object().into_iter().flatten() {
                    add(&format!("{table}.{name}"), value.clone());
                }
            }
        }
        Some(Item::Placement(rule)) => add("roles", json!(rule.roles)),
    }
    fields
}
