//! Asks the methods of a chain in order, and keeps each client in a tenant that its listener and the chains allow.
//!
//! The chain goes on only while a method does not apply to the client or does not know it. An acceptance, a refusal and an
//! error all end it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_api::types::MethodResult;
use bifrust_model::{DEFAULT_TENANT, TenantName, tenant_of};
use bifrust_mqtt::{AuthChain, ChainAnswer, Denial, Grant, HostTenants, Offered};
use bifrust_mqtt_codec::UserProperties;
use bifrust_objects::{Objects, Unidentified};
use bifrust_plugin_api::{
    Answer, Auth, AuthError, AuthMethod, AuthRequest, ExchangeRequest, Exchanged, Granted, Later,
    Refusal,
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

impl Step {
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

    /// Whether it is known to support this authentication method of MQTT 5.
    fn speaks(&self, method: &str) -> bool {
        match self {
            Self::Named(named) => named.speaks(method),
            Self::OfTenant(TenantStep::Method(asked)) => {
                asked.is_jwt() && method == JwtAuth::METHOD
            }
            _ => false,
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

#[derive(Clone)]
pub(crate) struct ListenerChain {
    /// Such as `tls://0.0.0.0:8883`.
    pub(super) listener: Arc<str>,
    /// `None` if the listener has only built-in methods.
    pub(super) steps: Option<Arc<[Step]>>,
    /// `None` if the listener has one tenant for all clients.
    pub(super) hosts: Option<Arc<HostTenants>>,
    /// Whether certificates name the tenant, and so take precedence over host names.
    pub(super) has_certificate_tenant: bool,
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
        Some(exchange) => {
            wait(auth.exchange(ExchangeRequest {
                connect,
                ..exchange
            }))
            .await?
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
    common: Arc<Common>,
    steps: Option<Arc<[Step]>>,
    applicant: Applicant,
    /// The only tenant that the client may enter: that of its listener, or the one whose own chain it takes.
    bound: Option<TenantName>,
    /// Whether the config names `bound` for this chain, so that the credentials need not prove it.
    is_vouched_for: bool,
    exchange: Option<ExchangeRequest>,
}

impl ListenerChain {
    /// Whether the listener's clients need more than the users.
    pub(crate) fn is_needed(&self) -> bool {
        self.steps.is_some() || self.objects.is_some() || !self.common.tenants.is_empty()
    }

    /// Whether a tenant from the TLS handshake is one that the client has chosen, and not one that the config names.
    fn is_claimed_by_host(&self, request: &AuthRequest) -> bool {
        let (Some(hosts), Some(tls)) = (&self.hosts, &request.tls) else {
            return false;
        };
        let is_certified = self.has_certificate_tenant && tls.certificate.is_some();
        !is_certified && (tls.server_name.as_deref()).is_none_or(|host| !hosts.is_fixed(host))
    }

    /// Verifies an offered certificate. Its authority decides the tenant, unless the client has asked for one.
    async fn identify(
        &self,
        objects: &Arc<Objects>,
        request: &mut AuthRequest,
        offered: Offered,
    ) -> Result<Identified, AuthError> {
        let name = request
            .credentials
            .user_name
            .as_deref()
            .filter(|name| name.contains('/'));
        let asked = request
            .listener_tenant
            .clone()
            .or_else(|| Some(tenant_of(name?, None)?.tenant));
        let identified = objects.identify(offered, asked.as_ref()).await?;
        if let Ok(device) = &identified {
            let tenant = &device.entry.tenant;
            if self.common.tenants.contains_key(tenant) {
                return Ok(Err(Unidentified::Unknown(
                    "the config has a chain for its tenant".to_owned(),
                )));
            }
            if asked.is_none() {
                request.listener_tenant = Some(tenant.clone());
            }
        }
        Ok(identified)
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
        let is_vouched_for = own.is_some() || !self.is_claimed_by_host(&request);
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
            is_vouched_for,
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
                    .run(count),
            );
        };
        let (chain, registry) = (self.clone(), registry.clone());
        Box::pin(async move {
            let identified = chain.identify(&objects, &mut request, offered).await?;
            chain
                .attempt(request, user_properties, None, Some(identified), &registry)
                .run(count)
                .await
        })
    }

    fn exchange(&self, request: ExchangeRequest, registry: &Registry) -> Later<ChainAnswer> {
        let connect = request.connect.clone();
        Box::pin(
            self.attempt(
                connect,
                UserProperties::new(),
                Some(request),
                None,
                registry,
            )
            .run(count),
        )
    }

    fn version(&self) -> u64 {
        let versions = self.common.providers.iter().map(|auth| auth.version());
        versions.fold(
            self.objects.as_ref().map_or(0, |it| it.version()),
            u64::wrapping_add,
        )
    }
}

impl Attempt {
    /// The names of the methods that may be asked.
    pub(super) fn methods(&self) -> Vec<String> {
        let built_in: Vec<_> = (self.applicant.request.methods.iter())
            .map(|it| Step::BuiltIn(*it))
            .collect();
        let steps = self.steps.as_deref().unwrap_or(&built_in);
        steps.iter().map(|step| step.name().to_owned()).collect()
    }

    /// Calls `note` with the result of each method that is asked, and its reason.
    pub(super) async fn run(
        mut self,
        mut note: impl FnMut(&Step, MethodResult, &str),
    ) -> ChainAnswer {
        let Some(steps) = self.steps.clone() else {
            return self.run_built_in(note).await;
        };
        // The state of an exchange begins with the position of the method that made the challenge.
        let state = self.exchange.as_mut().and_then(|it| it.state.as_mut());
        let challenger = state.map(|state| usize::from(state.split_to(1)[0]));
        let mut passes = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if challenger.is_some_and(|challenger| challenger != index) {
                continue;
            }
            let reply = match step {
                Step::BuiltIn(method) => self.ask_built_in(*method, &steps, index).await,
                Step::OfTenant(step) => step.ask(&self.applicant, self.exchange.as_ref()).await,
                Step::Named(method) => method.ask(&self.applicant, self.exchange.as_ref()).await,
            };
            let name = step.name();
            let answer = match reply {
                Ok(Reply::Pass(why)) => {
                    note(step, MethodResult::Passed, &why);
                    passes.push(format!("{name}: {why}"));
                    continue;
                }
                Ok(Reply::Challenge { data, state }) => {
                    // The config limits the length of a chain.
                    let state = [&[index as u8], &*state].concat().into();
                    return Ok(Ok((Exchanged::Challenge { data, state }, None)));
                }
                Ok(reply) => Ok(self.conclude(name, reply)),
                Err(AuthError::Failed(why)) => Err(AuthError::Failed(format!("{name}: {why}"))),
                Err(AuthError::Busy) => Err(AuthError::Busy),
            };
            note_last(step, &answer, note);
            return answer;
        }
        let why = format!("no method accepts the client ({})", passes.join("; "));
        Ok(Err(denial(self.refusal_by_none(&steps), why)))
    }

    /// A listener with only built-in methods leaves the choice among them to the users, as it does without a chain.
    async fn run_built_in(self, mut note: impl FnMut(&Step, MethodResult, &str)) -> ChainAnswer {
        let request = &self.applicant.request;
        let users = &*self.common.users.auth;
        let reply = ask(users, request.clone(), self.exchange.as_ref()).await;
        let method = request.methods.iter().copied().find(|method| {
            let objection = self.objection_to(*method);
            objection
                .inspect(|why| note(&Step::BuiltIn(*method), MethodResult::Passed, why))
                .is_none()
        });
        let step = Step::BuiltIn(method.unwrap_or(AuthMethod::Password));
        let answer = reply.map(|reply| self.conclude(step.name(), reply));
        note_last(&step, &answer, note);
        answer
    }

    /// Why a built-in method does not apply to the client; `None` if it does.
    fn objection_to(&self, method: AuthMethod) -> Option<&'static str> {
        let request = &self.applicant.request;
        let has_name = request.credentials.user_name.is_some();
        match method {
            AuthMethod::Password if self.exchange.is_some() => None,
            _ if self.exchange.is_some() => Some("it has no enhanced authentication"),
            AuthMethod::Certificate => (common_name(request).is_none())
                .then_some("the client has no certificate with a common name"),
            AuthMethod::Password => (!has_name).then_some("the client has no user name"),
            AuthMethod::Anonymous => has_name.then_some("the client has a user name"),
        }
    }

    async fn ask_built_in(
        &self,
        method: AuthMethod,
        steps: &[Step],
        index: usize,
    ) -> Result<Reply, AuthError> {
        let (applicant, users) = (&self.applicant, &self.common.users);
        let request = &applicant.request;
        let objection = self.objection_to(method).or_else(|| match method {
            // A token that no method accepts must not count as no credentials.
            AuthMethod::Anonymous if steps.iter().any(Step::is_named) => {
                let password = request.credentials.password.as_ref();
                (password.is_some_and(|it| !it.is_empty())).then_some("the client has a password")
            }
            AuthMethod::Password
                if self.exchange.is_none() && steps[index..].iter().any(Step::is_named) =>
            {
                let user = applicant.named_user().unwrap_or_default();
                // Development mode would accept the client, with a forged token too, before a named method sees it.
                let is_unknown =
                    users.is_dev || !users.file.as_ref()?.has_user(&applicant.tenant, user);
                is_unknown.then_some("there is no such user")
            }
            _ => None,
        });
        if let Some(objection) = objection {
            return Ok(Reply::Pass(objection.to_owned()));
        }
        let request = AuthRequest {
            methods: vec![method],
            ..request.clone()
        };
        ask(&*users.auth, request, self.exchange.as_ref()).await
    }

    /// The refusal of a client that each method has passed on.
    fn refusal_by_none(&self, steps: &[Step]) -> Refusal {
        let is_spoken =
            |exchange: &ExchangeRequest| steps.iter().any(|step| step.speaks(&exchange.method));
        if self.exchange.as_ref().is_none_or(is_spoken) {
            Refusal::BadUserOrPassword
        } else {
            Refusal::BadMethod
        }
    }

    /// Checks the tenant and the expiry in the last reply, which is that of the method `name`.
    fn conclude(&self, name: &str, reply: Reply) -> Result<(Exchanged, Option<Grant>), Denial> {
        let refuse = |refusal, why| denial(refusal, format!("{name}: {why}"));
        match reply {
            Reply::Pass(why) => Err(refuse(Refusal::BadMethod, why)),
            Reply::Deny(refusal, why) => Err(refuse(refusal, why)),
            Reply::Challenge { data, state } => Ok((Exchanged::Challenge { data, state }, None)),
            Reply::Accept {
                tenant,
                user,
                data,
                grant,
            } => {
                let tenant = self.tenant(name, tenant);
                let tenant = tenant.map_err(|why| refuse(Refusal::NotAuthorized, why))?;
                let granted = Granted { tenant, user };
                let expires = grant.as_ref().and_then(|grant| grant.expires);
                if let Some(ago) = expires.and_then(|it| SystemTime::now().duration_since(it).ok())
                {
                    let why = format!("the credentials expired {} s ago", ago.as_secs());
                    return Err(Denial {
                        identity: Some(granted),
                        ..refuse(Refusal::NotAuthorized, why)
                    });
                }
                Ok((Exchanged::Granted { granted, data }, grant))
            }
        }
    }

    /// The tenant of a client that the method `name` has accepted, or why it may not enter.
    fn tenant(&self, name: &str, proved: Option<TenantName>) -> Result<TenantName, String> {
        let claimed = &self.applicant.tenant;
        let tenant = match (proved, &self.bound) {
            (Some(proved), Some(bound)) if proved != *bound => {
                return Err(format!(
                    "the credentials are for the tenant {proved}, but the client connects to {bound}"
                ));
            }
            (Some(proved), _) => proved,
            (None, Some(bound)) if self.is_vouched_for => bound.clone(),
            (None, _) if claimed.as_str() == DEFAULT_TENANT => claimed.clone(),
            // Otherwise any valid password would open every tenant.
            (None, _) => {
                return Err(format!(
                    "the credentials do not prove the tenant {claimed}; let them name it, or list the method in tenants.{claimed}.auth if all its users belong to this tenant"
                ));
            }
        };
        let own = self.common.tenants.get(&tenant);
        if own.is_some_and(|steps| steps.iter().all(|step| step.name() != name)) {
            return Err(format!("tenants.{tenant}.auth does not list this method"));
        }
        Ok(tenant)
    }
}

/// Notes the result of the method that ends a chain.
fn note_last(step: &Step, answer: &ChainAnswer, mut note: impl FnMut(&Step, MethodResult, &str)) {
    match answer {
        Ok(Ok(_)) => note(step, MethodResult::Accepted, ""),
        Ok(Err(denial)) => note(step, MethodResult::Refused, &denial.why),
        Err(error) => note(step, MethodResult::Failed, &error.to_string()),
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
    }
}

fn common_name(request: &AuthRequest) -> Option<&str> {
    (request.tls.as_ref()?.certificate.as_ref()?.common_name).as_deref()
}

fn default_tenant() -> TenantName {
    TenantName::new(DEFAULT_TENANT).expect("the literal follows the pattern")
}
