//! Who has created an API key. The keys of a person outlast their login, so an admin has to find them when the person leaves.

use bifrust_registry::{Change, Creator, Item, Registry};

use crate::access::caller::Caller;
use crate::access::oidc::NAME_PREFIX;

/// Separates a key's name from the name of the person who created that key. Keys have no spaces in their names.
const FOR: &str = " for ";

/// What a key that this caller creates records about it.
pub fn of(caller: &Caller, registry: &Registry) -> Box<Creator> {
    Box::new(match origin_of_key(caller, registry) {
        Some((name, person)) => Creator {
            name: format!("{}{FOR}{name}", caller.full_name()),
            person: Some(person),
        },
        None => Creator {
            name: caller.full_name(),
            person: caller.person.clone(),
        },
    })
}

/// The name and the `ISSUER#SUB` of the person from whom the caller's key stems. A key that replaces their key must be
/// found when they leave. The keys that a tenant makes with a key from the operator are the tenant's own.
fn origin_of_key(caller: &Caller, registry: &Registry) -> Option<(String, String)> {
    let creator = shown_to(caller, *registry.key(caller.key.as_ref()?)?.1.creator?);
    Some((person_in(parts(&creator).1).to_owned(), creator.person?))
}

/// The person's part of a creator's name.
fn person_in(name: &str) -> &str {
    let of_key = name
        .split_once(FOR)
        .filter(|(key, _)| !key.contains(NAME_PREFIX));
    of_key.map_or(name, |(_, person)| person)
}

/// Makes the caller the creator of the keys whose secrets these changes set.
pub fn note_in(changes: &mut [Change], caller: &Caller, registry: &Registry) {
    for Change { before, after, .. } in changes {
        if let Some(Item::Key(new)) = after
            && !matches!(before, Some(Item::Key(old)) if old.hash == new.hash)
        {
            new.creator = Some(of(caller, registry));
        }
    }
}

/// The creator as this caller may see it. As in the audit log, a tenant learns no names of the operator.
pub fn shown_to(caller: &Caller, creator: Creator) -> Creator {
    match &caller.tenant {
        Some(own) if parts(&creator).0 != Some(own.as_str()) => Creator {
            name: "operator".to_owned(),
            person: None,
        },
        _ => creator,
    }
}

/// Whether the text is the creator's `ISSUER#SUB` or its name. The name needs neither its tenant nor its prefixes.
pub fn is_named(creator: &Creator, text: &str) -> bool {
    let (_, name) = parts(creator);
    let person = person_in(name);
    let key = name
        .strip_suffix(person)
        .and_then(|rest| rest.strip_suffix(FOR));
    let unlinked = person.strip_prefix("link:").unwrap_or(person);
    let plain = unlinked.strip_prefix(NAME_PREFIX).unwrap_or(unlinked);
    let names = [
        &creator.name,
        name,
        key.unwrap_or(name),
        person,
        unlinked,
        plain,
    ];
    names.iter().any(|name| name.eq_ignore_ascii_case(text))
        || creator.person.as_deref() == Some(text)
}

/// The tenant and the rest of the name. The name of a person may have a slash, but only after a colon.
fn parts(creator: &Creator) -> (Option<&str>, &str) {
    match creator.name.split_once('/') {
        Some((tenant, name)) if !tenant.contains(':') => (Some(tenant), name),
        _ => (None, &creator.name),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_formats::types::Role;

    use super::*;
    use crate::registry::testing::Fixture;

    fn creator(name: &str) -> Creator {
        Creator {
            name: name.to_owned(),
            person: Some("https://id.test#7".to_owned()),
        }
    }

    fn person(tenant: Option<bifrust_model::TenantName>) -> Caller {
        Caller::of_person(
            "https://id.test#7".to_owned(),
            "oidc:admin".to_owned(),
            Role::Admin,
            tenant,
        )
    }

    #[test]
    fn a_creator_is_found_by_its_name_with_or_without_prefixes() {
        let linked = creator("acme/link:oidc:a/b");
        for text in ["acme/link:oidc:a/b", "oidc:a/b", "A/B", "https://id.test#7"] {
            assert!(is_named(&linked, text), "{text}");
        }
        for text in ["", "b", "acme", "https://id.test#"] {
            assert!(!is_named(&linked, text), "{text}");
        }
    }

    #[test]
    fn a_tenant_sees_only_its_own_creators() {
        let reader = person(Some(Fixture::tenant()));
        let own = creator(&reader.full_name());
        assert_eq!(shown_to(&reader, own.clone()), own);
        for name in ["portal".to_owned(), format!("oidc:{}/x", Fixture::tenant())] {
            let shown = shown_to(&reader, creator(&name));
            assert_eq!((shown.name.as_str(), shown.person), ("operator", None));
            assert_eq!(shown_to(&person(None), creator(&name)), creator(&name));
        }
    }

    #[tokio::test]
    async fn creators_pass_from_key_to_key() {
        let fixture = Fixture::new().await;
        let registry = &fixture.registry;
        let create = async |caller: Caller, number: u8| {
            let key = bifrust_registry::ApiKey {
                hash: [number; 32],
                role: Role::Viewer.into(),
                expires_at: None,
                creator: Some(of(&caller, registry)),
            };
            let change = Change {
                target: bifrust_registry::Target::key(None, &number.to_string()),
                before: None,
                after: Some(Item::Key(key)),
            };
            crate::registry::commit(caller.author(), registry, vec![change]).await
        };
        // Each key creates the next one.
        create(person(None), 4).await.unwrap();
        for number in [4, 5] {
            let mut with_key = Caller::local(0);
            (with_key.name, with_key.key) = (number.to_string(), Some([number; 32]));
            create(with_key, number + 1).await.unwrap();
        }
        let last = registry.key(&[6; 32]).unwrap().1.creator.unwrap();
        assert_eq!(last.name, "5 for oidc:admin");
        assert!(
            ["5", "admin", "https://id.test#7"]
                .iter()
                .all(|it| is_named(&last, it))
        );
        fixture.stop();
    }
}
