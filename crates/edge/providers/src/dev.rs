//! Authentication in development mode: every client is accepted, and only the users that exist have topic rules.

use std::sync::Arc;

use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{Access, Action, Answer, Auth, AuthAnswer, AuthRequest, Granted};

use crate::{ANONYMOUS, PasswordAuth};

/// The tenant of clients that name none, in development mode.
pub const DEV_TENANT: &str = "dev";

/// Accepts every client. A user name `TENANT/USER` chooses the tenant; all other clients, including
/// those without a user name, are in the tenant `dev`. For loopback only.
///
/// A client may do everything, unless its user exists. It then has that user's rules, so that the tests of an application
/// see them.
#[derive(Debug)]
pub struct DevAuth {
    tenant: TenantName,
    users: Option<Arc<PasswordAuth>>,
}

impl Default for DevAuth {
    fn default() -> Self {
        Self {
            tenant: TenantName::new(DEV_TENANT).expect("the literal follows the pattern"),
            users: None,
        }
    }
}

impl DevAuth {
    /// Applies the rules of these users, but does not check their passwords.
    pub fn with_users(users: Arc<PasswordAuth>) -> Self {
        Self {
            users: Some(users),
            ..Self::default()
        }
    }

    fn grant(&self, request: &AuthRequest) -> Granted {
        let name = request.credentials.user_name.as_deref().unwrap_or_default();
        let named = name
            .split_once('/')
            .and_then(|(tenant, user)| Some((TenantName::new(tenant).ok()?, user)));
        let (tenant, user) = match (&request.listener_tenant, named) {
            (Some(tenant), _) => (tenant.clone(), name),
            (None, Some(named)) => named,
            (None, None) => (self.tenant.clone(), name),
        };
        let user: Option<Arc<str>> = if user.is_empty() {
            let users = self.users.as_ref();
            (users.is_some_and(|it| it.has_account(&tenant, ANONYMOUS))).then(|| ANONYMOUS.into())
        } else {
            Some(user.into())
        };
        Granted { tenant, user }
    }
}

impl Auth for DevAuth {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        Answer::Now(Ok(Ok(self.grant(&request))))
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let by_user = self.users.as_ref().and_then(|it| it.allows(client, action));
        Answer::Now(Ok(by_user.unwrap_or(true)))
    }

    fn version(&self) -> u64 {
        // A new user may have connected clients here.
        (self.users.as_deref()).map_or(0, PasswordAuth::version_with_additions)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::Protocol;
    use bifrust_plugin_api::Credentials;

    use super::*;

    fn granted(user_name: Option<&str>) -> (String, Option<String>) {
        let request = AuthRequest::new(
            Credentials {
                user_name: user_name.map(str::to_owned),
                password: None,
            },
            "c".to_owned(),
            ([127, 0, 0, 1], 1).into(),
            Protocol::V5,
        );
        let granted = DevAuth::default().grant(&request);
        let user = granted.user.map(|user| user.to_string());
        (granted.tenant.to_string(), user)
    }

    #[test]
    fn a_name_may_choose_the_tenant() {
        let named = |tenant: &str, user: &str| (tenant.to_owned(), Some(user.to_owned()));
        assert_eq!(granted(None), ("dev".to_owned(), None));
        assert_eq!(granted(Some("bob")), named("dev", "bob"));
        assert_eq!(granted(Some("acme/bob")), named("acme", "bob"));
        for no_tenant in ["a b/bob", "/bob", "-/bob"] {
            assert_eq!(granted(Some(no_tenant)), named("dev", no_tenant));
        }
    }
}
