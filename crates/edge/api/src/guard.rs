//! Decides whether a request may reach its operation.
//!
//! ```text
//! Host -> who is the caller -> rate limit -> role and tenant -> query -> quotas, memory -> operation -> audit log
//! ```

mod audit;
mod catch_up;
mod denials;
mod identity;
mod oidc;
mod outage;
mod outbound;
mod pace;
mod rate;
mod rule;
mod subject;
mod under_way;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{FromRequestParts as _, MatchedPath, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::{Caller, UNKNOWN_KEY};
use bifrust_management::access::holder::{Account, Holder};
use bifrust_management::audit::notes::{self, Notes};
use bifrust_management::audit::records::LogOwner;
use bifrust_management::broker::Broker;
use bifrust_model::{Tenant, TenantName, TenantNumber};
use bifrust_plugin_api::{Counter, Meter, Meters};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

pub(crate) use self::audit::Audit;
use self::audit::{Record, is_denial};
use self::catch_up::CatchUp;
use self::identity::LOGIN_PATH;
pub(crate) use self::identity::TenantsOnly;
use self::outbound::Payer;
use self::pace::Paces;
use self::rate::Rates;
pub(crate) use self::rule::{Rule, Rules};
use self::subject::Head;
use self::under_way::UnderWay;
use crate::budget::{Budget, RETAINED_MESSAGE_PATH, Sizes};
use crate::extract::{OfTenant, Running};
use crate::handler::ApiState;
use crate::listener::{Peer, Place};
use crate::problem::Problem;
use crate::types::{CREATED_TENANT_HEADER, UNKNOWN_TENANT_HEADER};

/// Requests without valid credentials that one address may send per second.
const FAILURES_PER_SECOND: u32 = 10;

const TOO_MANY_FAILURES: Problem = Problem::fixed(
    StatusCode::TOO_MANY_REQUESTS,
    "this address has sent too many requests without a valid API key",
);

/// The only read that gets an audit record, because it hands out the password hashes of all users of a tenant.
const HASH_EXPORT_PATH: &str = "/v1/tenants/{tenant}/user-export/with-hashes";

/// The rules and the state of the guard.
pub(crate) struct Guard {
    api: ApiState,
    rules: Rules,
    audit: Audit,
    requests: Mutex<Rates<Account>>,
    failures: Mutex<Rates<Option<IpAddr>>>,
    /// The logins by single sign-on of each address.
    answers: Mutex<Rates<Option<IpAddr>>>,
    running: UnderWay<Account>,
    budget: Arc<Budget>,
    paces: Paces,
    outcomes: Outcomes,
    catch_up: CatchUp,
}

impl Guard {
    pub(crate) fn new(api: &ApiState, rules: Rules, audit: Audit) -> Arc<Self> {
        Arc::new(Self {
            rules,
            audit,
            requests: Mutex::new(Rates::new(api.access.requests_per_second)),
            failures: Mutex::new(Rates::new(FAILURES_PER_SECOND)),
            answers: Mutex::new(Rates::new(oidc::ANSWERS_PER_SECOND)),
            running: UnderWay::default(),
            budget: Budget::new(api.memory_limit),
            paces: Paces::default(),
            catch_up: CatchUp::default(),
            outcomes: Outcomes::new(&*api.meters),
            api: api.clone(),
        })
    }

    /// The caller of a request, within its rate limit.
    async fn admit(&self, peer: Peer, request: &Parts) -> Result<Caller, Problem> {
        let headers = &request.headers;
        let caller = match self.check_host(peer, headers) {
            Ok(()) => self.identify(peer, request).await,
            Err(problem) => Err(problem),
        };
        let caller = caller.map_err(|problem| {
            let may_fail = || self.failures.lock().take(peer.ip(), Instant::now());
            if problem.status.is_server_error() || may_fail() {
                problem
            } else {
                TOO_MANY_FAILURES
            }
        })?;
        if let Some(place) = request.extensions.get::<Place>() {
            place.assign(Holder::of(&caller));
        }
        let Some(account) = Account::of(&caller) else {
            return Ok(caller);
        };
        let mut requests = self.requests.lock();
        if requests.take(account, Instant::now()) {
            return Ok(caller);
        }
        let limit = self.api.access.requests_per_second;
        let why = format!(
            "more than {limit} requests per second; send fewer, or raise api.requests_per_second"
        );
        Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, why))
    }

    /// Refuses unknown host names. A web page could otherwise reach this port through a name that its owner points to
    /// this machine (DNS rebinding).
    fn check_host(&self, peer: Peer, headers: &HeaderMap) -> Result<(), Problem> {
        let host = headers.get(header::HOST).map(|host| host.as_bytes());
        let host = host.and_then(|host| Authority::try_from(host).ok());
        let host = host.as_ref().map_or("", Authority::host);
        if peer.ip().is_none() || self.api.access.serves(host) {
            return Ok(());
        }
        let why = format!("this node does not serve the host name {host:?}; add it to api.hosts");
        Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, why))
    }

    /// Brings the registry up to date, if other nodes can change it.
    async fn catch_up(&self, broker: &Broker) {
        if broker.rule_book.is_some() {
            let registry = &broker.services.registry;
            self.catch_up.wait(|done| registry.catch_up(done)).await;
        }
    }

    /// Checks the request against the rule of its operation, and passes the tenant and the caller to the handler.
    async fn authorise(&self, caller: &Caller, parts: &mut Parts) -> Result<(), Problem> {
        let path = parts.extensions.get::<MatchedPath>().cloned();
        let path = path.as_ref().map_or("", MatchedPath::as_str);
        let rule = self.rules.of(&parts.method, path)?;
        rule.check_role(caller)?;
        let tenant = named_tenant(rule, parts).await?;
        rule.check_scope(caller, tenant.as_ref())?;
        if caller.tenant.is_some() && !is_open_to_suspended(&parts.method, path) {
            let Running(broker) = Running::of(&self.api)?;
            caller.check_active(&broker.services.registry)?;
        }
        rule.check_query(&parts.uri)?;
        if let Some((broker, tenant)) = self.api.broker.get().zip(tenant.as_ref())
            && caller.tenant.is_none()
            && broker.services.registry.known(tenant).is_none()
        {
            self.catch_up(&broker).await;
        }
        parts.extensions.insert(caller.clone());
        if let Some(tenant) = tenant {
            // The console takes the tenant from its address, where a typo must not create one.
            if !parts.method.is_safe() && crate::cookie::is_from_console(&parts.headers) {
                self.api.refuse_unknown(&tenant)?;
            }
            parts.extensions.insert(OfTenant(tenant));
        }
        Ok(())
    }

    /// The tenant of the caller's key. A node that has missed its deletion would act on a later tenant of the same name.
    async fn own_tenant(&self, caller: &Caller) -> Result<Option<Arc<Tenant>>, Problem> {
        let Some(name) = &caller.tenant else {
            return Ok(None);
        };
        let Running(broker) = Running::of(&self.api)?;
        if self.catch_up.is_due() {
            self.catch_up(&broker).await;
        }
        let registry = &broker.services.registry;
        let tenant = registry.known(name).ok_or(UNKNOWN_KEY)?;
        caller.present(registry, Time::now())?;
        Ok(Some(tenant))
    }

    fn number_of(&self, tenant: &TenantName) -> Option<TenantNumber> {
        let broker = self.api.broker.get()?;
        Some(broker.services.registry.known(tenant)?.number)
    }

    /// The tenant whose audit log gets a request of the operator.
    fn reader(&self, parts: &Parts) -> LogOwner {
        let OfTenant(name) = parts.extensions.get()?;
        Some((name.clone(), self.number_of(name)?))
    }

    /// Completes the record of an operation that has run.
    fn describe(&self, record: &mut Record, method: &Method, head: Head, notes: Notes) {
        let rule = self.rules.of(method, &head.route);
        let operation = rule.ok().and_then(|rule| rule.summary.clone());
        record.describe(operation, head, notes, |tenant| self.number_of(tenant));
    }

    /// Who pays for the response: the tenant of the key. A tenant also pays for its retained message that the operator
    /// reads, as it does for a message that the operator publishes.
    fn payer(&self, own: Option<Arc<Tenant>>, parts: &Parts, path: &str) -> Option<Payer> {
        let (broker, is_own) = (self.api.broker.get()?, own.is_some());
        let is_retained = parts.method.is_safe() && path == RETAINED_MESSAGE_PATH;
        let named = parts.extensions.get::<OfTenant>().filter(|_| is_retained);
        let tenant = own.or_else(|| broker.services.registry.known(&named?.0))?;
        Some(Payer::new(broker, tenant, is_own, is_retained))
    }

    /// Runs an allowed operation within the quotas of its tenant and the budget of memory.
    async fn run(&self, own: Option<Arc<Tenant>>, request: Request, next: Next) -> Response {
        let (mut parts, body) = request.into_parts();
        let path = parts.extensions.get::<MatchedPath>().cloned();
        let path = path.as_ref().map_or("", MatchedPath::as_str);
        let is_operator = own.is_none();
        let (method, payer) = (parts.method.clone(), self.payer(own, &parts, path));
        if let Some(refusal) = payer
            .as_ref()
            .and_then(|it| it.early_refusal(&method, path))
        {
            return outbound::counted(refusal, None, payer);
        }
        let holder = (parts.extensions.get()).map_or(Holder::Administrators, Holder::of);
        let charge = self.budget.open(holder, parts.extensions.get().cloned());
        let sizes = Sizes::of(&method, path);
        if let Err(problem) = charge.reserve(head_bytes(&parts) + sizes.working).await {
            return outbound::counted(problem.into_response(), None, payer);
        }
        parts.extensions.insert(sizes);
        parts.extensions.insert(charge.clone());
        let unknown = tenant_to_check(&parts, path).filter(|name| self.api.is_unknown(name));
        let operation = next.run(Request::from_parts(parts, body));
        // A recovery gives up the nodes that do not answer, so they get their full time.
        let mut response = if path == "/v1/cluster/recovery" {
            operation.await
        } else {
            outage::watch(self.api.cluster.clone(), is_operator, operation).await
        };
        if let Some(name) = unknown {
            if self.api.is_unknown(&name) {
                name_tenant(&mut response, UNKNOWN_TENANT_HEADER, &name);
            } else if matches!(method, Method::PUT | Method::POST) {
                name_tenant(&mut response, CREATED_TENANT_HEADER, &name);
            }
        }
        let refusal = (payer.as_ref()).and_then(|it| it.late_refusal(&method, path, &response));
        outbound::counted(refusal.unwrap_or(response), Some(charge), payer)
    }

    async fn serve(self: &Arc<Self>, peer: Peer, request: Request, next: Next) -> Response {
        let (mut parts, body) = request.into_parts();
        let mut record = Record::of(peer.stranger(), peer.ip(), &parts);
        let admitted = self.admit(peer, &parts).await;
        // Reserved before the operation, so that no change happens without its record.
        let place = self.audit.reserve();
        let mut own = None;
        let allowed = async {
            let caller = admitted?;
            record.set_caller(&caller);
            own = self.own_tenant(&caller).await?;
            let authorised = self.authorise(&caller, &mut parts).await;
            record.reader = (own.as_ref().map(|it| (it.name.clone(), it.number)))
                .or_else(|| self.reader(&parts));
            authorised?;
            match &place {
                Err(problem) if !parts.method.is_safe() => Err(problem.clone()),
                _ => (Account::of(&caller).map(|it| self.running.enter(it))).transpose(),
            }
        };
        let allowed = allowed.await;
        let (mut is_recorded, mut background) = (false, None);
        let mut response = match allowed {
            Ok(_running) => {
                let (method, head) = (parts.method.clone(), Head::of(&mut parts).await);
                is_recorded = !method.is_safe() || head.route == HASH_EXPORT_PATH;
                let run = self.run(own.clone(), Request::from_parts(parts, body), next);
                let run = Box::pin(notes::collect(run));
                let (response, mut notes) = match &own {
                    Some(tenant) => self.paces.run(tenant.number, run).await,
                    None => run.await,
                };

                background = notes.background.take();
                if is_recorded {
                    self.describe(&mut record, &method, head, notes);
                }
                response
            }
            Err(problem) => {
                let payer = self.payer(own.clone(), &parts, "");
                outbound::counted(problem.into_response(), None, payer)
            }
        };
        // Operations find a tenant by its name, which a later tenant may have by now.
        if own.is_some_and(|own| self.number_of(&own.name) != Some(own.number)) {
            response = Problem::from(UNKNOWN_KEY).into_response();
        }
        if is_recorded || is_denial(response.status()) {
            record.set_response(&response);
            if let Some(work) = background {
                tokio::spawn(self.clone().record_later(record.sequel(), work));
            }
            self.audit.write(record, place.ok().flatten()).await;
        }
        self.outcomes.of(response.status()).add(1);
        // A cache would take the answer to a cookie for one that everybody may see.
        (response.headers_mut())
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    /// Records the changes that an operation makes after its response.
    async fn record_later(self: Arc<Self>, mut record: Record, work: JoinHandle<Notes>) {
        let Ok(notes) = work.await else {
            return; // The node is stopping.
        };
        record.finish(notes, |tenant| self.number_of(tenant));
        let place = self.audit.reserve().ok().flatten();
        self.audit.write(record, place).await;
    }
}

/// Adds a header with the tenant's name to a successful response.
fn name_tenant(response: &mut Response, header: &'static str, tenant: &TenantName) {
    if response.status().is_success()
        && let Ok(name) = HeaderValue::from_str(tenant.as_str())
    {
        response.headers_mut().insert(header, name);
    }
}

/// The tenant whose name gets a warning if it is unknown.
fn tenant_to_check(parts: &Parts, path: &str) -> Option<TenantName> {
    match path {
        // An import says itself that it creates the tenant.
        "/v1/tenants/{tenant}/user-import" => None,
        "/v1/keys" => {
            let mut pairs = parts.uri.query()?.split('&');
            TenantName::new(pairs.find_map(|it| it.strip_prefix("tenant="))?).ok()
        }
        _ => parts.extensions.get::<OfTenant>().map(|it| it.0.clone()),
    }
}

/// The size of a request without its body.
fn head_bytes(parts: &Parts) -> usize {
    let headers = (parts.headers.iter()).map(|(name, value)| name.as_str().len() + value.len());
    headers.sum::<usize>() + parts.uri.path_and_query().map_or(0, |it| it.as_str().len())
}

/// The middleware in front of all operations. A request runs in its own task, so that it is completed and recorded even
/// if the caller disconnects.
pub(crate) async fn check(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let failed = guard.outcomes.failed.clone();
    let serve = async move { guard.serve(peer, request, next).await };
    tokio::spawn(serve).await.unwrap_or_else(|_| {
        failed.add(1);
        let why = "the operation failed unexpectedly; the node's log has the reason";
        Problem::fixed(StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
    })
}

/// Whether a suspended tenant may call the operation. It may log in, read, and delete whatever could leak its data.
fn is_open_to_suspended(method: &Method, path: &str) -> bool {
    const LEAKS: [&str; 3] = [
        "/v1/keys/{name}",
        "/v1/tenants/{tenant}/sinks/{name}",
        "/v1/tenants/{tenant}/traces/{id}",
    ];
    method.is_safe() || path == LOGIN_PATH || (method == Method::DELETE && LEAKS.contains(&path))
}

/// Whether a browser sent the request for a page, and not for an address that its user typed.
fn is_from_web_page(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    headers.contains_key(header::ORIGIN) || site.is_some_and(|site| site != "none")
}

async fn named_tenant(rule: &Rule, parts: &mut Parts) -> Result<Option<TenantName>, Problem> {
    let name = if rule.has_tenant_header {
        let name = parts.headers.get("tenant_id");
        let name = name.ok_or_else(|| Problem::invalid("the header tenant_id is missing"))?;
        Some(String::from_utf8_lossy(name.as_bytes()).into_owned())
    } else {
        let all = RawPathParams::from_request_parts(parts, &()).await;
        let all = all.map_err(|error| Problem::invalid(error.body_text()))?;
        let tenant = all.iter().find(|(key, _)| *key == "tenant");
        tenant.map(|(_, name)| name.to_owned())
    };
    let tenant = name.as_deref().map(TenantName::new).transpose();
    tenant.map_err(|error| Problem::invalid(error.to_string()))
}

/// Counts requests by their outcome.
struct Outcomes {
    done: Counter,
    invalid: Counter,
    denied: Counter,
    limited: Counter,
    failed: Counter,
}

impl Outcomes {
    fn new(meters: &dyn Meters) -> Self {
        let counter = |outcome| {
            let meter = Meter::new("bifrust_api_requests", "Requests to the management API.");
            meters.counter(meter.label("outcome", outcome))
        };
        Self {
            done: counter("done"),
            invalid: counter("invalid"),
            denied: counter("denied"),
            limited: counter("limited"),
            failed: counter("failed"),
        }
    }

    fn of(&self, status: StatusCode) -> &Counter {
        match status {
            StatusCode::TOO_MANY_REQUESTS => &self.limited,
            status if is_denial(status) => &self.denied,
            status if status.is_client_error() => &self.invalid,
            status if status.is_server_error() => &self.failed,
            _ => &self.done,
        }
    }
}
