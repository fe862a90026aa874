//! Configuration of listeners and connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_plugin_api::{AuthMethod, PeerTls};
use bifrust_transport::{ListenerKind, Proxies, Tls, TransportConfig, WebSocketRules};

use crate::chain::AuthChain;
use crate::habits::Habits;
use crate::hosts::{GrantedHosts, HostTenant, HostTenants};

/// The field of a client certificate that names the tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateTenant {
    /// CN of the subject.
    CommonName,
    /// O of the subject.
    Organization,
    /// OU of the subject.
    OrganizationalUnit,
}

/// A socket on which the broker accepts clients.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The protocol below MQTT.
    pub kind: ListenerKind,
    /// The address to listen on; port 0 takes any free port. An unspecified IPv6 address accepts
    /// IPv4 too.
    pub address: SocketAddr,
    /// Whether the listener also takes the same port of ::1, if the machine has that address.
    pub is_localhost: bool,
    /// The tenant of every client of this listener. With `None`, the fields below decide, then the
    /// user name.
    pub tenant: Option<TenantName>,
    /// Tenants by the host name that the client sends in the TLS handshake (SNI).
    pub host_tenants: HostTenants,
    /// Tenants of the host names to which `host_tenants` gives none.
    pub granted_hosts: Option<Arc<dyn GrantedHosts>>,
    /// The certificate field that names a client's tenant; takes precedence over `host_tenants`.
    pub certificate_tenant: Option<CertificateTenant>,
    /// Accepted authentication methods, in the order in which they are tried.
    pub auth: Vec<AuthMethod>,
    /// Set if the listener has named methods, or a tenant can have methods of its own.
    pub chain: Option<Arc<dyn AuthChain>>,
    /// The habits of other brokers that it takes on.
    pub habits: Habits,
    /// Maximum number of simultaneous connections; further ones are closed at once.
    pub max_connections: usize,
    /// TLS certificates and client authentication; required for TLS listeners, ignored by others.
    pub tls: Option<Tls>,
    /// Proxies in front of the listener.
    pub proxies: Proxies,
    /// Which WebSocket requests are accepted.
    pub websocket: WebSocketRules,
    /// Whether a client can log in without any credentials. By default, only local web pages may then connect.
    pub needs_no_password: bool,
}

impl Listener {
    /// A listener with defaults for everything else: up to a million connections, no fixed tenant,
    /// password authentication, no TLS, no proxies.
    pub fn new(kind: ListenerKind, address: SocketAddr) -> Self {
        Self {
            kind,
            address,
            is_localhost: false,
            tenant: None,
            host_tenants: HostTenants::default(),
            granted_hosts: None,
            certificate_tenant: None,
            auth: vec![AuthMethod::Password],
            chain: None,
            habits: Habits::default(),
            max_connections: 1_000_000,
            tls: None,
            proxies: Proxies::default(),
            websocket: WebSocketRules::default(),
            needs_no_password: false,
        }
    }

    /// The layers below MQTT. They share the certificates with `self`, and so see when these are replaced.
    pub(crate) fn transport(&self) -> TransportConfig {
        TransportConfig {
            kind: self.kind,
            tls: self.tls.clone(),
            proxies: self.proxies.clone(),
            websocket: self.websocket.clone(),
            needs_no_password: self.needs_no_password,
        }
    }

    /// The tenant that the listener or the TLS handshake determines, before the user name is
    /// considered. A certificate without a valid tenant name is an error, not a reason to try the
    /// host name: the client chooses the host name and the user name itself.
    pub fn tenant_of(&self, tls: Option<&PeerTls>) -> Result<Option<TenantName>, NoTenant> {
        if self.tenant.is_some() {
            return Ok(self.tenant.clone());
        }
        let Some(tls) = tls else {
            return Ok(None);
        };
        if let Some((name, certificate)) = self.certificate_tenant.zip(tls.certificate.as_ref()) {
            let named = match name {
                CertificateTenant::CommonName => certificate.common_name.as_deref(),
                CertificateTenant::Organization => certificate.organization.as_deref(),
                CertificateTenant::OrganizationalUnit => certificate.organizational_unit.as_deref(),
            };
            let tenant = named.and_then(|name| TenantName::new(name).ok());
            return tenant.map(Some).ok_or(NoTenant::InCertificate);
        }
        let Some(host) = tls.server_name.as_deref() else {
            return Ok(None);
        };
        match self.host_tenants.find(host) {
            HostTenant::Unnamed => Ok(self
                .granted_hosts
                .as_ref()
                .and_then(|it| it.tenant_of(host))),
            HostTenant::Fixed(tenant) | HostTenant::Claimed(Some(tenant)) => Ok(Some(tenant)),
            HostTenant::Claimed(None) => Err(NoTenant::InHost),
        }
    }

    /// The user name that the first applicable authentication method would prove; empty if there is
    /// none.
    pub(crate) fn user_of<'a>(
        &self,
        tls: Option<&'a PeerTls>,
        user_name: Option<&'a str>,
    ) -> &'a str {
        let certificate = tls.and_then(|tls| tls.certificate.as_ref());
        let proved = self.auth.iter().find_map(|method| match method {
            AuthMethod::Certificate => certificate?.common_name.as_deref(),
            AuthMethod::Password => user_name,
            AuthMethod::Anonymous => None,
        });
        proved.or(user_name).unwrap_or_default()
    }
}

/// The source from which the listener takes the tenant names no valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoTenant {
    /// The client's certificate.
    InCertificate,
    /// The first label of the requested host name.
    InHost,
}

impl NoTenant {
    /// Why the client is refused.
    pub fn reason(self) -> &'static str {
        match self {
            Self::InCertificate => "the client's certificate names no tenant",
            Self::InHost => "the first label of the requested host name is not a valid tenant name",
        }
    }
}

/// TCP keep-alive: probes to silent peers. They detect clients that lost power and use no MQTT keep
/// alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpKeepAlive {
    /// Silence before the first probe, in whole seconds.
    pub idle: Duration,
    /// Time between two probes, in whole seconds.
    pub interval: Duration,
    /// Unanswered probes after which the connection is closed.
    pub probes: u32,
}

impl Default for TcpKeepAlive {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(300),
            interval: Duration::from_secs(30),
            probes: 4,
        }
    }
}

impl TcpKeepAlive {
    /// The interval and number of probes that end no connection before 1.5 times this MQTT keep alive. `None` if the present ones do not.
    pub(crate) fn outlasting(self, keep_alive: u16) -> Option<(Duration, u32)> {
        const PROBES_MAX: u64 = 127;
        let needed = (u64::from(keep_alive) * 3).div_ceil(2);
        let probing = needed.saturating_sub(self.idle.as_secs());
        let interval = self
            .interval
            .as_secs()
            .max(probing.div_ceil(PROBES_MAX))
            .max(1);
        let probes = u32::try_from(probing.div_ceil(interval)).ok()?;
        (probes > self.probes).then(|| (Duration::from_secs(interval), probes))
    }
}

/// Configuration of all listeners and connection shards. The number of shards is the number of
/// [`Mailboxes`](crate::Mailboxes).
#[derive(Clone, Debug)]
pub struct Config {
    /// The sockets on which the broker accepts clients.
    pub listeners: Vec<Listener>,
    /// TCP keep-alive on all listeners; `None` turns it off.
    pub tcp_keep_alive: Option<TcpKeepAlive>,
    /// Whether TCP keep-alive goes on probing a client for as long as its MQTT keep alive allows it to be silent.
    pub prolongs_probes: bool,
    /// Maximum time that a client may take for its CONNECT and AUTH, 1 to 300 s. Lower values close slow links,
    /// higher ones keep half-open connections longer.
    pub connect_timeout: Duration,
    /// Maximum time that an acknowledgement may wait for stores that make no progress. Then the connection is
    /// closed, so that the client sends the message again.
    pub publish_timeout: Duration,
    /// Maximum time for an authentication or permission answer; then it counts as an error.
    pub auth_timeout: Duration,
    /// Time without any progress in writing to a socket after which its client is reported and
    /// counted as stalled. The connection stays open.
    pub stall_after: Duration,
    /// Interval at which the balancer is asked again whether a connected client should move to
    /// another server. Lower values move clients sooner and cost more calls.
    pub redirect_check: Duration,
    /// The tenant that the authentication provider gives to clients that name none, if that is not `default`. Refusals
    /// before authentication are reported for it.
    pub implied_tenant: Option<TenantName>,
    /// Maximum size of a CONNECT packet. Its five longest fields take up to 320 KiB; the rest is
    /// for properties.
    pub max_connect_bytes: usize,
    /// Maximum bytes per shard in unfinished writes to durable stores; publishers wait above it.
    pub max_store_bytes: usize,
    /// Maximum bytes per shard in the queues of transient sessions. A message for many sessions
    /// counts once. The largest queues are limited first. The pools for stored messages are sized by it too.
    pub max_queue_bytes: usize,
    /// Maximum bytes per shard of cached match results (the sessions that recent topics lead to).
    pub max_result_bytes: usize,
    /// Turns off what trades latency for CPU time: passes of broadcasts, pauses of busy workers, acknowledgements that
    /// wait for others, and workers that run several shards.
    pub is_low_latency: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            tcp_keep_alive: Some(TcpKeepAlive::default()),
            prolongs_probes: true,
            connect_timeout: Duration::from_secs(10),
            publish_timeout: Duration::from_secs(10),
            auth_timeout: Duration::from_secs(5),
            stall_after: Duration::from_secs(30),
            redirect_check: Duration::from_secs(600),
            implied_tenant: None,
            max_connect_bytes: 512 << 10,
            max_store_bytes: 32 << 20,
            max_queue_bytes: 128 << 20,
            max_result_bytes: 16 << 20,
            is_low_latency: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_plugin_api::PeerCertificate;

    use super::*;

    #[test]
    fn the_listener_then_the_certificate_then_the_host_say_the_tenant() {
        let tenant = |name: &str| TenantName::new(name).unwrap();
        let mut listener = Listener::new(ListenerKind::Tls, ([127, 0, 0, 1], 0).into());
        listener.certificate_tenant = Some(CertificateTenant::Organization);
        listener.host_tenants =
            HostTenants(vec![("a.example".to_owned(), Some(tenant("by-host")))]);
        let mut tls = PeerTls::default();
        tls.server_name = Some("A.example".to_owned());
        assert_eq!(listener.tenant_of(None), Ok(None));
        assert_eq!(listener.tenant_of(Some(&tls)), Ok(Some(tenant("by-host"))));
        for organization in [None, Some("Not a tenant's name".to_owned())] {
            tls.certificate = Some({
                let mut certificate = PeerCertificate::default();
                certificate.organization = organization;
                certificate
            });
            assert_eq!(listener.tenant_of(Some(&tls)), Err(NoTenant::InCertificate));
        }
        tls.certificate = Some({
            let mut changed = PeerCertificate::default();
            changed.organization = Some("by-certificate".to_owned());
            changed
        });
        assert_eq!(
            listener.tenant_of(Some(&tls)),
            Ok(Some(tenant("by-certificate")))
        );
        listener.tenant = Some(tenant("fixed"));
        assert_eq!(listener.tenant_of(Some(&tls)), Ok(Some(tenant("fixed"))));
    }

    #[test]
    fn probes_outlast_every_keep_alive_within_the_bounds_of_linux() {
        let usual = TcpKeepAlive::default();
        for keep_alive in 1..=u16::MAX {
            let changed = usual.outlasting(keep_alive);
            assert_eq!(changed.is_some(), keep_alive > 280);
            let (interval, probes) = changed.unwrap_or((usual.interval, usual.probes));
            let silence = Duration::from_millis(1_500 * u64::from(keep_alive));
            assert!(usual.idle + interval * probes >= silence && probes <= 127);
        }
    }

    #[test]
    fn the_first_method_that_a_client_tries_names_its_user() {
        let mut listener = Listener::new(ListenerKind::Tls, ([127, 0, 0, 1], 0).into());
        let mut tls = PeerTls::default();
        tls.certificate = Some({
            let mut certificate = PeerCertificate::default();
            certificate.common_name = Some("pump-7".to_owned());
            certificate
        });
        assert_eq!(listener.user_of(Some(&tls), Some("bob")), "bob");
        assert_eq!(listener.user_of(None, None), "");
        listener.auth = vec![AuthMethod::Certificate, AuthMethod::Password];
        assert_eq!(listener.user_of(Some(&tls), Some("bob")), "pump-7");
        assert_eq!(listener.user_of(None, Some("bob")), "bob");
    }
}
