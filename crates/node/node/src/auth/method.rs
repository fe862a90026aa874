//! A named method in a chain, and the permissions that it gives to a connection.

use std::sync::Arc;

use bifrust_config::MethodConfig;
use bifrust_model::{ClientId, ClientInfo};
use bifrust_mqtt::{Grant, Permissions};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthError, Counter, ExchangeRequest, Granted, Meter, Review,
};
use bifrust_providers::{
    Applicant, HttpAuth, Identity, JwtAuth, LdapAuth, Outcome, Rules, Surroundings,
};

use super::chain::{Reply, ask};

pub(super) struct Method {
    pub(super) name: Arc<str>,
    pub(super) counts: Counts,
    /// What is unusual in its secrets and keys.
    pub(super) warnings: Vec<String>,
    binds_client_id: bool,
    kind: Kind,
}

enum Kind {
    Http(Arc<HttpAuth>),
    Jwt(JwtAuth),
    Ldap(Box<LdapAuth>),
    /// A provider of the program that embeds the broker.
    Provider(Arc<dyn Auth>),
}

/// The authentications of a method, by result.
pub(super) struct Counts {
    pub(super) accepted: Counter,
    pub(super) refused: Counter,
    pub(super) passed: Counter,
    pub(super) failed: Counter,
}

impl Method {
    pub(super) fn open(
        config: &MethodConfig,
        binds_client_id: bool,
        around: Surroundings<'_>,
    ) -> Result<Self, String> {
        let kind = match config {
            MethodConfig::Http(config) => Kind::Http(HttpAuth::open(config, around)?.into()),
            MethodConfig::Jwt(config) => Kind::Jwt(JwtAuth::open(config, around)?),
            MethodConfig::Ldap(config) => Kind::Ldap(LdapAuth::open(config, around)?.into()),
        };
        let warnings = match (config, &kind) {
            (MethodConfig::Http(config), _) => Vec::from_iter(config.warning()),
            (MethodConfig::Ldap(config), _) => Vec::from_iter(config.warning()),
            (_, Kind::Jwt(jwt)) => jwt.warnings().to_vec(),
            _ => Vec::new(),
        };
        let in_section = |warning| format!("auth.{}.{}: {warning}", config.kind(), around.name);
        Ok(Self {
            warnings: warnings.iter().map(in_section).collect(),
            binds_client_id,
            ..Self::new(kind, around)
        })
    }

    pub(super) fn of_provider(provider: Arc<dyn Auth>, around: Surroundings<'_>) -> Self {
        Self::new(Kind::Provider(provider), around)
    }

    fn new(kind: Kind, around: Surroundings<'_>) -> Self {
        let counter = |result: &str| {
            let meter = Meter::new(
                "bifrust_auth_results",
                "Clients that a named authenticator accepted, refused, passed on to the next one, or failed to check.",
            );
            let meter = meter.label("method", around.name).label("result", result);
            around.meters.counter(meter)
        };
        Self {
            name: around.name.into(),
            warnings: Vec::new(),
            binds_client_id: false,
            counts: Counts {
                accepted: counter("accepted"),
                refused: counter("refused"),
                passed: counter("passed"),
                failed: counter("failed"),
            },
            kind,
        }
    }

    /// Starts what runs in the background.
    pub(super) fn start(&self) -> std::io::Result<()> {
        match &self.kind {
            Kind::Jwt(jwt) => jwt.start(),
            _ => Ok(()),
        }
    }

    pub(super) fn is_ldap(&self) -> bool {
        matches!(self.kind, Kind::Ldap(_))
    }

    /// Whether it is known to support this authentication method of MQTT 5.
    pub(super) fn speaks(&self, method: &str) -> bool {
        matches!(self.kind, Kind::Jwt(_)) && method == JwtAuth::METHOD
    }

    /// Asks about a CONNECT, or about a step of enhanced authentication.
    pub(super) async fn ask(
        &self,
        applicant: &Applicant,
        exchange: Option<&ExchangeRequest>,
    ) -> Result<Reply, AuthError> {
        let pass = |why: &str| Outcome::Pass(why.to_owned());
        let outcome = match (&self.kind, exchange) {
            (Kind::Provider(auth), _) => return self.ask_provider(auth, applicant, exchange).await,
            (Kind::Jwt(jwt), _) => match JwtAuth::token_of(applicant, exchange) {
                Ok(token) => jwt.authenticate(applicant, token).await?,
                Err(why) => pass(why),
            },
            (_, Some(_)) => pass("it does not support the client's authentication method"),

            (Kind::Http(http), None) => http.authenticate(applicant).await?,
            (Kind::Ldap(ldap), None) => ldap.authenticate(applicant).await?,
        };
        Ok(match outcome {
            Outcome::Pass(why) => Reply::Pass(why),
            Outcome::Deny(refusal, why) => Reply::Deny(refusal, why),
            Outcome::Allow(identity) => self.accept(&identity),
        })
    }

    fn accept(&self, identity: &Arc<Identity>) -> Reply {
        let permissions: Box<dyn Permissions> = match &self.kind {
            Kind::Http(http) => Box::new(ByService(
                http.clone(),
                identity.clone(),
                self.binds_client_id,
            )),
            _ => Box::new(ByRules(identity.rules.clone(), self.binds_client_id)),
        };
        Reply::Accept {
            tenant: identity.tenant.clone(),
            user: identity.user.clone(),
            data: None,
            grant: Some(Grant {
                client_id: identity.client_id.clone(),
                expires: identity.expires,
                permissions,
            }),
        }
    }

    async fn ask_provider(
        &self,
        auth: &Arc<dyn Auth>,
        applicant: &Applicant,
        exchange: Option<&ExchangeRequest>,
    ) -> Result<Reply, AuthError> {
        // Read first, so that a change during the authentication is reviewed.
        let version = auth.version();
        let mut reply = ask(&**auth, applicant.request.clone(), exchange).await?;
        if let Reply::Accept { grant, .. } = &mut reply {
            let auth = auth.clone();
            *grant = Some(Grant {
                client_id: None,
                expires: None,
                permissions: Box::new(ByProvider { auth, version }),
            });
        }
        Ok(reply)
    }
}

/// With whether the method binds client ids.
struct ByRules(Arc<Rules>, bool);

impl Permissions for ByRules {
    fn binds_client_id(&self) -> bool {
        self.1
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        Answer::Now(Ok(self.0.allow(client, action)))
    }

    fn lacks_direction(&self, action: Action<'_>) -> bool {
        self.0.lack_direction(None, action)
    }

    fn are_fixed(&self) -> bool {
        true
    }
}

/// With whether the method binds client ids.
struct ByService(Arc<HttpAuth>, Arc<Identity>, bool);

impl Permissions for ByService {
    fn binds_client_id(&self) -> bool {
        self.2
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        self.0.access(&self.1, client, action)
    }

    fn lacks_direction(&self, action: Action<'_>) -> bool {
        let rules = self.0.rules_for(&self.1, action);
        rules.is_some_and(|it| it.lack_direction(None, action))
    }
}

struct ByProvider {
    auth: Arc<dyn Auth>,
    /// The provider's version at the client's authentication or last review.
    version: u64,
}

impl Permissions for ByProvider {
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        self.auth.access(client, action)
    }

    fn review(&mut self, client: &Arc<ClientInfo>) -> Review {
        let before = std::mem::replace(&mut self.version, self.auth.version());
        if before == self.version {
            Review::Same
        } else {
            self.auth.review(client, before)
        }
    }

    fn accepts_client_id(&self, granted: &Granted, client: &ClientId) -> bool {
        self.auth.accepts_client_id(granted, client)
    }
}
