//! Sends requests to the management API.

use std::fmt;
use std::io;
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bifrust_api::node_names::{has_id, with_names};
use bifrust_api::types::{
    CREATED_TENANT_HEADER, ClusterPage, NEXT_HEADER, NodeNames, UNKNOWN_TENANT_HEADER,
};
use bifrust_http_client::{ExchangeError, Limits, Pool};
use hyper::{Method, Request, StatusCode, header};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::credential::Credential;
use super::wire::{self, Target};
use crate::escape::printable;

/// Maximum time for one answer. Reading a large part of a slow disk takes longest.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// The same for an operation on the whole registry. The node ends its connection after about this time.
const LONG_ANSWER_WITHIN: Duration = Duration::from_hours(1);

/// Maximum size of one answer. A part of a backup is as large as its largest row.
const ANSWER_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Number of attempts for a request that can be repeated, if its connection breaks or the node limits the rate.
const TRIES: u32 = 3;

/// Number of items that a request for a page asks for.
const PAGE: usize = 1000;

/// Characters that are encoded in paths and queries.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Encodes a name as one segment of a path, or as a value in a query.
pub(crate) fn segment(name: &str) -> String {
    utf8_percent_encode(name, ENCODED).to_string()
}

/// The list of the names of nodes.
const NAMES_PATH: &str = "nodes/names";

/// Query parameters; those without a value are left out.
pub(crate) type Query<'a> = &'a [(&'a str, Option<&'a str>)];

/// The node has answered with an error.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    detail: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Refusal {}

/// The body of an error.
#[derive(Deserialize)]
struct Problem {
    detail: Option<String>,
}

/// The API of one node. Paths are relative to `/v1/`. An answer without a body counts as `null`.
pub(crate) struct Client {
    target: Target,
    credential: Option<Credential>,
    prefix: &'static str,
    pool: Pool,
    /// The header [`NEXT_HEADER`] of the latest answer.
    next: Mutex<Option<String>>,
}

impl Client {
    pub(super) fn new(target: Target, credential: Option<Credential>) -> anyhow::Result<Self> {
        Self::with_timeout(target, credential, ANSWER_WITHIN)
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }

    /// Asks `/healthz` or `/readyz` once. Returns whether the answer is positive, and its text.
    pub(super) fn probe(
        target: Target,
        path: &str,
        timeout: Duration,
    ) -> anyhow::Result<(bool, String)> {
        let client = Self::with_timeout(target, None, timeout)?.outside_v1();
        let answer = client.attempt(&Method::GET, path, None, ("", &[]));
        let (status, bytes) = answer.map_err(|error| client.unreachable(error))?;
        if status != StatusCode::OK && status != StatusCode::SERVICE_UNAVAILABLE {
            bail!("{}: {status}", client.unlike_a_node());
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.trim_end().lines().map(printable).collect();
        Ok((status == StatusCode::OK, lines.join("\n")))
    }

    fn with_timeout(
        target: Target,
        credential: Option<Credential>,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let limits = Limits {
            timeout,
            head_bytes_max: 64 << 10,
            body_bytes_max: ANSWER_BYTES_MAX,
            idle_max: 3,
            // The node closes connections that are idle for 5 s.
            idle_for: Duration::from_secs(2),
        };
        Ok(Self {
            pool: wire::pool(limits, target.clone(), credential.is_none())?,
            target,
            credential,
            prefix: "v1/",
            next: Mutex::default(),
        })
    }

    /// Uses the Unix socket in place of the key if the node cannot check keys. That is the case while it waits for its
    /// cluster or is cut off, and then operators need the commands for the cluster most.
    pub(super) fn or_local(self) -> anyhow::Result<Self> {
        let is_unavailable = |error: anyhow::Error| {
            (error.downcast_ref::<Refusal>())
                .is_some_and(|it| it.status == StatusCode::SERVICE_UNAVAILABLE)
        };
        if self.credential.is_some()
            && self.target.connect_locally().is_some()
            && self
                .get::<IgnoredAny>("tenants", &[("limit", Some("1"))])
                .is_err_and(is_unavailable)
        {
            return Self::new(self.target, None);
        }
        Ok(self)
    }

    /// For `get`, `diff` and `apply`, which take minutes with a million users.
    pub(super) fn patient(self) -> anyhow::Result<Self> {
        Self::with_timeout(self.target, self.credential, LONG_ANSWER_WITHIN)
    }

    /// For a route that is no operation of the API.
    pub(super) fn outside_v1(mut self) -> Self {
        self.prefix = "";
        self
    }

    /// Asks for the names of the nodes, for [`crate::node_names`]. If that fails, ids are shown alone.
    pub(crate) fn learn_node_names(&self) {
        if let Ok(NodeNames { names }) = self.get(NAMES_PATH, &[]) {
            for (id, name) in &names {
                crate::node_names::learn(id, name);
            }
        }
    }

    /// A sentence of the node for people, with the names of the nodes whose ids it has.
    pub(crate) fn sentence(&self, text: &str) -> String {
        if has_id(text) {
            self.learn_node_names();
        }
        with_names(&printable(text))
    }

    pub(crate) fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: Query<'_>,
    ) -> anyhow::Result<T> {
        self.send(Method::GET, path, query, &())
    }

    /// Like [`Self::get`], but returns `None` if nothing is at this path.
    pub(crate) fn find<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        let is_missing = |error: &Refusal| error.status == StatusCode::NOT_FOUND;
        match self.get(path, &[]) {
            Err(error) if error.downcast_ref().is_some_and(is_missing) => Ok(None),
            found => found.map(Some),
        }
    }

    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        self.send(Method::POST, path, &[], body)
    }

    pub(crate) fn delete<T: DeserializeOwned>(
        &self,
        path: &str,
        query: Query<'_>,
    ) -> anyhow::Result<T> {
        self.send(Method::DELETE, path, query, &())
    }

    /// Any request with JSON in both directions. The body `()` stands for none.
    pub(crate) fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        query: Query<'_>,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        let given = query
            .iter()
            .filter_map(|(name, value)| Some((name, (*value)?)));
        let pairs: Vec<_> = given
            .map(|(name, value)| format!("{name}={}", segment(value)))
            .collect();
        let path = if pairs.is_empty() {
            path.to_owned()
        } else {
            format!("{path}?{}", pairs.join("&"))
        };
        let body = Some(serde_json::to_string(body)?).filter(|text| text != "null");
        let body = body.unwrap_or_default();
        let is_repeatable = method == Method::GET;
        let answer = self.exchange(
            &method,
            &path,
            ("application/json", body.as_bytes()),
            is_repeatable,
        )?;
        self.json(&answer)
    }

    /// The items of a list, read page by page: all of them, or the first `limit`.
    pub(crate) fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        query: Query<'_>,
        limit: Option<usize>,
    ) -> anyhow::Result<Vec<T>> {
        let mut items = Vec::new();
        self.pages(path, query, limit, |page| items.extend(page.items))?;
        Ok(items)
    }

    /// Like [`Self::list`], for callers that need other members of the pages too.
    pub(crate) fn pages<T: DeserializeOwned>(
        &self,
        path: &str,
        query: Query<'_>,
        limit: Option<usize>,
        mut take: impl FnMut(ClusterPage<T>),
    ) -> anyhow::Result<()> {
        let (mut wanted, mut after) = (limit.unwrap_or(usize::MAX), None::<String>);
        while wanted > 0 {
            let size = wanted.min(PAGE).to_string();
            let paging = [("limit", Some(&size[..])), ("after", after.as_deref())];
            let mut page: ClusterPage<T> = self.get(path, &[query, &paging].concat())?;
            wanted = wanted.saturating_sub(page.items.len());
            after = page.next.take();
            take(page);
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// A request whose bodies are not JSON. All but POST are repeated if the connection breaks.
    pub(crate) fn bytes(&self, method: Method, path: &str, body: &[u8]) -> anyhow::Result<Vec<u8>> {
        let body = ("application/octet-stream", body);
        self.exchange(&method, path, body, method != Method::POST)
    }

    /// Reads a file piece by piece. `path` has a query.
    pub(super) fn download(
        &self,
        path: &str,
        mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            take(&self.bytes(Method::GET, &format!("{path}&after={after}"), &[])?)?;
            next = self.next.lock().take();
        }
        Ok(())
    }

    /// Parses the body of an answer.
    pub(crate) fn json<T: DeserializeOwned>(&self, bytes: &[u8]) -> anyhow::Result<T> {
        let bytes = if bytes.is_empty() { b"null" } else { bytes };
        serde_json::from_slice(bytes).with_context(|| self.unlike_a_node())
    }

    fn exchange(
        &self,
        method: &Method,
        path: &str,
        body: (&str, &[u8]),
        is_repeatable: bool,
    ) -> anyhow::Result<Vec<u8>> {
        let mut tries = 0;
        loop {
            tries += 1;
            let bearer = self
                .credential
                .as_ref()
                .map(Credential::bearer)
                .transpose()?;
            match self.attempt(method, path, bearer, body) {
                Ok((StatusCode::TOO_MANY_REQUESTS, _)) if tries < TRIES => {
                    std::thread::sleep(Duration::from_secs(1));
                }
                Ok((status, bytes)) => {
                    return self.accepted(status, bytes, !path.starts_with(NAMES_PATH));
                }
                Err(ExchangeError::Io(error))
                    if is_repeatable
                        && tries < TRIES
                        && error.kind() != io::ErrorKind::TimedOut => {}
                Err(error) => return Err(self.unreachable(error)),
            }
        }
    }

    fn attempt(
        &self,
        method: &Method,
        path: &str,
        bearer: Option<String>,
        (media_type, body): (&str, &[u8]),
    ) -> Result<(StatusCode, Vec<u8>), ExchangeError> {
        let mut request = (Request::builder().method(method))
            .uri(format!("/{}{path}", self.prefix))
            .header(
                header::HOST,
                self.target.authority().trim_end_matches(":80"),
            );
        if let Some(bearer) = bearer {
            request = request.header(header::AUTHORIZATION, format!("Bearer {bearer}").as_bytes());
        }
        if !matches!(*method, Method::GET | Method::DELETE) || !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, media_type);
        }
        let request = request.body(body.to_vec().into());
        let answer = (self.pool).send(request.map_err(io::Error::other)?, |_, headers| {
            let next = headers.get(NEXT_HEADER).and_then(|it| it.to_str().ok());
            *self.next.lock() = next.map(str::to_owned);
            if let Some(name) = headers.get(CREATED_TENANT_HEADER) {
                let name = printable(name.to_str().unwrap_or_default());
                eprintln!("note: created the tenant {name}, which did not exist");
            }
            if let Some(name) = headers.get(UNKNOWN_TENANT_HEADER) {
                warn_of_unknown_tenant(name.to_str().unwrap_or_default());
            }
        })?;
        let status = StatusCode::from_u16(answer.status).map_err(io::Error::other)?;
        Ok((status, answer.body))
    }

    /// The body of a successful answer; any other becomes a [`Refusal`], which names its nodes if `has_names`.
    fn accepted(
        &self,
        status: StatusCode,
        bytes: Vec<u8>,
        has_names: bool,
    ) -> anyhow::Result<Vec<u8>> {
        if status.is_success() {
            return Ok(bytes);
        }
        let problem: Option<Problem> = self.json(&bytes)?;
        let node = self.target.authority();
        let detail = match problem.and_then(|it| it.detail) {
            _ if status == StatusCode::UNAUTHORIZED && self.credential.is_none() => format!(
                "the node at {node} needs an API key: use --api-key-file, BIFRUST_API_KEY or a context; or run this \
                 command on its machine as the node's user, or on Linux as root"
            ),
            Some(detail) if detail.ends_with("is no operation; /docs lists them") => format!(
                "{}. The node at {node} may run an older version: upgrade it, or name an upgraded node with --api",
                printable(&detail)
            ),
            Some(detail) if has_names => self.sentence(&detail),
            Some(detail) => printable(&detail),
            None => format!("the node at {node} answers {status}"),
        };
        bail!(Refusal { status, detail })
    }

    fn unlike_a_node(&self) -> String {
        let node = self.target.authority();
        format!("{node} answers, but not like a node of this version")
    }

    fn unreachable(&self, error: ExchangeError) -> anyhow::Error {
        let node = self.target.authority();
        let refused = matches!(&error, ExchangeError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused);
        anyhow!(error).context(if refused {
            format!("no node answers at {node}; name its HTTP port with --api ADDR:PORT")
        } else if self.target.has_tls {
            format!("no node answers at {node} with TLS; --cafile names the authority of its certificate")
        } else {
            format!("no node answers at {node}; if its HTTP port has TLS, use --api https://{node}")
        })
    }
}

/// This is no error, because a script may wait for the first client of a tenant, which creates the tenant.
fn warn_of_unknown_tenant(name: &str) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        eprintln!(
            "warning: the tenant {} does not exist; check its name with `bifrust tenant list`",
            printable(name)
        );
    });
}
