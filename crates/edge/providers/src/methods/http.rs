//! Asks an HTTP service whether a client may connect, publish and subscribe.

mod format;
mod tenant;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bifrust_egress::{Cause, Endpoint};
use bifrust_http_client::{Client, RequestError, Response};
use bifrust_model::ClientInfo;
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Later, Refusal};

use self::tenant::TenantServer;
use super::cache::Cache;
use super::pool::{Failure, Lane, Pool};
use super::{
    Applicant, INPUT_BYTES_MAX, Identity, Outcome, Rules, Secret, ServerLimits, Surroundings,
    TenantShare,
};

/// Maximum size of a check. Services limit the size of a request.
const CHECK_BYTES_MAX: usize = 32 << 10;

/// Each time an answer has this many bytes, it counts as one more entry of the cache.
const ENTRY_BYTES: usize = 256;

/// Configuration of an HTTP method.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The URL that gets all checks.
    pub url: String,
    /// The authorities that may sign the service's certificate; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// The bearer token of each request.
    pub token: Option<Secret>,
    /// Maximum number of checks in one request.
    pub batch_max: usize,
    /// The rules for each direction for which the answer to CONNECT has none; `None` if the service is asked about each
    /// topic instead.
    pub fallback: Option<Arc<Rules>>,
    /// Limits of requests, queue and cache.
    pub limits: ServerLimits,
}

/// An HTTP method.
pub struct HttpAuth {
    server: Server,
    /// Part of each key in the caches, which the methods of tenants share.
    number: [u8; 8],
    connects: Arc<Cache<Arc<Identity>>>,
    /// A cache of its own, so that clients with many topics do not evict the answers to CONNECT.
    topics: Arc<Cache<bool>>,
    fallback: Option<Arc<Rules>>,
}

/// The result of one check. An invalid result fails only its own check.
type Checked = Result<Outcome, String>;

enum Server {
    OfOperator(Pool<Vec<u8>, Checked>),
    OfTenant(Arc<TenantServer>),
}

impl Server {
    /// A check is its JSON text.
    fn submit(&self, lane: Lane, check: Vec<u8>) -> Later<Result<Checked, AuthError>> {
        match self {
            Self::OfOperator(pool) => Box::pin(pool.submit(lane, check.len(), check)),
            Self::OfTenant(server) => {
                let cause = match lane {
                    Lane::Connect(_) => Cause::Stranger,
                    Lane::Topic(_) => Cause::Tenant,
                };
                Box::pin(server.clone().ask(cause, check))
            }
        }
    }
}

impl HttpConfig {
    /// What is unusual in its token.
    pub fn warning(&self) -> Option<String> {
        self.token.as_ref()?.warning("token")
    }
}

impl HttpAuth {
    /// Reads the files of the config; does not connect yet.
    pub fn open(config: &HttpConfig, around: Surroundings<'_>) -> Result<Self, String> {
        let limits = &config.limits;
        let token = config.token.as_ref().map(Secret::read).transpose()?;
        let header = token.map(|token| ("authorization".to_owned(), format!("Bearer {token}")));
        let client = Client::for_any_address(&bifrust_http_client::Config {
            url: config.url.clone(),
            ca_file: config.ca_file.clone(),
            headers: header.into_iter().collect(),
            timeout: limits.timeout,
            idle_connections_max: limits.concurrency,
            response_bytes_max: INPUT_BYTES_MAX,
        });
        let client = client.map_err(|error| error.to_string())?;
        Ok(Self {
            number: [0; 8],
            server: Server::OfOperator(Pool::for_server(
                limits,
                config.batch_max,
                around,
                move || {
                    let client = client.clone();
                    Box::new(move |checks| ask(&client, checks))
                },
            )),
            connects: Arc::new(Cache::new(limits, around)?),
            topics: Arc::new(Cache::new(limits, around)?),
            fallback: config.fallback.clone(),
        })
    }

    /// A method of a tenant. It sends each check in a request of its own, and has no thread.
    pub fn of_tenant(
        endpoint: Endpoint,
        fallback: Option<Arc<Rules>>,
        share: &TenantShare,
    ) -> Self {
        Self {
            server: Server::OfTenant(TenantServer::new(endpoint)),
            number: share.number_method().to_le_bytes(),
            connects: share.connects.clone(),
            topics: share.topics.clone(),
            fallback,
        }
    }

    /// Asks whether the client may connect. Only acceptances are cached, so that a new user works at once.
    pub async fn authenticate(&self, applicant: &Applicant) -> Result<Outcome, AuthError> {
        let check = format::connect(applicant, CHECK_BYTES_MAX);
        if check.len() > CHECK_BYTES_MAX {
            let why =
                format!("the credentials need more than {CHECK_BYTES_MAX} bytes in a request");
            return Ok(Outcome::Deny(Refusal::BadUserOrPassword, why));
        }
        // The answer may name any tenant, and its number is not known before the client is accepted.
        let key = (self.connects).key(&[
            &self.number,
            &check,
            &applicant.deletions_version.to_le_bytes(),
        ]);
        if let Some(identity) = self.connects.get(&key, Instant::now()) {
            return Ok(Outcome::Allow(identity));
        }
        let lane = Lane::Connect(applicant.lane.clone());
        let answer = self.server.submit(lane, check);
        let outcome = answer.await?.map_err(AuthError::Failed)?;
        let Outcome::Allow(told) = outcome else {
            return Ok(outcome);
        };
        // The service has accepted the user of the check, unless it names another. It proves only a tenant that it names,
        // because a service that knows nothing of tenants would otherwise open all of them.
        let identity = Arc::new(Identity {
            tenant: told.tenant.clone(),
            user: (told.user.clone()).or_else(|| applicant.user.as_deref().map(Into::into)),
            client_id: None,
            expires: told.expires,
            rules: told.rules.clone(),
            context: told.context.clone(),
        });
        let valid_for = identity.expires.map_or(Duration::MAX, |expires| {
            (expires.duration_since(SystemTime::now())).unwrap_or_default()
        });
        let weight = 1 + identity.bytes() / ENTRY_BYTES;
        if self
            .connects
            .admits(&applicant.tenant, weight, Instant::now())
        {
            (self.connects).put(key, identity.clone(), weight, valid_for, Instant::now());
        }
        Ok(Outcome::Allow(identity))
    }

    /// The rules that decide an action of a client that was accepted as `identity`; `None` if the service decides.
    pub fn rules_for<'a>(
        &'a self,
        identity: &'a Identity,
        action: Action<'_>,
    ) -> Option<&'a Rules> {
        if identity.rules.have_list(action) {
            Some(&identity.rules)
        } else {
            self.fallback.as_deref()
        }
    }

    /// Whether a client that this method has accepted as `identity` may perform the action.
    pub fn access(
        &self,
        identity: &Identity,
        client: &ClientInfo,
        action: Action<'_>,
    ) -> Answer<Access> {
        if let Some(rules) = self.rules_for(identity, action) {
            return Answer::Now(Ok(rules.allow(client, action)));
        }
        let check = format::topic(identity, client, action);
        if check.len() > CHECK_BYTES_MAX {
            return Answer::Now(Ok(false));
        }
        let number = client.tenant.number().map_or(0, |number| number.0);
        let key = self
            .topics
            .key(&[&self.number, &check, &number.to_le_bytes()]);
        if let Some(is_allowed) = self.topics.get(&key, Instant::now()) {
            return Answer::Now(Ok(is_allowed));
        }
        let answer = self
            .server
            .submit(Lane::Topic(client.tenant.clone()), check);
        let (topics, tenant) = (self.topics.clone(), client.tenant.clone());
        Answer::Later(Box::pin(async move {
            let outcome = answer.await?.map_err(AuthError::Failed)?;
            let is_allowed = matches!(outcome, Outcome::Allow(_));
            if topics.admits(&tenant, 1, Instant::now()) {
                topics.put(key, is_allowed, 1, Duration::MAX, Instant::now());
            }
            Ok(is_allowed)
        }))
    }
}

fn ask(client: &Client, checks: &[Vec<u8>]) -> Result<Vec<Checked>, Failure> {
    let body = format::request(checks);
    let post = || client.post(&[("content-type", "application/json")], &body);
    let response = match post() {
        // The service may have closed a kept-alive connection just now.
        Err(RequestError::Failed(_)) => post(),
        response => response,
    };
    let response = response.map_err(|error| match error {
        RequestError::TooLarge(_) => Failure::Rejected(error.to_string()),
        RequestError::Timeout(_) | RequestError::Paused | RequestError::Failed(_) => {
            Failure::Outage(error.to_string())
        }
    })?;
    results(&response, checks.len())
}

fn results(response: &Response, count: usize) -> Result<Vec<Checked>, Failure> {
    let unexpected = |status| format!("the response has the status {status}, not 200");
    match response.status {
        200 => format::results(&response.body, count).map_err(Failure::Rejected),
        // The service is overloaded, or a proxy cannot reach it.
        status @ (429 | 502..=504) => Err(Failure::Outage(unexpected(status))),
        status => Err(Failure::Rejected(unexpected(status))),
    }
}
