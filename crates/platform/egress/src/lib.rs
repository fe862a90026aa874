//! Sends requests to the URLs that tenants enter. Neither the URL, nor its name server, nor its server is trusted.
//!
//! ```text
//! Endpoint -> slots: a fair limit -> connection: name, policy of addresses, TLS -> HTTP/1.1
//! ```
//!
//! All requests are tasks of one runtime, so a server or a name server that hangs blocks no thread. No redirect is
//! followed. No proxy is used, because the address that it connects to could not be checked.

mod connection;
mod consent;
mod endpoint;
mod pace;
mod policy;
mod slots;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
pub use ipnet::IpNet;
use rustls::ClientConfig;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

pub use self::consent::Confirmation;
pub use self::endpoint::{Endpoint, RequestError, SentBytes, Turn};
use self::policy::Policy;
pub use self::policy::network;
pub use self::slots::{Cause, Lane, Slots};
pub use bifrust_http_client::Response;

/// Maximum number of idle connections of all endpoints.
const IDLE_MAX: usize = 512;

/// Where requests may go.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Networks that are allowed although they are not public.
    pub allowed_networks: Vec<IpNet>,
    /// The name servers; those of the system if there are none.
    pub name_servers: Vec<SocketAddr>,
    /// The name of this service that the receivers of webhooks must agree to; `None` if they are not asked.
    pub webhook_origin: Option<String>,
}

/// What all endpoints of a node share.
pub struct Egress {
    runtime: Handle,
    policy: Policy,
    /// `None` on a system without name servers, where URLs with addresses still work.
    resolver: Option<TokioResolver>,
    /// TLS that trusts the authorities of the system; `None` if it has none.
    system_tls: OnceLock<Option<Arc<ClientConfig>>>,
    idle: Arc<Semaphore>,
    first_reserved: u64,
    webhook_origin: Option<String>,
}

impl Egress {
    /// Reads the name servers of the system, unless the config has some. No connection is opened while the lowest
    /// free file descriptor is `first_reserved` or higher.
    pub fn new(config: &Config, first_reserved: u64, runtime: Handle) -> Arc<Self> {
        let resolver = resolver(&config.name_servers).inspect_err(|error| {
            tracing::warn!(error, "host names in the URLs of tenants cannot be resolved; set self_service.name_servers");
        });
        Arc::new(Self {
            runtime,
            policy: Policy::allowing(config.allowed_networks.clone()),
            resolver: resolver.ok(),
            first_reserved,
            webhook_origin: config.webhook_origin.clone(),
            system_tls: OnceLock::new(),
            idle: Arc::new(Semaphore::new(IDLE_MAX)),
        })
    }

    /// Whether a server has to show that it expects a tenant's requests before it gets many.
    pub fn needs_consent(&self) -> bool {
        self.webhook_origin.is_some()
    }

    /// The runtime in which endpoints have to be used.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs work in that runtime, for a caller on any thread.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        Task(self.runtime.spawn(work))
    }
}

fn resolver(servers: &[SocketAddr]) -> Result<TokioResolver, String> {
    let server = |address: &SocketAddr| {
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        server
            .connections
            .iter_mut()
            .for_each(|it| it.port = address.port());
        server
    };
    let mut builder = if servers.is_empty() {
        TokioResolver::builder_tokio().map_err(|error| error.to_string())?
    } else {
        let config = ResolverConfig::from_name_servers(servers.iter().map(server).collect());
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
    };
    let options = builder.options_mut();
    // One question to one server at a time. With its repetitions, a request still has up to three sockets.
    options.num_concurrent_reqs = 1;
    options.ip_strategy = LookupIpStrategy::Ipv4thenIpv6;
    // The slots limit the questions. A lower limit here would let some tenants take all of it.
    options.max_active_requests = u16::MAX.into();
    builder.build().map_err(|error| error.to_string())
}

/// Work that ends when this is dropped. Its result is `None` if the node stops.
pub struct Task<T>(JoinHandle<T>);

impl<T> Future for Task<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(context).map(Result::ok)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
