//! Finds out who sends a request: by an API key, a link, single sign-on, the cookie of a login, or as a user of this machine.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::{self, Caller, UNKNOWN_KEY};
use bifrust_management::access::login::{self, Login, Spending};
use bifrust_management::broker::Broker;
use bifrust_management::cluster::readiness::Readiness;
use bifrust_providers::JwtAuth;
use bifrust_providers::oidc::is_encrypted;

use super::oidc::ANSWER_PREFIX;
use super::{Guard, is_from_web_page};
use crate::cookie;
use crate::extract::Running;
use crate::listener::Peer;
use crate::problem::Problem;

/// The only path that accepts the secret of a link.
pub(super) const LOGIN_PATH: &str = "/v1/login";

const NO_CREDENTIALS: Problem = Problem::fixed(
    StatusCode::UNAUTHORIZED,
    "send an API key as `Authorization: Bearer KEY`; to get one, run `bifrust key create` on the node's machine, as the \
     node's user or on Linux as root",
);

const CUT_OFF: Problem = Problem::fixed(
    StatusCode::SERVICE_UNAVAILABLE,
    "this node is cut off from the other nodes of its cluster, so it cannot answer this request; ask another node",
);

/// What the operator may still read on a node that is cut off. These answers describe the cluster and the caller, and
/// have nothing of any tenant.
const OUTAGE_PATHS: [&str; 5] = [
    "/v1/caller",
    "/v1/cluster",
    "/v1/health",
    "/v1/nodes",
    "/v1/nodes/names",
];

/// How the names of headers begin that only proxies add.
const FORWARDING: [&str; 9] = [
    "forwarded",
    "via",
    "x-forwarded-",
    "x-real-ip",
    "x-client-ip",
    "x-original-",
    "x-envoy-",
    "cf-connecting-ip",
    "true-client-ip",
];

/// Whether a proxy has added a header. A forwarder of plain TCP leaves no such trace.
fn is_forwarded(headers: &HeaderMap) -> bool {
    let mut names = headers.keys().map(|name| name.as_str());
    names.any(|name| FORWARDING.iter().any(|start| name.starts_with(start)))
}

/// Whether a node that is cut off may answer the request. A login changes no data, and has only the rights of its key.
fn is_open_in_outage(request: &Parts) -> bool {
    let path = request.uri.path();
    path == LOGIN_PATH || (request.method.is_safe() && OUTAGE_PATHS.contains(&path))
}

/// Marks the requests to `api.tenant_address`.
#[derive(Clone, Copy)]
pub(crate) struct TenantsOnly;

impl Guard {
    pub(super) async fn identify(&self, peer: Peer, request: &Parts) -> Result<Caller, Problem> {
        let headers = &request.headers;
        let is_for_tenants = request.extensions.get::<TenantsOnly>().is_some();
        let is_cut_off = self.api.health.readiness() == Readiness::CutOff;
        // A link that is refused below must still work at another node or port.
        let spending = Spending {
            of_tenant: !request.method.is_safe() && !is_cut_off,
            of_operator: !request.method.is_safe() && !is_for_tenants,
        };
        let caller = if let Some(credentials) = headers.get(header::AUTHORIZATION) {
            Self::confirmed(
                is_cut_off,
                request,
                self.of_bearer(credentials, peer, request, spending),
            )
            .await?
        } else {
            let value = cookie::value(headers).filter(|_| cookie::is_from_console(headers));
            let logged_in = match value {
                Some((value, has_prefix)) => {
                    let lacks_prefix =
                        !has_prefix && cookie::is_https(headers, self.api.tls.is_some());
                    Self::confirmed(is_cut_off, request, self.of_cookie(&value, lacks_prefix)).await
                }
                None => Err(NO_CREDENTIALS),
            };
            match logged_in {
                Err(problem) if !is_for_tenants => {
                    self.of_machine(peer, request).await.ok_or(problem)?
                }
                logged_in => logged_in?,
            }
        };
        if is_for_tenants && caller.tenant.is_none() {
            return Err(Problem::forbidden(
                "this port accepts only the keys of tenants; use the port api.address",
            ));
        }
        Ok(caller)
    }

    /// The caller that `identify` finds by a key, if this node can rely on its copy of the keys.
    ///
    /// A node that is cut off does not learn of deleted keys. So it accepts only the operator's keys, and only for the
    /// requests that show the outage.
    async fn confirmed(
        is_cut_off: bool,
        request: &Parts,
        identify: impl Future<Output = Result<Caller, Problem>>,
    ) -> Result<Caller, Problem> {
        if !is_cut_off {
            return identify.await;
        }
        if !is_open_in_outage(request) {
            return Err(CUT_OFF);
        }
        // An unknown key may have been created on the other nodes, so it gets no 401.
        let caller = identify.await.ok();
        caller.filter(|it| it.tenant.is_none()).ok_or(CUT_OFF)
    }

    async fn of_bearer(
        &self,
        credentials: &HeaderValue,
        peer: Peer,
        request: &Parts,
        spending: Spending,
    ) -> Result<Caller, Problem> {
        let bearer = credentials.to_str().unwrap_or_default().split_once(' ');
        let Some((_, secret)) = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        else {
            return Err(Problem::fixed(
                StatusCode::UNAUTHORIZED,
                "the Authorization header must be `Bearer KEY`",
            ));
        };
        let (Running(broker), secret) = (Running::of(&self.api)?, secret.trim());
        if let Some(caller) = caller::find(&broker.services.registry, secret) {
            return Ok(caller);
        }
        if let Some(oidc) = &self.api.oidc {
            let is_for_tenants = request.extensions.get::<TenantsOnly>().is_some();
            if let Some(query) = secret.strip_prefix(ANSWER_PREFIX)
                && (&request.method, request.uri.path()) == (&Method::POST, LOGIN_PATH)
            {
                let finished = self.of_answer(
                    oidc,
                    &broker,
                    (peer, &request.headers),
                    query,
                    is_for_tenants,
                );
                return self.of_login(&broker, Box::pin(finished).await?).await;
            }
            if JwtAuth::is_token(secret.as_bytes()) || is_encrypted(secret.as_bytes()) {
                return Box::pin(self.of_token(oidc, &broker, secret, is_for_tenants)).await;
            }
        }
        if request.uri.path() == LOGIN_PATH
            && let Some(login) = broker.logins.of_link(secret, spending, Time::now().0).await
        {
            return self.of_login(&broker, login?).await;
        }
        self.catch_up(&broker).await;
        caller::find(&broker.services.registry, secret).ok_or_else(|| UNKNOWN_KEY.into())
    }

    async fn of_cookie(&self, value: &str, lacks_prefix: bool) -> Result<Caller, Problem> {
        let Running(broker) = Running::of(&self.api)?;
        let login = broker.logins.of_cookie(value, Time::now().0);
        // A sibling domain can set a cookie without the prefix, to log the browser in to an attacker's tenant.
        let login = login.filter(|it| !(it.needs_prefix && lacks_prefix));
        self.of_login(&broker, login.ok_or(login::ENDED)?).await
    }

    async fn of_login(&self, broker: &Broker, login: Login) -> Result<Caller, Problem> {
        let is_trusted = |person: &str| {
            self.api
                .oidc
                .as_ref()
                .is_some_and(|it| it.is_issuer_of(person))
        };
        if !login.person.as_deref().is_none_or(is_trusted) {
            return Err(login::ENDED.into());
        }
        let find = || Caller::of_login(&broker.services.registry, login.clone(), Time::now());
        if let Some(caller) = find() {
            return Ok(caller);
        }
        self.catch_up(broker).await;
        find().ok_or_else(|| login::ENDED.into())
    }

    async fn of_machine(&self, peer: Peer, request: &Parts) -> Option<Caller> {
        let headers = &request.headers;
        let is_foreign = is_from_web_page(headers) && !cookie::is_from_console(headers);
        // A proxy on this machine may run as the node's user, so its TCP connections prove nothing.
        let is_direct = !is_foreign && !is_forwarded(headers);
        if peer.ip().is_none() || (self.api.access.is_dev && peer.is_local() && is_direct) {
            peer.our_user().await.map(Caller::local)
        } else {
            None
        }
    }
}
