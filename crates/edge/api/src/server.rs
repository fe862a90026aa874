//! The HTTP server.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use bifrust_kv::fitness::{Fitness, Symptom};
use bifrust_management::cluster::readiness::Readiness;
use bifrust_management::erased::Erased;
use bifrust_management::metrics::scrape::scrape;
use bifrust_management::metrics::text;
use bifrust_threads::{Supervisor, Thread, supervised};
use bytes::Bytes;
use serde_json::json;
use tokio::sync::oneshot;

use crate::config::Config;
use crate::guard::{self, Audit, Guard, Rules, TenantsOnly};
use crate::handler::ApiState;
use crate::listener::{self, Bounded, Peer, Source};
use crate::problem::Problem;
use crate::{compat, console, docs, hsts, oidc, openapi, socket, v1};

/// Maximum time for running requests when the server stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// The response to `GET /`.
const ENDPOINTS: &str = "\
BifRust
/console   the web console
/healthz   the process lives
/readyz    clients are served
/metrics   Prometheus text
/docs      the management API under /v1, for people
/openapi.json   the same as an OpenAPI document
";

/// Why the server could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process listens on the address.
    #[error("API address {0} is in use")]
    AddressInUse(SocketAddr),
    /// The audit log cannot be written.
    #[error("api.audit_file {} cannot be written: {cause}", path.display())]
    AuditFile {
        /// The configured file.
        path: PathBuf,
        /// The error.
        cause: io::Error,
    },
    /// Another error of the operating system.
    #[error("API address {address}: {cause}")]
    Io {
        /// The configured address.
        address: SocketAddr,
        /// The error.
        cause: io::Error,
    },
}

impl StartError {
    fn of(address: SocketAddr, cause: io::Error) -> Self {
        match cause.kind() {
            io::ErrorKind::AddrInUse => Self::AddressInUse(address),
            _ => Self::Io { address, cause },
        }
    }
}

/// The sockets of a port; the first one has its address.
fn open(address: SocketAddr, config: &Config) -> Result<Vec<TcpListener>, StartError> {
    let bind = |address: SocketAddr| {
        TcpListener::bind(address).and_then(|it| it.set_nonblocking(true).map(|()| it))
    };
    bifrust_os::listen(address, config.localhost.contains(&address), bind)
        .map_err(|(address, cause)| StartError::of(address, cause))
}

/// The running server.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    thread: Thread,
}

impl Server {
    /// Starts the server.
    pub fn start(mut config: Config) -> Result<Self, StartError> {
        let asked = config.address;
        let io = |cause| StartError::of(asked, cause);
        // Before the port: a command that finds the port without the socket would be asked for an API key.
        let socket = (asked.port() != 0).then(|| socket::bind(asked));
        let listeners = open(asked, &config)?;
        let of_tenants = config.tenant_address.map(|address| open(address, &config));
        let of_tenants = of_tenants.transpose()?.unwrap_or_default();
        let address = listeners[0].local_addr().map_err(io)?;
        config.address = address;
        let mut early = socket.and_then(Result::ok).filter(|_| address == asked);
        // Commands find the socket by the address that they are given, so each address has one.
        let sockets = listeners.iter().filter_map(|listener| {
            let bind = || listener.local_addr().and_then(socket::bind);
            let socket = early.take().map_or_else(bind, Ok).inspect_err(|error| {
                tracing::warn!(%error, "could not open the Unix socket for local commands; they need an API key");
            });
            socket.ok()
        });
        let sockets: Vec<UnixListener> = sockets.collect();
        let file = config.access.audit_file.as_deref();
        let audit = Audit::start(file, config.broker.audit_records.clone()).map_err(|cause| {
            StartError::AuditFile {
                path: file.map(PathBuf::from).unwrap_or_default(),
                cause,
            }
        })?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(io)?;
        let (stop, stopped) = oneshot::channel();
        let thread = Thread::service("api", move |_| {
            let api = ApiState(Erased::new(config));
            let served =
                runtime.block_on(serve((listeners, of_tenants), sockets, api, audit, stopped));
            if let Err(error) = served {
                Supervisor::current().fail(format!("failure to set up the HTTP port: {error}"));
            }
            runtime.shutdown_timeout(STOP_WITHIN);
        })
        .map_err(io)?;
        Ok(Self {
            address,
            thread: thread.on_stop(|| drop(stop)),
        })
    }

    /// The address on which the server listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the server.
    pub fn stop(self) {
        self.thread.stop();
    }
}

async fn serve(
    (listeners, of_tenants): (Vec<TcpListener>, Vec<TcpListener>),
    sockets: Vec<UnixListener>,
    api: ApiState,
    audit: Audit,
    stopped: oneshot::Receiver<()>,
) -> io::Result<()> {
    let port = |listener| {
        tokio::net::TcpListener::from_std(listener).map(|it| Source::Tcp(it, api.tls.clone()))
    };
    let (for_all, for_tenants) = routers(api.clone(), audit.clone());
    tokio::spawn(supervised("audit-periods", audit.clone().keep_periods()));
    let broker = api.broker.clone();
    let registry = move || Some(broker.get()?.services.registry.clone());
    tokio::spawn(supervised(
        "audit-records",
        api.broker.audit_records.clone().store_all(registry),
    ));
    let mut sources = Vec::new();
    for listener in listeners {
        sources.push((port(listener)?, for_all.clone()));
    }
    for socket in sockets {
        let socket = tokio::net::UnixListener::from_std(socket)?;
        sources.push((Source::Socket(socket), for_all.clone()));
    }
    for (listener, router) in of_tenants.into_iter().zip(for_tenants.iter().cycle()) {
        sources.push((port(listener)?, router.clone()));
    }
    for (source, router) in sources {
        let bounded = Bounded::new(source, listener::places(), &*api.meters);
        tokio::spawn(supervised("listener", bounded.serve(router)));
    }
    let _ = stopped.await; // Dropping the sender is the signal.
    audit.end_period();
    Ok(())
}

// Most nodes are never asked for these, so a start does not wait for them.
static OPENAPI: LazyLock<Bytes> = LazyLock::new(|| openapi::document().to_string().into());
static DOCS: LazyLock<Bytes> = LazyLock::new(|| docs::page(&openapi::document()).into());

/// The routes of `api.address` and the socket, and those of `api.tenant_address` if it is set.
fn routers(api: ApiState, audit: Audit) -> (Router, Option<Router>) {
    let (operations, declared) = v1::routes().split_for_parts();
    let guard = Guard::new(
        &api,
        Rules::from_document(&json!({"paths": declared.paths})),
        audit,
    );
    let operations = operations.route_layer(middleware::from_fn_with_state(guard, guard::check));
    let json = [(header::CONTENT_TYPE, "application/json")];
    let common = Router::new()
        .route("/healthz", get(alive))
        .route("/readyz", get(ready))
        .route("/openapi.json", get(async move || (json, OPENAPI.clone())))
        .route("/docs", get(async || Html(DOCS.clone())))
        .merge(console::routes())
        .merge(oidc::routes())
        .merge(operations);
    let for_tenants = api.tenant_address.map(|_| {
        (common.clone())
            .route("/", get(Redirect::temporary("console/")))
            .layer(Extension(TenantsOnly))
    });
    let for_all = common
        .route("/", get(ENDPOINTS))
        .route("/metrics", get(metrics));
    let complete = |routes: Router<ApiState>| {
        routes
            .fallback(unknown)
            .layer(middleware::from_fn(compat::as_in_bifromq))
            .layer(middleware::from_fn_with_state(api.clone(), hsts::announce))
            .with_state(api.clone())
    };
    (complete(for_all), for_tenants.map(complete))
}

async fn unknown(uri: Uri) -> Problem {
    let path = uri.path();
    Problem::not_found(format!("{path} is no operation; /docs lists them"))
}

/// Seconds without an answer of a worker thread until `/readyz` fails, and until `/healthz` asks for a restart.
const UNREADY_AFTER_SECONDS: u32 = 10;
const DEAD_AFTER_SECONDS: u32 = 60;

async fn alive(State(config): State<ApiState>) -> impl IntoResponse {
    match config.health.hung_for(DEAD_AFTER_SECONDS) {
        Some(complaint) => (StatusCode::SERVICE_UNAVAILABLE, complaint),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

async fn ready(State(config): State<ApiState>) -> impl IntoResponse {
    if let Some(complaint) = config.health.hung_for(UNREADY_AFTER_SECONDS) {
        return (StatusCode::SERVICE_UNAVAILABLE, complaint);
    }
    let readiness = config.health.readiness();
    let status = if readiness == Readiness::Ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let unfit = symptom(&config).map(|symptom| format!("this node is unfit: {symptom}\n"));
    let state = config.health.in_words(readiness);
    (status, format!("{state}\n{}", unfit.unwrap_or_default()))
}

fn symptom(config: &ApiState) -> Option<Symptom> {
    let seen = config.cluster.cluster().ok()?.landscape().load();
    Fitness::of(&seen, config.broker.get()?.nodes.own())?.symptom
}

async fn metrics(
    State(config): State<ApiState>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Problem> {
    // Only this machine reaches the Unix socket.
    if peer.ip().is_some() {
        config.access.metrics.check(config.address, &headers)?;
    }
    (config.before_scrape)();
    let metrics = scrape(&config.meters, &config.events, &config.broker);
    let format = text::MEDIA_TYPE;
    Ok(([(header::CONTENT_TYPE, format)], text::render(&metrics)))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;
    use std::sync::Arc;

    use bifrust_plugin_api::{Events, Meter, Meters as _};

    use super::*;
    use crate::{Access, BackupSlot, BrokerSlot, ClusterSlot, Health, IntakeSlot, MeterRegistry};

    fn config() -> Config {
        Config {
            address: ([127, 0, 0, 1], 0).into(),
            access: Access {
                hosts: Vec::new(),
                requests_per_second: 1,
                audit_file: None,
                is_dev: false,
                metrics: crate::MetricsAccess::Loopback,
            },
            oidc: None,
            tenant_address: None,
            localhost: Vec::new(),
            memory_limit: 128 << 20,
            tls: None,
            broker: BrokerSlot::default(),
            meters: Arc::default(),
            events: Events::new(Vec::new()),
            health: Health::new(),
            cluster: ClusterSlot::default(),
            backup: BackupSlot::default(),
            intake: IntakeSlot::default(),
            before_scrape: Box::new(|| {}),
        }
    }

    fn start() -> (Server, Health, Arc<MeterRegistry>) {
        let meters = Arc::new(MeterRegistry::new());
        let health = Health::new();
        let gauge = meters.gauge(Meter::new("bifrust_scrapes", "Scrapes."));
        let server = Server::start(Config {
            meters: meters.clone(),
            health: health.clone(),
            before_scrape: Box::new(move || gauge.add(1)),
            ..config()
        })
        .unwrap();
        (server, health, meters)
    }

    fn ask(address: SocketAddr, path: &str) -> String {
        request(address, &format!("GET {path}"))
    }

    fn request(address: SocketAddr, what: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "{what} HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
        // The server closes the connection after its answer to this second request.
        write!(stream, "HEAD / HTTP/1.0\r\n\r\n").unwrap();
        let mut answers = String::new();
        stream.read_to_string(&mut answers).unwrap();
        answers[..answers.rfind("HTTP/1.0").unwrap()].to_owned()
    }

    #[test]
    fn health_follows_the_node() {
        let (server, health, _) = start();
        let address = server.address();
        let endpoints = ask(address, "/");
        assert!(endpoints.starts_with("HTTP/1.1 200"));
        for path in ["/healthz", "/readyz", "/metrics"] {
            assert!(endpoints.contains(path), "{endpoints}");
            assert!(!ask(address, path).starts_with("HTTP/1.1 404"));
        }
        assert!(ask(address, "/healthz").starts_with("HTTP/1.1 200"));
        assert!(ask(address, "/readyz").starts_with("HTTP/1.1 503"));
        health.set(Readiness::Ready);
        assert!(ask(address, "/readyz").starts_with("HTTP/1.1 200"));
        health.set(Readiness::Stopping);
        assert!(ask(address, "/readyz").contains("stopping"));
        assert!(ask(address, "/nothing").starts_with("HTTP/1.1 404"));
        server.stop();
        assert!(TcpStream::connect(address).is_err());
    }

    #[test]
    fn connections_without_a_request_do_not_block_a_probe() {
        let (server, _, _) = start();
        let connect = |_| TcpStream::connect(server.address()).unwrap();
        let mut silent: Vec<_> = (0..listener::places()).map(connect).collect();
        for stream in &mut silent {
            // On a slow machine, the first ones are closed by now.
            let _ = stream.write_all(b"\r\n\r\n");
        }
        let mut stream = connect(0);
        let patience = std::time::Duration::from_secs(60);
        stream.set_read_timeout(Some(patience)).unwrap();
        write!(stream, "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 200");
        drop(silent);
    }

    #[test]
    fn metrics_are_read_at_the_scrape() {
        let (server, _, meters) = start();
        meters
            .counter(Meter::new("bifrust_things", "Things."))
            .add(4);
        let answer = ask(server.address(), "/metrics");
        assert!(answer.contains("text/plain; version=0.0.4"));
        assert!(answer.contains("\nbifrust_things_total 4\n"));
        assert!(answer.contains("\nbifrust_scrapes 1\n"));
        assert!(answer.contains("process_resident_memory_bytes "));
    }

    #[test]
    fn backups_restores_and_the_cluster_give_nothing_without_a_key() {
        let (server, _, _) = start();
        for (method, path) in [
            ("POST", "/backup"),
            ("GET", "/backup/1/1"),
            ("POST", "/restore/acme"),
            ("PUT", "/restore/1/1"),
            ("GET", "/cluster"),
            ("POST", "/cluster/leave"),
        ] {
            for (prefix, status) in [("", "HTTP/1.1 404"), ("/v1", "HTTP/1.1 401")] {
                let answer = request(server.address(), &format!("{method} {prefix}{path}"));
                assert!(answer.starts_with(status), "{prefix}{path}: {answer}");
            }
        }
    }

    #[test]
    fn a_taken_port_is_named() {
        let (server, _, _) = start();
        let second = Server::start(Config {
            address: server.address(),
            ..config()
        });
        assert!(matches!(second, Err(StartError::AddressInUse(_))));
    }
}
