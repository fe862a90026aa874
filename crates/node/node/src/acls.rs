//! Tells the connections what the rules of users say beyond the plugin API.

use std::sync::Arc;

use bifrust_model::ClientInfo;
use bifrust_mqtt::{Acls, RoleVerdict};
use bifrust_plugin_api::Action;
use bifrust_providers::PasswordAuth;

struct OfUsers(Arc<PasswordAuth>);

impl Acls for OfUsers {
    fn has_acl(&self, client: &ClientInfo) -> bool {
        self.0.has_acl(client)
    }

    fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        self.0.may_receive(client, topic)
    }

    fn lacks_direction(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        self.0.lacks_direction(client, action)
    }

    fn binds_client_id(&self, client: &ClientInfo) -> bool {
        self.0.binds_client_id(client)
    }

    fn has_bound_user(&self, tenant: &bifrust_model::TenantName, user: &str) -> bool {
        self.0.has_bound_user(tenant, user)
    }

    fn has_role(&self, client: &ClientInfo, role: &str) -> bool {
        self.0.has_role(client, role)
    }

    fn note_login(&self, client: &ClientInfo) {
        self.0.note_login(client);
    }

    fn count_old_password(&self, client: &ClientInfo) -> Option<Arc<()>> {
        self.0.count_old_password(client)
    }

    fn role_verdict(&self, client: &ClientInfo, action: Action<'_>) -> Option<RoleVerdict> {
        let (is_allowed, reason) = self.0.role_verdict(client, action)?;
        Some(RoleVerdict { is_allowed, reason })
    }
}

pub(crate) fn of_users(users: Arc<PasswordAuth>) -> Arc<dyn Acls> {
    Arc::new(OfUsers(users))
}
