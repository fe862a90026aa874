//! A tenant's JWT or HTTP method, and the rights of the connections that it has accepted.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::ClientInfo;
use bifrust_mqtt::{Grant, Permissions};
use bifrust_plugin_api::{Access, Action, Answer, AuthError, ExchangeRequest, Refusal, Review};
use bifrust_providers::{
    Applicant, ClaimNames, DefaultRules, HttpAuth, Identity, JwtAuth, Outcome, Rules, TenantJwt,
    TenantKeys, TokenRules,
};
use bifrust_registry::{Kind, Target};

use crate::entry::Opened;
use crate::fields::{JwtFields, MethodFields};
use crate::{Device, Entry, Objects, Opener, in_field, required};

pub(crate) enum Method {
    Jwt(Arc<TenantJwt>),
    Http(HttpAuth),
}

impl Method {
    pub(crate) fn open(
        fields: MethodFields,
        target: &Target,
        opener: &Opener,
    ) -> Result<Self, String> {
        match fields {
            MethodFields::Jwt(fields) => open_jwt(*fields, target, opener).map(Self::Jwt),
            MethodFields::Http(it) => {
                let endpoint = opener.endpoint(
                    target,
                    ("url", required("url", &it.url)?),
                    it.ca.as_deref(),
                    it.token.as_deref(),
                )?;
                let rules = Rules::new(it.publish.as_deref(), it.subscribe.as_deref())?;
                Ok(Self::Http(HttpAuth::of_tenant(
                    endpoint,
                    (it.check_topics == Some(false)).then(|| Arc::new(rules)),
                    &opener.share,
                )))
            }
        }
    }
}

fn open_jwt(fields: JwtFields, target: &Target, opener: &Opener) -> Result<Arc<TenantJwt>, String> {
    let endpoint =
        |field, url: &str| opener.endpoint(target, (field, url), fields.ca.as_deref(), None);
    let (field, keys) = match (fields.jwks_url, fields.public_keys, fields.secret, &fields.issuer) {
        (Some(url), None, None, _) => ("jwks_url", TenantKeys::Url(endpoint("jwks_url", &url)?)),
        (None, Some(text), None, _) => ("public_keys", TenantKeys::Text(text)),
        (None, None, Some(secret), _) => ("secret", TenantKeys::Secret(secret)),
        (None, None, None, Some(url)) => ("issuer", TenantKeys::OfIssuer(endpoint("issuer", url)?)),
        _ => return Err("give one of jwks_url, public_keys and secret, or else the issuer of an OpenID provider".to_owned()),
    };
    Rules::new(fields.publish.as_deref(), fields.subscribe.as_deref())?;
    let rules = TokenRules {
        issuer: fields.issuer,
        audience: fields.audience,
        leeway: Duration::from_secs(fields.leeway_seconds.unwrap_or(0).into()),
        required: fields
            .required_claims
            .unwrap_or_else(|| vec!["exp".to_owned()]),
        claims: ClaimNames {
            tenant: None,
            user: fields.user_claim.unwrap_or_else(|| "sub".to_owned()),
            client_id: fields
                .client_id_claim
                .unwrap_or_else(|| "clientid".to_owned()),
            publish: fields.publish_claim,
            subscribe: fields.subscribe_claim,
        },
        default_rules: DefaultRules {
            publish: fields.publish.unwrap_or_default(),
            subscribe: fields.subscribe.unwrap_or_default(),
        },
    };
    // The errors are written for the config, where public keys have another name.
    (TenantJwt::new(rules, keys, &opener.share)
        .map_err(|why| why.replace("key_file", "public_keys")))
    .map_err(in_field(field))
}

/// A method of a tenant as a step of a chain.
#[derive(Clone)]
pub struct Asked {
    /// The method.
    pub entry: Arc<Entry>,
    objects: Arc<Objects>,
    /// The client's verified certificate, if this is an HTTP method.
    device: Option<Device>,
}

impl Asked {
    /// `entry` is one of these objects. `device` is the client, if an authority has verified its certificate.
    pub fn new(objects: &Arc<Objects>, entry: &Arc<Entry>, device: Option<&Device>) -> Self {
        let is_http = matches!(entry.opened, Ok(Opened::Method(Method::Http(_), _)));
        let device = device.filter(|it| is_http && it.entry.tenant == entry.tenant);
        Self {
            entry: entry.clone(),
            objects: objects.clone(),
            device: device.cloned(),
        }
    }

    /// The client with its certificate. Other methods must not see that, because they would trust it for any tenant.
    fn certified(&self, applicant: &Applicant) -> Option<Applicant> {
        let (device, mut applicant) = (self.device.as_ref()?, applicant.clone());
        applicant.request.tls.as_mut()?.certificate = device.certificate.as_deref().cloned();
        (applicant.user).get_or_insert_with(|| device.user.to_string());
        Some(applicant)
    }

    /// Whether it verifies tokens.
    pub fn is_jwt(&self) -> bool {
        matches!(self.method(), Ok(Method::Jwt(_)))
    }

    fn method(&self) -> Result<&Method, AuthError> {
        match &self.entry.opened {
            Ok(Opened::Method(method, _)) => Ok(method),
            other => Err(AuthError::Failed(
                other.as_ref().err().cloned().unwrap_or_default(),
            )),
        }
    }

    /// Asks about a CONNECT, or about a step of enhanced authentication. It never accepts a client for another tenant.
    pub async fn ask(
        &self,
        applicant: &Applicant,
        exchange: Option<&ExchangeRequest>,
    ) -> Result<Outcome, AuthError> {
        let outcome = match (self.method()?, JwtAuth::token_of(applicant, exchange)) {
            (Method::Jwt(jwt), Ok(token)) => jwt.authenticate(applicant, token).await?,
            (Method::Jwt(_), Err(why)) => return Ok(Outcome::Pass(why.to_owned())),
            (Method::Http(http), _) if exchange.is_none() => {
                let certified = self.certified(applicant);
                http.authenticate(certified.as_ref().unwrap_or(applicant))
                    .await?
            }
            (Method::Http(_), _) => {
                return Ok(Outcome::Pass(
                    "it has no enhanced authentication".to_owned(),
                ));
            }
        };
        if let Outcome::Allow(identity) = &outcome
            && identity
                .tenant
                .as_ref()
                .is_some_and(|it| *it != self.entry.tenant)
        {
            return Ok(Outcome::Deny(
                Refusal::NotAuthorized,
                "the service names another tenant".to_owned(),
            ));
        }

        Ok(outcome)
    }

    /// The rights of a client that it has accepted. They end when the method is changed, removed or taken out of the chain,
    /// and with the certificate that the method was shown.
    pub fn grant(&self, identity: &Arc<Identity>) -> Grant {
        let device = self.device.as_ref();
        let asked = Self {
            device: device.map(Device::for_connection),
            ..self.clone()
        };
        let ends = identity.expires.into_iter();
        Grant {
            client_id: (identity.client_id.clone()).or_else(|| device?.client_id()),
            expires: ends.chain(device.map(Device::expires)).min(),
            permissions: Box::new(ByMethod(asked, identity.clone())),
        }
    }
}

struct ByMethod(Asked, Arc<Identity>);

impl Permissions for ByMethod {
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        match self.0.method() {
            Ok(Method::Http(http)) => http.access(&self.1, client, action),
            _ => Answer::Now(Ok(self.1.rules.allow(client, action))),
        }
    }

    fn lacks_direction(&self, action: Action<'_>) -> bool {
        let rules = match self.0.method() {
            Ok(Method::Http(http)) => http.rules_for(&self.1, action),
            _ => Some(&*self.1.rules),
        };
        rules.is_some_and(|it| it.lack_direction(None, action))
    }

    fn binds_client_id(&self) -> bool {
        matches!(self.0.entry.opened, Ok(Opened::Method(_, true)))
    }

    fn bytes(&self) -> usize {
        self.1.bytes()
    }

    fn are_fixed(&self) -> bool {
        self.0.is_jwt()
    }

    fn certificates(&self) -> Vec<u128> {
        (self.0.device.as_ref()).map_or_else(Vec::new, Device::certificates)
    }

    fn review(&mut self, client: &Arc<ClientInfo>) -> Review {
        let Asked {
            entry,
            objects,
            device,
        } = &mut self.0;
        let owned = objects.of(&entry.tenant);
        if device.as_mut().is_some_and(|it| !it.follow(&owned, client)) {
            return Review::Revoked;
        }
        match owned.find(Kind::Method, &entry.name) {
            Some(present) if Arc::ptr_eq(present, entry) && owned.uses(&entry.name) => Review::Same,
            _ => Review::Revoked,
        }
    }
}
