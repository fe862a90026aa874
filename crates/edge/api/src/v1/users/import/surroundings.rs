//! What the checks of all rows need to know about the tenant.

use bifrust_management::rights::Bindings;
use bifrust_model::TenantName;
use bifrust_registry::{Registry, User};

use crate::v1::missing_rules::has_default_role_after;

pub(super) struct Surroundings {
    /// Whether a default role allows some topic.
    pub(super) has_default_role: bool,
    pub(super) bindings: Bindings,
}

impl Surroundings {
    pub(super) fn of(registry: &Registry, tenant: &TenantName) -> Self {
        Self {
            has_default_role: has_default_role_after(registry, &[], tenant),
            bindings: Bindings::of(registry, tenant),
        }
    }

    /// Whether the user may neither publish nor subscribe. A role counts as a right, whatever its rules are.
    pub(super) fn leave_no_right(&self, user: &User) -> bool {
        has_no_right(user, self.has_default_role)
    }
}

fn has_no_right(user: &User, has_default_role: bool) -> bool {
    let needs_list = user.roles.is_some() || !(has_default_role || user.acl.is_some());
    user.roles.as_ref().is_none_or(Vec::is_empty)
        && user.publish.as_ref().map_or(needs_list, Vec::is_empty)
        && user.subscribe.as_ref().map_or(needs_list, Vec::is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_no_right_if_no_rule_or_role_opens_a_direction() {
        let lacks = |user: &User| [true, false].map(|has_default| has_no_right(user, has_default));
        let mut user = User::default();
        assert_eq!(lacks(&user), [false, true]);
        user.roles = Some(vec!["pumps".to_owned()]);
        assert_eq!(lacks(&user), [false, false]);
        user.roles = Some(Vec::new());
        assert_eq!(lacks(&user), [true, true]);
        user.publish = Some(vec!["up".to_owned()]);
        assert_eq!(lacks(&user), [false, false]);
    }
}
