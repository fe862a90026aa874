//! Asks the methods of a chain in order, and keeps each client in a tenant that its listener and the chains allow.
//!
//! The chain goes on only while a method does not apply to the client or does not know it. An acceptance, a refusal and an
//! error all end it.

mod attempt;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use bifrust_api::types::MethodResult;
use bifrust_model::{DEFAULT_TENANT, TenantName, tenant_of};
use bifrust_mqtt::{AuthChain, ChainAnswer, Denial, Grant, Offered};
use bifrust_mqtt_codec::UserProperties;
use bifrust_objects::{Objects, Unidentified};
use bifrust_plugin_api::{
    Answer, Auth, AuthError, AuthMethod, AuthRequest, ExchangeRequest, Exchanged, Later, Refusal,
};
use bifrust_providers::{Applicant, JwtAuth};
use bifrust_registry::Registry;
use bytes::Bytes;

use super::Users;
use super::method::Method;
use super::of_tenant::{self, Identified, TenantStep};

/// A method in a chain.
#[derive(Clone)]
pub(super) enum Step {
    BuiltIn(AuthMethod),
    Named(Arc<Method>),
    OfTenant(TenantStep),
}

/// Who has defined a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    BuiltIn,
    Operator,
    Tenant,
}

impl Step {
    pub(super) fn owner(&self) -> Owner {
        match self {
            Self::BuiltIn(_) => Owner::BuiltIn,
            Self::Named(_) => Owner::Operator,
            Self::OfTenant(_) => Owner::Tenant,
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::BuiltIn(AuthMethod::Certificate) => "certificate",
            Self::BuiltIn(AuthMethod::Password) => "password",
            Self::BuiltIn(AuthMethod::Anonymous) => "anonymous",
            Self::Named(method) => &method.name,
            Self::OfTenant(step) => step.name(),
        }
    }

    fn is_named(&self) -> bool {
        matches!(self, Self::Named(_) | Self::OfTenant(TenantStep::Method(_)))
    }

    fn is_jwt_of_tenant(&self) -> bool {
        matches!(self, Self::OfTenant(TenantStep::Method(asked)) if asked.is_jwt())
    }

    /// Whether it is known to support this authentication method of MQTT 5.
    fn speaks(&self, method: &str) -> bool {
        match self {
            Self::Named(named) => named.speaks(method),
            _ => self.is_jwt_of_tenant() && method == JwtAuth::METHOD,
        }
    }
}

/// What the chains of all listeners share.
pub(super) struct Common {
    pub(super) users: Users,
    /// The chains of the tenants that have their own.
    pub(super) tenants: HashMap<TenantName, Arc<[Step]>>,
    pub(super) providers: Vec<Arc<dyn Auth>>,
}

/// The tenants that the config lets the clients of a listener enter without proof.
pub(super) struct Vouching {
    /// Whether the listener has one tenant for all clients.
    pub(super) has_tenant: bool,
    /// Whether certificates name the tenant, and so take precedence over host names.
    pub(super) has_certificate_tenant: bool,
    pub(super) has_hosts_and_client_ca: bool,
    /// By the name of the method.
    pub(super) tenants: HashMap<String, BTreeSet<TenantName>>,
}

impl Vouching {
    /// Whether the client has chosen its tenant itself, by a host name or its user name.
    fn is_chosen(&self, request: &AuthRequest) -> bool {
        !(self.has_tenant || self.has_certificate_tenant && has_certificate(request))
    }

    /// Whether a certificate of `client_ca` can come with a tenant that it does not name.
    fn has_unproved_certificates(&self) -> bool {
        self.has_hosts_and_client_ca && !self.has_tenant && !self.has_certificate_tenant
    }

    /// Whether credentials of this method that name no tenant enter the one that the client has chosen.
    fn admits(&self, method: &str, tenant: &TenantName) -> bool {
        tenant.as_str() == DEFAULT_TENANT
            || (self.tenants.get(method)).is_some_and(|all| all.contains(tenant))
    }
}

#[derive(Clone)]
pub(crate) struct ListenerChain {
    /// Such as `tls://0.0.0.0:8883`.
    pub(super) listener: Arc<str>,
    /// `None` if the listener has only built-in methods.
    pub(super) steps: Option<Arc<[Step]>>,
    pub(super) vouching: Arc<Vouching>,
    pub(super) common: Arc<Common>,
    /// Set if the objects of tenants apply at the listener.
    pub(crate) objects: Option<Arc<Objects>>,
}

impl fmt::Debug for ListenerChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.steps.iter().flat_map(|steps| steps.iter());
        f.debug_list().entries(steps.map(Step::name)).finish()
    }
}

/// What one method says.
pub(super) enum Reply {
    /// It does not apply to the client, or does not know it.
    Pass(String),
    Deny(Refusal, String),
    Challenge {
        data: Bytes,
        state: Bytes,
    },
    Accept {
        /// `None` if the credentials say nothing about the tenant.
        tenant: Option<TenantName>,
        user: Option<Arc<str>>,
        /// Authentication data for the client.
        data: Option<Bytes>,
        grant: Option<Grant>,
    },
}

impl Reply {
    /// The reply of an [`Auth`], which passes a client on with [`Refusal::BadMethod`].
    fn of(answer: Result<Exchanged, Refusal>) -> Self {
        match answer {
            Ok(Exchanged::Challenge { data, state }) => Self::Challenge { data, state },
            Ok(Exchanged::Granted { granted, data }) => Self::Accept {
                tenant: Some(granted.tenant),
                user: granted.user,
                data,
                grant: None,
            },
            Err(refusal @ Refusal::BadMethod) => Self::Pass(refusal.to_string()),
            Err(refusal) => Self::Deny(refusal, refusal.to_string()),
        }
    }
}

/// Asks an [`Auth`] about a CONNECT, or about a step of enhanced authentication.
pub(super) async fn ask(
    auth: &dyn Auth,
    connect: AuthRequest,
    exchange: Option<&ExchangeRequest>,
) -> Result<Reply, AuthError> {
    async fn wait<T>(answer: Answer<T>) -> T {
        match answer {
            Answer::Now(answer) => answer,
            Answer::Later(later) => later.await,
        }
    }
    let answer = match exchange.cloned() {
        Some(mut exchange) => {
            exchange.connect = connect;
            wait(auth.exchange(exchange)).await?
        }
        None => {
            let answer = wait(auth.authenticate(connect)).await?;
            let data = None;
            answer.map(|granted| Exchanged::Granted { granted, data })
        }
    };
    Ok(Reply::of(answer))
}

/// One client on its way through a chain.
pub(super) struct Attempt {
    objects: Option<Arc<Objects>>,
    common: Arc<Common>,
    steps: Option<Arc<[Step]>>,
    applicant: Applicant,
    /// The only tenant that the client may enter: that of its listener, or the one whose own chain it takes.
    bound: Option<TenantName>,
    vouching: Arc<Vouching>,
    exchange: Option<ExchangeRequest>,
}

impl ListenerChain {
    /// Whether the listener's clients need more than the users.
    pub(crate) fn is_needed(&self) -> bool {
        self.steps.is_some()
            || self.objects.is_some()
            || !self.common.tenants.is_empty()
            || self.vouching.has_unproved_certificates()
    }

    /// Verifies an offered certificate. Its authority decides the tenant, unless the client has asked for one. A revoked
    /// certificate refuses the client, whatever other credentials it has.
    async fn identify(
        &self,
        objects: &Arc<Objects>,
        request: &mut AuthRequest,
        offered: Offered,
    ) -> Result<Result<Identified, Denial>, AuthError> {
        let asked = named_tenant(request);
        let is_configured = |tenant| self.common.tenants.contains_key(tenant);
        Ok(match &objects.identify(offered, asked.as_ref()).await? {
            Ok(device) if !is_configured(&device.entry.tenant) => {
                if asked.is_none() {
                    request.listener_tenant = Some(device.entry.tenant.clone());
                }
                Ok(Ok(device.clone()))
            }
            Err(Unidentified::Revoked(identity)) if !is_configured(&identity.tenant) => {
                Err(Denial {
                    identity: Some(identity.clone()),
                    certificate: Some("the certificate is revoked".to_owned()),
                    ..denial(
                        Refusal::NotAuthorized,
                        "the certificate is revoked".to_owned(),
                    )
                })
            }
            Err(Unidentified::Unknown(why)) => Ok(Err(why.clone())),
            Ok(_) | Err(Unidentified::Revoked(_)) => {
                Ok(Err("the config has a chain for its tenant".to_owned()))
            }
        })
    }

    pub(super) fn attempt(
        &self,
        mut request: AuthRequest,
        user_properties: UserProperties,
        exchange: Option<ExchangeRequest>,
        identified: Option<Identified>,
        registry: &Registry,
    ) -> Attempt {
        let listener = request.listener_tenant.clone();
        let user_name = (request.credentials.user_name.as_deref()).filter(|name| !name.is_empty());
        let name = user_name
            .or_else(|| common_name(&request))
            .unwrap_or_default();
        let (tenant, user) = match tenant_of(name, listener.as_ref()) {
            Some(named) => (named.tenant, named.user),
            None => (default_tenant(), name),
        };
        let user = (!user.is_empty()).then(|| user.to_owned());
        let own = self.common.tenants.get(&tenant);
        let bound = listener.or_else(|| own.map(|_| tenant.clone()));
        let of_listener = || match &self.steps {
            Some(steps) => steps.to_vec(),
            None => request.methods.iter().copied().map(Step::BuiltIn).collect(),
        };
        let entered = || of_tenant::steps(self.objects.as_ref()?, &tenant, identified, of_listener);
        let steps = own.cloned().or_else(entered).or_else(|| self.steps.clone());
        let mut all = steps.iter().flat_map(|steps| steps.iter());
        if all.any(|step| matches!(step, Step::BuiltIn(AuthMethod::Anonymous))) {
            // Many clients send an empty user name if none is configured.
            (request.credentials.user_name).take_if(|name| name.is_empty());
        }
        let is_known = own.is_some() || registry.known(&tenant).is_some();
        Attempt {
            objects: self.objects.clone(),
            common: self.common.clone(),
            steps,
            applicant: Applicant {
                request,
                listener: self.listener.clone(),
                user_properties,
                lane: is_known.then(|| tenant.clone()),
                deletions_version: registry.deletions_version(),
                tenant,
                user,
            },
            bound,
            vouching: self.vouching.clone(),
            exchange,
        }
    }
}

impl AuthChain for ListenerChain {
    fn authenticate(
        &self,
        mut request: AuthRequest,
        user_properties: UserProperties,
        offered: Offered,
        registry: &Registry,
    ) -> Later<ChainAnswer> {
        let Some(objects) = self
            .objects
            .as_ref()
            .filter(|_| !offered.is_empty())
            .cloned()
        else {
            return Box::pin(
                self.attempt(request, user_properties, None, None, registry)
                    .run_counted(),
            );
        };
        let (chain, registry) = (self.clone(), registry.clone());
        Box::pin(async move {
            let is_named = named_tenant(&request).is_some();
            let identified = match chain.identify(&objects, &mut request, offered).await? {
                Ok(identified) => identified,
                Err(denial) => return Ok(Err(denial)),
            };
            let why = identified.as_ref().err().cloned();
            let attempt =
                chain.attempt(request, user_properties, None, Some(identified), &registry);
            // A client that names no tenant may be any tenant's device, so its certificate is explained only to the operator.
            let tenant = attempt.applicant.tenant.clone();
            let why = why.filter(|_| is_named && attempt.has_certificate_step());
            let mut answer = attempt.run_counted().await;
            if let (Ok(Err(denial)), Some(why)) = (&mut answer, why)
                && denial.refusal == Refusal::BadUserOrPassword
            {
                objects.note_unsigned(&tenant, &why);
                denial.certificate = Some(why);
            }
            answer
        })
    }

    /// A certificate has no part in an exchange, unless it is revoked.
    fn exchange(
        &self,
        request: ExchangeRequest,
        offered: Offered,
        registry: &Registry,
    ) -> Later<ChainAnswer> {
        let (chain, mut connect) = (self.clone(), request.connect.clone());
        let attempt = self.attempt(
            connect.clone(),
            UserProperties::new(),
            Some(request),
            None,
            registry,
        );
        Box::pin(async move {
            if let Some(objects) = chain.objects.as_ref().filter(|_| !offered.is_empty())
                && let Err(denial) = chain.identify(objects, &mut connect, offered).await?
            {
                return Ok(Err(denial));
            }
            attempt.run_counted().await
        })
    }

    fn version(&self) -> u64 {
        let versions = self.common.providers.iter().map(|auth| auth.version());
        versions.fold(
            self.objects.as_ref().map_or(0, |it| it.version()),
            u64::wrapping_add,
        )
    }
}

fn count(step: &Step, result: MethodResult, reason: &str) {
    let method = match step {
        Step::Named(method) => method,
        Step::OfTenant(step) => return step.count(result, reason),
        Step::BuiltIn(_) => return,
    };
    match result {
        MethodResult::Accepted => method.counts.accepted.add(1),
        MethodResult::Refused => method.counts.refused.add(1),
        MethodResult::Passed => method.counts.passed.add(1),
        MethodResult::Failed => method.counts.failed.add(1),
        MethodResult::NotAsked => {}
    }
}

fn denial(refusal: Refusal, why: String) -> Denial {
    Denial {
        refusal,
        why,
        identity: None,
        certificate: None,
    }
}

/// The tenant that the listener, the host name or the user name leads to.
fn named_tenant(request: &AuthRequest) -> Option<TenantName> {
    let name = request.credentials.user_name.as_deref();
    let name = name.filter(|name| name.contains('/'));
    (request.listener_tenant.clone()).or_else(|| Some(tenant_of(name?, None)?.tenant))
}

fn has_certificate(request: &AuthRequest) -> bool {
    (request.tls.as_ref()).is_some_and(|tls| tls.certificate.is_some())
}

fn common_name(request: &AuthRequest) -> Option<&str> {
    (request.tls.as_ref()?.certificate.as_ref()?.common_name).as_deref()
}

fn default_tenant() -> TenantName {
    TenantName::new(DEFAULT_TENANT).expect("the literal follows the pattern")
}
