//! A new declaration says who may join, because a member takes messages away from the others.

use bifrust_formats::types::GroupFields;
use bifrust_management::broker::Broker;
use bifrust_model::{TenantName, TopicFilter};
use bifrust_objects::stored_join_rule;
use bifrust_registry::{Item, Kind, Target};

use crate::problem::Problem;

/// Whether the item is a join rule that admits only certain users and roles.
pub(in crate::v1) fn names_members(target: &Target, rule: Option<&Item>) -> bool {
    let rule = rule.and_then(Item::object);
    rule.is_some_and(|it| !stored_join_rule(target, it).admits_all)
}

/// Fails if `must_say`, and neither the request nor a rule says who may join. Returns a warning if they disagree.
pub(super) async fn check(
    broker: &Broker,
    (tenant, filter): (&TenantName, &TopicFilter),
    fields: &GroupFields,
    must_say: bool,
) -> Result<Option<String>, Problem> {
    let target = Target::new(Some(tenant), Kind::JoinRule, filter.as_str());
    let has_rule = || names_members(&target, broker.services.registry.get(&target).as_ref());
    if fields.anyone {
        let warning = "the group's join rule stays, and admits only its users and roles; `bifrust group allow --anyone` removes it";
        return Ok(has_rule().then(|| warning.to_owned()));
    }
    if must_say && !has_rule() {
        // Another node may just have stored the rule.
        broker.read_registry().await?;
        if !has_rule() {
            return Err(Problem::invalid(format!(
                "say who may join the group {:?}, because a member takes its messages: give --user, --role or --anyone; \
                 in the API, store a join rule first, or set anyone to true",
                filter.as_str()
            )));
        }
    }
    Ok(None)
}
