//! The keys of listeners, by their names within their section.

use super::row::{Row, keys};
use crate::value_kind::ValueKind::{
    Address, AuthMethods, HostPattern, Networks, Number, Origins, Path, Server, Switch, Tenant,
    Word,
};

keys! {
    /// Options of every listener; those in `[listen]` apply to all listeners.
    OPTIONS:
    CERT = "cert", Path, "PEM file with the certificate and its chain, for tls and wss";
    KEY = "key", Path, "PEM of its private key";
    CLIENT_CA = "client_ca", Path, "PEM file with the CAs that sign client certificates", restricting();
    CLIENT_CRL = "client_crl", Path, "PEM file with revocation lists for client certificates", restricting();
    CLIENT_AUTH = "client_auth", Word(&["off", "optional", "required"]),
        "whether clients need a certificate; required if client_ca is set",
        default("\"required\" with a client_ca, else \"off\""), restricting();
    STRICT_CERTIFICATES = "strict_certificates", Switch,
        "whether a client certificate is refused for a missing key usage, or for any common name outside a name constraint",
        default("true");
    MIN_VERSION = "min_version", Word(&["1.2", "1.3"]), "the oldest accepted version of TLS", default("\"1.2\"");
    AUTH = "auth", AuthMethods,
        "the chain of authenticators; the first that applies to a client decides",
        default("[\"password\"]"), restricting();
    CERTIFICATE_TENANT = "certificate_tenant", Word(&["common-name", "organization", "organizational-unit"]),
        "the field of a client's certificate that names its tenant",
        restricting();
    PROXY_PROTOCOL = "proxy_protocol", Switch, "whether connections begin with a PROXY header", default("false");
    FORWARDED_FOR = "forwarded_for", Switch,
        "whether X-Forwarded-For states the address of a WebSocket client",
        default("false");
    TRUSTED_PROXIES = "trusted_proxies", Networks, "networks of the proxies that may state a client's address";
    ALLOWED_ORIGINS = "allowed_origins", Origins,
        "origins of web pages that may connect, or [\"*\"] for all; if left out, all, but only local pages with anonymous, a client certificate or --dev",
        restricting();
    SUBPROTOCOL = "subprotocol", Word(&["required", "optional"]),
        "whether a WebSocket request must name its sub-protocol",
        default("\"required\"");
    USERNAME_AS_CLIENT_ID = "username_as_client_id", Switch,
        "whether the name of its user replaces the id that a client sends; anonymous clients are refused",
        default("false"), restricting();
    EMQX_PREFIXES = "emqx_prefixes", Switch,
        "whether $queue/FILTER is a shared subscription, and $exclusive/ and $delayed/ are refused",
        default("false");
    SDK_USER_NAMES = "sdk_user_names", Switch,
        "whether the user names of cloud SDKs are understood: USER?SDK=… of AWS, and HOST/USER/?api-version=… of Azure",
        default("false");
    TCP_KEEP_ALIVE = "tcp_keep_alive", Word(&["all", "without-mqtt-keep-alive"]),
        "which clients TCP keep-alive probes; a probe wakes the radio of a sleeping modem",
        default("\"all\"");
    ADVERTISE = "advertise", Server,
        "the address that clients of other nodes are sent to; without a port, that of the listener";
    MAX_CONNECTIONS = "max_connections", Number(1..=10_000_000), "maximum number of simultaneous connections";
}

keys! {
    /// What an entry of `[[listeners]]` has besides its options.
    ENTRY:
    KIND = "kind", Word(&["tcp", "tls", "ws", "wss"]), "the protocol of an additional listener", default("\"tcp\"");
    ADDRESS = "address", Address, "the address that it listens on";
    TENANT = "tenant", Tenant, "the tenant of all its clients", restricting();
}

keys! {
    /// An entry of `[[listeners.hosts]]`.
    HOST:
    NAME = "name", HostPattern, "a host name that clients request (SNI)";
    CERT, Path, "PEM file with the certificate for this host name", default("that of the listener");
    KEY, Path, "the private key of that certificate";
    TENANT, Tenant, "the tenant of its clients", restricting();
}

keys! {
    /// The option that `[tenants.NAME]` may override.
    OF_TENANT:
    AUTH, AuthMethods,
        "the chain of authenticators for the tenant NAME, in place of the listeners' chains",
        restricting();
}

/// The key whose value applies if an entry of `[[listeners]]` lacks the key with this path.
pub(crate) fn inherited_from(path: &str) -> Option<String> {
    let option = Row::find(&[OPTIONS], path.strip_prefix("listeners.[].")?)?.name;
    Some(match option {
        MAX_CONNECTIONS => super::LIMITS_MAX_CONNECTIONS.to_owned(),
        _ => for_all(option),
    })
}

/// The key in `[listen]` that sets an option for all listeners.
pub(crate) fn for_all(option: &str) -> String {
    format!("listen.{option}")
}
