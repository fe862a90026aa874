//! Takes one client through the steps of its chain.

use std::time::SystemTime;

use bifrust_api::types::MethodResult;
use bifrust_model::TenantName;
use bifrust_mqtt::{ChainAnswer, Denial, Grant};
use bifrust_objects::CERTIFICATE;
use bifrust_plugin_api::{AuthError, AuthMethod, ExchangeRequest, Exchanged, Granted, Refusal};
use bifrust_providers::JwtAuth;
use bytes::Bytes;

use super::{Attempt, Owner, Reply, Step, TenantStep, ask, common_name, count, denial};

impl Attempt {
    /// The tenant that the client has named, or else `default`.
    pub(in crate::auth) fn claimed_tenant(&self) -> &TenantName {
        &self.applicant.tenant
    }

    /// The owners and names of the methods that may be asked.
    pub(in crate::auth) fn methods(&self) -> Vec<(Owner, String)> {
        let built_in: Vec<_> = (self.applicant.request.methods.iter())
            .map(|it| Step::BuiltIn(*it))
            .collect();
        let steps = self.steps.as_deref().unwrap_or(&built_in);
        steps
            .iter()
            .map(|step| (step.owner(), step.name().to_owned()))
            .collect()
    }

    /// Counts the result of each method. A token that a tenant's method passes on is its failure only if the client is refused.
    pub(super) async fn run_counted(self) -> ChainAnswer {
        let (has_token, mut passes) = (self.has_token(), Vec::new());
        let note = |step: &Step, result, why: &str| match result {
            MethodResult::Passed if has_token && step.is_jwt_of_tenant() => {
                passes.push((step.clone(), why.to_owned()))
            }
            _ => count(step, result, why),
        };
        let answer = self.run(note).await;
        if !matches!(answer, Ok(Ok(_))) {
            for (step, why) in passes {
                count(&step, MethodResult::Refused, &why);
            }
        }
        answer
    }

    /// Calls `note` with the result of each method that is asked, and its reason.
    pub(in crate::auth) async fn run(
        mut self,
        mut note: impl FnMut(&Step, MethodResult, &str),
    ) -> ChainAnswer {
        let challenger = self.take_challenger();
        let Some(steps) = self.steps.clone() else {
            return self.run_built_in(note).await;
        };
        let mut passes = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if challenger.as_ref().is_some_and(|it| it != step.name()) {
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
                Ok(reply @ Reply::Challenge { .. }) => return Ok(self.conclude(name, reply)),
                Ok(reply) => Ok(self.conclude(name, self.unless_hidden(&steps[..=index], reply))),
                Err(AuthError::Failed(why)) => Err(AuthError::Failed(format!("{name}: {why}"))),
                Err(AuthError::Busy) => Err(AuthError::Busy),
            };
            note_last(step, &answer, note);
            return answer;
        }
        let why = format!(
            "no authenticator accepts the client ({})",
            passes.join("; ")
        );
        Ok(Err(denial(self.refusal_by_none(&steps), why)))
    }

    /// A user of the broker hides the directory's user of that name, however the client has spelt it. The reply is that of
    /// the last step.
    fn unless_hidden(&self, steps: &[Step], reply: Reply) -> Reply {
        let users = &self.common.users;
        let is_password = |step: &Step| matches!(step, Step::BuiltIn(AuthMethod::Password));
        if let [earlier @ .., Step::Named(method)] = steps
            && method.is_ldap()
            && earlier.iter().any(is_password)
            && let Reply::Accept {
                user: Some(user), ..
            } = &reply
            && let Some(file) = users.file.as_ref().filter(|_| !users.is_dev)
            && file.has_user(&self.applicant.tenant, user)
        {
            let why = format!("the broker's own user {user:?} hides the directory's");
            return Reply::Deny(Refusal::BadUserOrPassword, why);
        }
        reply
    }

    /// The state of an exchange begins with the name of the method that made the challenge, and a zero. A position would not
    /// do, because a tenant can change its chain during the exchange.
    fn take_challenger(&mut self) -> Option<Bytes> {
        let state = self.exchange.as_mut()?.state.as_mut()?;
        let end = state.iter().position(|it| *it == 0)?;
        Some(state.split_to(end + 1).slice(..end))
    }

    /// Whether the tenant's authorities are among the steps.
    pub(super) fn has_certificate_step(&self) -> bool {
        let mut steps = self.steps.iter().flat_map(|steps| steps.iter());
        steps.any(|step| matches!(step, Step::OfTenant(TenantStep::Certificate(_))))
    }

    fn has_token(&self) -> bool {
        JwtAuth::token_of(&self.applicant, self.exchange.as_ref()).is_ok()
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
                if users.is_dev && self.has_token() && steps.iter().any(Step::is_jwt_of_tenant) =>
            {
                Some("the password is a token")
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
        let mut request = request.clone();
        request.methods = vec![method];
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
            Reply::Challenge { data, state } => {
                let state = [name.as_bytes(), &[0], &state].concat().into();
                Ok((Exchanged::Challenge { data, state }, None))
            }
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
        let (claimed, request) = (&self.applicant.tenant, &self.applicant.request);
        // The users find the account of a certificate in the tenant of the host name, which the certificate has not proved.
        // The provider of an embedding program decides by itself.
        let is_by_host = name == CERTIFICATE
            && self.vouching.has_unproved_certificates()
            && request.listener_tenant.is_some()
            && self.common.users.file.is_some();
        let is_vouched_for =
            !self.vouching.is_chosen(request) || self.vouching.admits(name, claimed);
        let tenant = match (proved.filter(|_| !is_by_host), &self.bound) {
            (Some(proved), Some(bound)) if proved != *bound => {
                return Err(format!(
                    "the credentials are for the tenant {proved}, but the client connects to {bound}"
                ));
            }
            (Some(proved), _) => proved,
            (None, _) if is_vouched_for => claimed.clone(),
            // Otherwise any valid credentials would open every tenant.
            (None, _) => {
                let remedy = if is_by_host {
                    "add certificate_tenant to the listener"
                } else {
                    "let them name it, or list it in the authenticator's shared_by if all its users may enter this tenant"
                };
                return Err(format!(
                    "the credentials do not prove the tenant {claimed}; {remedy}"
                ));
            }
        };
        let own = self.common.tenants.get(&tenant);
        if own.is_some_and(|steps| steps.iter().all(|step| step.name() != name)) {
            return Err(format!(
                "tenants.{tenant}.auth does not list this authenticator"
            ));
        }
        // SCRAM names its user, and so the tenant, only after the chain was chosen.
        let entered = self
            .objects
            .as_ref()
            .filter(|_| own.is_none() && name == "password");
        if entered.is_some_and(|objects| !objects.of(&tenant).uses(name)) {
            return Err(format!(
                "the chain of the tenant {tenant} does not list this authenticator"
            ));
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
