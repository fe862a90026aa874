//! Tries the rules of a user that need not exist, with the code that checks real clients.

use bifrust_model::ClientInfo;
use bifrust_plugin_api::Action;

use super::account::{Account, Extras};
use super::listing::ListedUser;
use crate::roles::Roles;
use crate::user_file::{NO_PASSWORD, User};

/// The compiled rules of a user.
#[derive(Debug)]
pub struct TrialUser {
    account: Account,
}

impl TrialUser {
    /// Returns `None` if a rule is invalid.
    pub fn new(user: ListedUser, roles: Option<&[String]>) -> Option<Self> {
        let user = User {
            tenant: user.tenant,
            name: user.name,
            password: NO_PASSWORD.to_owned(),
            scram: None,
            publish: user.publish,
            subscribe: user.subscribe,
            acl: user.acl,
            bind_client_id: None,
            default_roles_only: false,
        };
        let account = Account::new(
            &user,
            Extras {
                roles,
                old_password: None,
            },
            None,
            0,
        )?;
        Some(Self { account })
    }

    /// Whether a client of the user may perform the action.
    pub fn allows(&self, roles: &Roles, client: &ClientInfo, action: Action<'_>) -> bool {
        self.account.allows(roles, client, action)
    }

    /// Whether the user's `acl` lets a message with this topic pass to a client.
    pub fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        self.account.may_receive(client, topic)
    }
}
