//! The field `bind_client_id` of roles, authorities and methods.
//!
//! A stored object without the field binds no id. Where that matters, it is shown as `false`, so that an export says so to
//! the cluster that it is applied to.

use bifrust_providers::RoleRule;
use bifrust_providers::binding::{UNANSWERED, has_client_id};
use bifrust_registry::Kind;
use serde_json::Value;

use crate::Fields;

pub(crate) const FIELD: &str = "bind_client_id";

/// Whether the rules of a role or a method tell clients apart by their ids.
fn trusts_ids(kind: Kind, fields: &Fields) -> bool {
    let texts = |name: &str| {
        let list = fields.get(name).and_then(Value::as_array).into_iter();
        list.flatten().filter_map(|it| match it {
            Value::String(text) => Some(text),
            _ => None,
        })
    };
    let has_condition =
        |text: &String| text.parse().is_ok_and(|it: RoleRule| it.trusts_client_id());
    matches!(kind, Kind::Role | Kind::Method)
        && (has_client_id(
            ["publish", "subscribe", "rules"]
                .into_iter()
                .flat_map(texts),
        ) || texts("rules").any(has_condition))
}

/// The field of a stored object; `None` if it has none and needs none.
pub(crate) fn shown(kind: Kind, fields: &Fields) -> Option<bool> {
    let implied = || (kind == Kind::Authority || trusts_ids(kind, fields)).then_some(false);
    fields.get(FIELD).and_then(Value::as_bool).or_else(implied)
}

/// Fails if `fields` have to say whether ids are bound, and do not. `old` are the fields of the object that they replace.
/// An authority that does not say gets its answer when it is [completed](crate::StoredAuthorities::complete).
pub(crate) fn settle(kind: Kind, fields: &mut Fields, old: Option<&Fields>) -> Result<(), String> {
    let unbound = old.filter(|old| shown(kind, old) == Some(false));
    match fields.get(FIELD).and_then(Value::as_bool) {
        None if unbound.is_none() && trusts_ids(kind, fields) => {
            return Err(format!(
                "{UNANSWERED}. A rule with client_id= and without user= needs the same"
            ));
        }
        // Applying an export changes nothing, and nodes of the previous release refuse a method with this field.
        Some(false)
            if kind == Kind::Method || unbound.is_some_and(|it| !it.contains_key(FIELD)) =>
        {
            fields.remove(FIELD);
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fields(value: Value) -> Fields {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_first_rule_that_trusts_the_client_id_needs_an_answer() {
        for (kind, new, needs_answer) in [
            (Kind::Role, json!({"publish": ["up/%c"]}), true),
            (Kind::Method, json!({"subscribe": ["%c"]}), true),
            (Kind::Role, json!({"rules": ["allow all %c/#"]}), true),
            (
                Kind::Role,
                json!({"rules": ["allow all # client_id=app"]}),
                true,
            ),
            (
                Kind::Role,
                json!({"rules": ["allow all # client_id=app user=app"]}),
                false,
            ),
            (Kind::Role, json!({"publish": ["up/%u", "%%c"]}), false),
            (Kind::Authority, json!({"publish": ["up/%c"]}), false),
        ] {
            let new = fields(new);
            let fails = |old: Option<&Fields>| settle(kind, &mut new.clone(), old).is_err();
            let bound = fields(json!({"publish": ["%c"], FIELD: true}));
            for old in [None, Some(&Fields::new()), Some(&bound)] {
                assert_eq!(fails(old), needs_answer, "{new:?} after {old:?}");
            }
            assert!(!fails(Some(&new)), "{new:?}");
        }
    }

    #[test]
    fn an_object_from_before_the_field_is_shown_as_unbound_and_stays_as_it_is_stored() {
        for kind in [Kind::Role, Kind::Method, Kind::Authority] {
            let old = fields(json!({"publish": ["up/%c"]}));
            assert_eq!(shown(kind, &old), Some(false));
            let mut exported = fields(json!({"publish": ["up/%c"], FIELD: false}));
            settle(kind, &mut exported, Some(&old)).unwrap();
            assert_eq!(exported, old);
        }
    }
}
