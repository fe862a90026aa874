//! Warns of a change that widens the rights of clients more than its fields show.

use bifrust_objects::{is_default_role, lost_revocation_count, stored_fields};
use bifrust_registry::{Change, Item, Kind};

use super::roles::ends_default;

/// The warnings for a change that makes or ends a default role, removes the last topic rules of a user or an object, or
/// ends revocations. Revocations are only counted if the request `may_drop` them.
pub(super) fn lifted_limits(change: &Change, may_drop: bool) -> Vec<String> {
    let is_default = |item: &Option<Item>| item.as_ref().is_some_and(is_default_role);
    if is_default(&change.after) && !is_default(&change.before) {
        let warning = "a default role applies to all users and CAs of the tenant: they lose what it denies, and gain what it \
                       allows even if their own rules are narrower; a user with --no-roles gains nothing";
        return vec![warning.to_owned()];
    }
    let (Some(before), Some(after)) = (&change.before, &change.after) else {
        return Vec::new();
    };
    let opened = (has_rules(before) && !has_rules(after)).then(|| {
        "it has no topic rules any more, so its clients may publish and subscribe to every topic of the tenant, even \
         with the setting DenyUnnamedDirection; an empty list allows no topic. Only a default role still limits them"
            .to_owned()
    });
    let no_default = ends_default(change).then(|| {
        "it is no longer a default role, so its denials end; unless the tenant has another one, its users and authorities \
         without roles may use every topic in each direction for which they have no rules"
            .to_owned()
    });
    let objects = before.object().zip(after.object());
    let objects = objects.filter(|_| may_drop && change.target.kind == Kind::Authority);
    let count = objects.map_or(0, |(before, after)| lost_revocation_count(before, after));
    let dropped = (count > 0).then(|| format!("revocations that end with this change: {count}"));
    opened
        .into_iter()
        .chain(no_default)
        .chain(dropped)
        .collect()
}

fn has_rules(item: &Item) -> bool {
    match item {
        Item::User(user) => [&user.acl, &user.publish, &user.subscribe, &user.roles]
            .iter()
            .any(|it| it.is_some()),
        Item::Object(object) if matches!(object.kind, Kind::Authority | Kind::Method) => {
            let fields = stored_fields(object);
            let lists = [
                "publish",
                "subscribe",
                "publish_claim",
                "subscribe_claim",
                "roles",
            ];
            // An HTTP method has no lists: its server decides.
            lists.iter().any(|it| fields.contains_key(*it))
                || fields.get("kind").is_some_and(|it| it == "http")
        }
        _ => false,
    }
}
