//! Warns of a change that does more to the rights of clients than its fields show.

use bifrust_objects::{is_default_role, lost_revocation_count, revocation_gap, stored_fields};
use bifrust_registry::{Change, Item, Kind};

use super::roles::ends_default;

/// The warnings for a change that makes or ends a default role, removes the last topic rules of a user or a CA, or
/// ends or skips revocations. Revocations are only counted if the request `may_drop` them.
pub(super) fn lifted_limits(change: &Change, may_drop: bool) -> Vec<String> {
    let [before, after] = [&change.before, &change.after].map(|it| it.as_ref()?.object());
    let authority = after.filter(|it| it.kind == Kind::Authority && before != after);
    let gap = authority.and_then(|it| revocation_gap(before, it));
    let is_default = |item: &Option<Item>| item.as_ref().is_some_and(is_default_role);
    if is_default(&change.after) && !is_default(&change.before) {
        let warning = "a default role applies to all users and CAs of the tenant: they lose what it denies, and gain what it \
                       allows even if their own rules are narrower; a user with --no-roles gains nothing";
        return vec![warning.to_owned()];
    }
    let (Some(before), Some(after)) = (&change.before, &change.after) else {
        return Vec::from_iter(gap);
    };
    let closed = (has_rules(before) && !has_rules(after)).then(|| {
        "it has no topic rules any more, so its clients may use only what a default role allows"
            .to_owned()
    });
    let no_default = ends_default(change).then(|| {
        "it is no longer a default role, so the users and CAs that do not name it lose its permissions and its denials"
            .to_owned()
    });
    let objects = before.object().zip(after.object());
    let objects = objects.filter(|_| may_drop && change.target.kind == Kind::Authority);
    let count = objects.map_or(0, |(before, after)| lost_revocation_count(before, after));
    let dropped = (count > 0).then(|| format!("revocations that end with this change: {count}"));
    closed
        .into_iter()
        .chain(no_default)
        .chain(dropped)
        .chain(gap)
        .collect()
}

fn has_rules(item: &Item) -> bool {
    match item {
        Item::User(user) => [&user.acl, &user.publish, &user.subscribe, &user.roles]
            .iter()
            .any(|it| it.is_some()),
        Item::Object(object) if object.kind == Kind::Authority => {
            let (fields, lists) = (stored_fields(object), ["publish", "subscribe", "roles"]);
            lists.iter().any(|it| fields.contains_key(*it))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bifrust_registry::{Object, Target};
    use serde_json::json;

    use super::*;

    fn authority(list: &str) -> Item {
        let file = |name: &str| {
            let folder = env!("CARGO_MANIFEST_DIR");
            let path = format!("{folder}/../../platform/tls-files/tests/files/pki/{name}.pem");
            std::fs::read_to_string(path).unwrap()
        };
        let fields =
            json!({"certificate": file("ca"), "revocation_list": file(&format!("{list}.crl"))});
        Item::Object(Object {
            kind: Kind::Authority,
            json: fields.to_string().into(),
        })
    }

    #[test]
    fn a_delta_list_without_its_base_gets_a_warning() {
        for (stored, has_gap) in [(None, true), (Some("old"), true), (Some("base"), false)] {
            let change = Change {
                target: Target::new(None, Kind::Authority, "ca"),
                before: stored.map(authority),
                after: Some(authority("delta")),
            };
            let told = lifted_limits(&change, false).concat();
            assert_eq!(
                told.contains("since list number 5"),
                has_gap,
                "{stored:?}: {told}"
            );
        }
    }
}
