//! What a tenant can demand of the connections of each user: client ids that are made of its name, and a maximum number.

use std::borrow::Cow;

use bifrust_model::{ClientId, ClientInfo, EventKind};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Answer, AuthError, Granted};

use super::refuse::Refused;
use crate::chain::Grant;
use crate::client::{Client, Connected};
use crate::connection::connecting::{ConnectStep, Connecting};
use crate::connection::ending::Ending;
use crate::mailbox::Completion;
use crate::services::Services;

const NOT_BOUND: &str = "the client id must be the user name without its tenant, or that name followed by a slash and any \
     text, because the tenant has the setting BindClientIds or the user, its role or its authenticator has \
     bind_client_id; write %2F for a slash in the name, and %25 for a percent sign";

const TAKEN: &str = "the client id belongs to another user, whose client ids are bound to its name by bind_client_id; \
     use another id";

/// The first level of each client id of the client's user. Different users get different levels, so each id has one user.
fn first_level(user: Option<&str>) -> String {
    user.unwrap_or_default()
        .replace('%', "%25")
        .replace('/', "%2F")
}

/// Whether a binding of client ids lets this user have this id.
pub fn is_id_of_user(id: &str, user: Option<&str>) -> bool {
    id.split('/').next() == Some(&first_level(user))
}

/// The user to whom a binding gives this id; `None` if no name leads to it.
pub fn user_of_id(id: &str) -> Option<Cow<'_, str>> {
    let level = id.split('/').next()?;
    if !level.contains('%') {
        return Some(level.into());
    }
    let user = level.replace("%2F", "/").replace("%25", "%");
    is_id_of_user(id, Some(&user)).then_some(user.into())
}

impl Services {
    /// Whether the grant, or else the provider, lets the user have this client id.
    pub fn accepts_client_id(
        &self,
        granted: &Granted,
        grant: Option<&Grant>,
        id: &ClientId,
    ) -> bool {
        match grant {
            Some(grant) => grant.accepts_client_id(granted, id),
            None => self.auth.accepts_client_id(granted, id),
        }
    }

    /// What the client's id must have before its first slash; `None` if its id is not bound to its user name.
    pub fn bound_id(&self, client: &ClientInfo, grant: Option<&Grant>) -> Option<String> {
        let is_bound_by_role = || match grant {
            Some(grant) => grant.permissions.binds_client_id(),
            None => (self.acls.as_ref()).is_some_and(|it| it.binds_client_id(client)),
        };
        let is_bound = self
            .registry
            .settings_by_name(&client.tenant)
            .bind_client_ids
            || is_bound_by_role();
        is_bound.then(|| first_level(client.user.as_deref()))
    }

    /// Why a binding forbids the client's id; `None` if no binding does.
    pub fn why_id_is_foreign(
        &self,
        client: &ClientInfo,
        grant: Option<&Grant>,
    ) -> Option<&'static str> {
        let (id, user) = (client.client.as_str(), client.user.as_deref());
        if self.bound_id(client, grant).is_some() {
            return (!is_id_of_user(id, user)).then_some(NOT_BOUND);
        }
        let owner = user_of_id(id).filter(|it| Some(&**it) != user)?;
        (self.acls.as_ref()?.has_bound_user(&client.tenant, &owner)).then_some(TAKEN)
    }
}

/// Refuses a client whose id a binding forbids.
pub(super) fn judge_id(
    services: &Services,
    client: &ClientInfo,
    grant: Option<&Grant>,
) -> Result<(), Refused> {
    let Some(why) = services.why_id_is_foreign(client, grant) else {
        return Ok(());
    };
    let reason = ReasonCode::CLIENT_IDENTIFIER_NOT_VALID;
    Err(Refused::new(reason, EventKind::IdentifierRejected, why))
}

impl Client<'_, Connecting> {
    /// Puts an id that the broker has made up below the name of a bound user. Otherwise each user that learns the id could use it.
    pub(super) fn bind_assigned_id(&mut self, client: &mut ClientInfo, grant: Option<&Grant>) {
        let edge = &self.cx.edge;
        if self.state.is_id_assigned
            && !edge.habits(self.connection.listener).user_as_client_id
            && grant.is_none_or(|it| it.client_id.is_none())
            && let Some(own) = edge.services.bound_id(client, grant)
            && let Ok(id) = ClientId::new(&format!("{own}/{}", client.client.as_str()))
        {
            self.state.client_id = id.clone();
            client.client = id;
        }
    }

    /// Applies `MaxUserConnections`, and goes on to check the will.
    pub(super) fn count_user(&mut self) -> Result<(), Ending> {
        let services = &self.cx.edge.services;
        let ConnectStep::Accepted(accepted) = &mut self.state.step else {
            return Ok(());
        };
        let limit = services
            .registry
            .setting(accepted.tenant.number, |it| it.max_user_connections);
        let Some(user) = accepted.client.user.clone().filter(|_| limit.is_some()) else {
            return self.check_will();
        };
        accepted.counted = Some(services.user_connections.add(accepted.key(), user.clone()));
        match services.user_connections.count(accepted.key(), user) {
            Answer::Now(others) => return self.user_counted(Ok(others)),
            Answer::Later(later) => self.cx.ask(
                self.id,
                Box::pin(async { Ok(later.await) }),
                Completion::UserCounted,
            ),
        }
        Ok(())
    }

    /// `others` is the number of the user's other clients.
    pub(crate) fn user_counted(&mut self, others: Result<usize, AuthError>) -> Result<(), Ending> {
        let registry = &self.cx.edge.services.registry;
        let limit = (self.state.accepted())
            .and_then(|it| registry.setting(it.tenant.number, |it| it.max_user_connections));
        let Ok(others) = others else {
            return Err(self.refuse_late());
        };
        if let Some(limit) = limit.filter(|limit| others >= *limit as usize) {
            let why = format!(
                "the user has {limit} connections, the maximum of the tenant's setting MaxUserConnections"
            );
            let refused = Refused::new(
                ReasonCode::QUOTA_EXCEEDED,
                EventKind::OutOfTenantResource,
                why,
            );
            return Err(self.refuse(&refused));
        }
        self.check_will()
    }
}

impl Client<'_, Connected> {
    /// Disconnects a client whose id a new binding forbids.
    pub(crate) fn check_client_id(&mut self) -> Result<(), Ending> {
        let (services, session) = (&self.cx.edge.services, &*self.state);
        match services.why_id_is_foreign(&session.client, session.grant()) {
            Some(why) => Err(Ending::of(
                EventKind::IdentifierRejected,
                ReasonCode::NOT_AUTHORIZED,
                why,
            )),
            None => Ok(()),
        }
    }

    /// Counts the connection for a limit that was set after its CONNECT, and for the list of users with an old password.
    pub(crate) fn count_for_user(&mut self) {
        let (services, session) = (&self.cx.edge.services, &mut *self.state);
        if let Some(old) =
            (services.acls.as_ref()).and_then(|it| it.count_old_password(&session.client))
        {
            session.authenticated.get_or_insert_default().old_password = Some(old);
        }
        if let Some(user) = &session.client.user
            && services
                .registry
                .setting(session.tenant.number, |it| it.max_user_connections)
                .is_some()
            && (session.authenticated.as_ref()).is_none_or(|it| it.counted.is_none())
        {
            let counted = services.user_connections.add(session.key(), user.clone());
            session.authenticated.get_or_insert_default().counted = Some(counted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_leads_back_to_the_only_user_that_may_have_it() {
        for user in ["pump", "a/b", "50%", "%2F", "%252F", "%/2F"] {
            let id = format!("{}/x", first_level(Some(user)));
            assert_eq!(user_of_id(&id).as_deref(), Some(user), "{id}");
        }
        assert_eq!(user_of_id("50%"), None);
    }
}
