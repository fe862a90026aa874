//! Listeners of `[listen]` and `[[listeners]]`. Options in `[listen]` apply to all listeners unless
//! an entry overrides them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use bifrust_model::TenantName;
use bifrust_mqtt::{CertificateTenant, Habits, Network, Proxies, WebSocketRules};
use bifrust_plugin_api::AuthMethod;

use crate::assemble::{Assembly, size};
use crate::keys::{self, join, listener};
use crate::value_kind::{auth_method, items};
use crate::values::Value;
use crate::{
    Advertised, ChainNames, ClientFiles, HostFiles, IdentityFiles, Listener, TlsFiles, Transport,
};

/// The listeners of `[listen]`, with their default ports. TLS is off by default, because it needs a certificate.
pub(super) const STANDARD: [(Transport, &str, Option<u16>); 4] = [
    (Transport::Tcp, keys::LISTEN_TCP, Some(1883)),
    (Transport::Ws, keys::LISTEN_WS, Some(8083)),
    (Transport::Tls, keys::LISTEN_TLS, None),
    (Transport::Wss, keys::LISTEN_WSS, None),
];

/// The section of the listener whose address has this key.
pub(crate) fn entry_of(key: &str) -> &str {
    match key.rsplit_once('.') {
        Some((entry, listener::ADDRESS)) => entry,
        _ => "listen",
    }
}

impl Assembly<'_> {
    /// All listeners, each with the config key of its address.
    pub(crate) fn listeners(&mut self) -> Vec<(String, Listener)> {
        let values = self.values;
        let mut listeners = Vec::new();
        for (transport, key, port) in STANDARD {
            let address = match port {
                Some(port) => values.address_or_localhost(key, port),
                None => values.address_if_given(key),
            };
            if let Some(address) = address {
                let listener = self.listener(transport, address, "listen");
                listeners.push((key.to_owned(), listener));
            }
        }
        for index in 0.. {
            let entry = format!("listeners.{index}");
            if values.get(&entry).is_none() {
                break;
            }
            let key = join(&entry, listener::ADDRESS);
            match values.get(&key).and_then(Value::address) {
                Some(address) => {
                    let transport = self.kind(&entry);
                    let listener = self.listener(transport, address, &entry);
                    listeners.push((key, listener));
                }
                // An invalid address was already reported.
                _ if self.has_problem(&key) => {}
                _ => self.tell(
                    &entry,
                    "has no address; add for example address = \"127.0.0.1:1884\"".to_owned(),
                ),
            }
        }
        if listeners.is_empty() && self.has_role("mqtt") && !self.has_problem("listen.") {
            self.tell(
                keys::LISTEN_TCP,
                "no listener is enabled, so clients could not connect; set one to \"ADDRESS:PORT\""
                    .to_owned(),
            );
        }
        listeners
    }

    /// The addresses at which clients of other nodes reach these listeners.
    pub(crate) fn advertised_listeners(
        &mut self,
        listeners: &[(String, Listener)],
    ) -> HashMap<SocketAddr, Advertised> {
        let key_for_all = listener::for_all(listener::ADVERTISE);
        let for_all = self.values.text(&key_for_all).and_then(Advertised::parse);
        if for_all.is_some_and(|server| server.port.is_some()) {
            let message = "is for all listeners, which have different ports; leave the port out, or set \
                           advertise in an entry of [[listeners]]";
            self.tell(&key_for_all, message.to_owned());
        }
        let advertised = listeners.iter().filter_map(|(key, listener)| {
            let entry = entry_of(key);
            let server = self.option(entry, listener::ADVERTISE)?;
            Some((listener.address, Advertised::parse(server)?))
        });
        advertised.collect()
    }

    fn kind(&self, entry: &str) -> Transport {
        match self.values.text(&join(entry, listener::KIND)) {
            Some("tls") => Transport::Tls,
            Some("ws") => Transport::Ws,
            Some("wss") => Transport::Wss,
            _ => Transport::Tcp,
        }
    }

    fn listener(&mut self, transport: Transport, address: SocketAddr, entry: &str) -> Listener {
        let values = self.values;
        let most = values.number(
            keys::LIMITS_MAX_CONNECTIONS,
            Listener::MAX_CONNECTIONS as u64,
        );
        let own = |name: &str| join(entry, name);
        let tls = match transport {
            Transport::Tls | Transport::Wss => self.tls(entry),
            Transport::Tcp | Transport::Ws => {
                let hosts = format!("{entry}.hosts.0");
                if values.get(&hosts).is_some() {
                    let message = "only TLS clients send a host name; use kind = \"tls\" or \
                                   \"wss\", or remove hosts";
                    self.tell(&hosts, message.to_owned());
                }
                None
            }
        };
        // With a `client_ca`, client certificates may be switched off for a while.
        let has_authority = self.option(entry, listener::CLIENT_CA).is_some();
        let tenant_key = own(listener::CERTIFICATE_TENANT);
        if entry != "listen" && !has_authority && values.get(&tenant_key).is_some() {
            let message = "this listener requests no client certificates; add client_ca = \
                           \"FILE.pem\", or remove this key";
            self.tell(&tenant_key, message.to_owned());
        }
        Listener {
            transport,
            address,
            auth: self.auth(entry, address, tls.as_ref()),
            chain: (self.chain(&self.option_key(entry, listener::AUTH)))
                .filter(ChainNames::has_named_method),
            habits: self.habits(entry),
            tenant: values
                .text(&own(listener::TENANT))
                .and_then(|name| TenantName::new(name).ok()),
            certificate_tenant: match self.option(entry, listener::CERTIFICATE_TENANT) {
                Some("common-name") => Some(CertificateTenant::CommonName),
                Some("organization") => Some(CertificateTenant::Organization),
                Some("organizational-unit") => Some(CertificateTenant::OrganizationalUnit),
                _ => None,
            },
            max_connections: size(values.number(&own(listener::MAX_CONNECTIONS), most)),
            tls,
            proxies: self.proxies(entry),
            websocket: WebSocketRules {
                allowed_origins: self.allowed_origins(entry),
                needs_protocol: self.option(entry, listener::SUBPROTOCOL) != Some("optional"),
            },
        }
    }

    fn habits(&self, entry: &str) -> Habits {
        let is_on = |name| self.values.switch(&self.option_key(entry, name));
        Habits {
            user_as_client_id: is_on(listener::USERNAME_AS_CLIENT_ID),
            emqx_prefixes: is_on(listener::EMQX_PREFIXES),
            strict_certificates: (self.values)
                .switch_or(&self.option_key(entry, listener::STRICT_CERTIFICATES), true),
            sdk_user_names: is_on(listener::SDK_USER_NAMES),
            spares_probes: self
                .option(entry, listener::TCP_KEEP_ALIVE)
                .is_some_and(|it| it != "all"),
        }
    }

    /// Warns of entries that no browser sends.
    fn allowed_origins(&mut self, entry: &str) -> Vec<String> {
        let origins: Vec<String> = self.list(entry, listener::ALLOWED_ORIGINS);
        for origin in &origins {
            let lower = origin.to_ascii_lowercase();
            let has_default_port = [("https://", ":443"), ("http://", ":80")]
                .iter()
                .any(|(scheme, port)| lower.starts_with(scheme) && lower.ends_with(port));
            let advice = if origin.contains('*') && origin != "*" {
                "origins have no wildcards; list each host"
            } else if has_default_port {
                "browsers leave out the default port; remove it"
            } else if lower.starts_with("ws://") || lower.starts_with("wss://") {
                "an origin is the address of the page, which begins with https:// or http://"
            } else {
                continue;
            };
            let key = self.option_key(entry, listener::ALLOWED_ORIGINS);
            self.warn(&key, format!("{origin:?} never matches: {advice}"));
        }
        origins
    }

    fn auth(
        &mut self,
        entry: &str,
        address: SocketAddr,
        tls: Option<&TlsFiles>,
    ) -> Vec<AuthMethod> {
        let named = self.list(entry, listener::AUTH);
        let methods: Vec<_> = named.iter().filter_map(|name| auth_method(name)).collect();
        if named.is_empty() {
            return vec![AuthMethod::Password];
        }
        // Methods that are set for all listeners may not apply to each of them.
        let own = join(entry, listener::AUTH);
        let has_certificates = tls.is_some_and(|tls| tls.clients.is_some());
        if methods.contains(&AuthMethod::Certificate)
            && !has_certificates
            && entry != "listen"
            && self.values.get(&own).is_some()
        {
            let message = "this listener requests no client certificates; add client_ca = \
                           \"FILE.pem\", or remove \"certificate\"";
            self.tell(&own, message.to_owned());
        }
        // An operator who allows anonymous clients on a local port may not expect other listeners to inherit that.
        if methods.contains(&AuthMethod::Anonymous)
            && entry != "listen"
            && self.values.get(&own).is_none()
            && !address.ip().to_canonical().is_loopback()
        {
            let message = format!(
                "would admit anonymous clients on {address}, because it takes listen.auth; add \
                 auth = [\"password\"] to this listener, or auth = {named:?} if that is meant"
            );
            self.tell(entry, message);
        }
        methods
    }

    fn tls(&mut self, entry: &str) -> Option<TlsFiles> {
        let default = self.identity(entry, entry, true);
        let clients = self.clients(entry);
        let hosts = self.hosts(entry);
        Some(TlsFiles {
            default: default?,
            hosts,
            clients,
            is_tls13_only: self.option(entry, listener::MIN_VERSION) == Some("1.3"),
        })
    }

    /// The certificate and key of a listener, or of one of its hosts.
    fn identity(&mut self, place: &str, entry: &str, is_needed: bool) -> Option<IdentityFiles> {
        let file = |assembly: &Self, name: &str| {
            if is_needed {
                assembly.option(entry, name).map(PathBuf::from)
            } else {
                assembly.values.text(&join(place, name)).map(PathBuf::from)
            }
        };
        let place = match (
            place,
            self.values.get(keys::LISTEN_TLS).and_then(Value::address),
        ) {
            ("listen", Some(_)) => keys::LISTEN_TLS,
            ("listen", _) => keys::LISTEN_WSS,
            (place, _) => place,
        };
        match (file(self, listener::CERT), file(self, listener::KEY)) {
            (Some(cert), Some(key)) => Some(IdentityFiles { cert, key }),
            (None, None) if !is_needed => None,
            // Invalid values were already reported.
            _ if self.has_problem(&join(entry, listener::CERT)) => None,
            _ if self.has_problem(&join(entry, listener::KEY)) => None,
            (None, None) => {
                let flags = match entry {
                    "listen" => ", or --cert and --key to the command",
                    _ => "",
                };
                let files = "cert = \"FILE.pem\" and key = \"FILE.pem\"";
                let message = format!("TLS needs a certificate; add {files}{flags}");
                self.tell(place, message);
                None
            }
            (Some(_), None) => {
                self.tell(
                    place,
                    "cert needs its key; add key = \"FILE.pem\"".to_owned(),
                );
                None
            }
            (None, Some(_)) => {
                let message = "key needs its certificate; add cert = \"FILE.pem\"";
                self.tell(place, message.to_owned());
                None
            }
        }
    }

    fn clients(&mut self, entry: &str) -> Option<ClientFiles> {
        let ca = self.option(entry, listener::CLIENT_CA).map(PathBuf::from);
        let crl = self.option(entry, listener::CLIENT_CRL).map(PathBuf::from);
        let asked = self.option(entry, listener::CLIENT_AUTH);
        let is_on = matches!(asked, Some("optional" | "required"));
        let Some(authorities) = ca else {
            let name = if is_on {
                listener::CLIENT_AUTH
            } else {
                listener::CLIENT_CRL
            };
            if is_on || crl.is_some() {
                let key = self.option_key(entry, name);
                let message = "needs the authority that signs clients' certificates; add \
                               client_ca = \"FILE.pem\"";
                self.tell(&key, message.to_owned());
            }
            return None;
        };
        if asked == Some("off") {
            return None;
        }
        Some(ClientFiles {
            authorities,
            revoked: crl,
            is_required: asked != Some("optional"),
        })
    }

    fn hosts(&mut self, entry: &str) -> Vec<HostFiles> {
        let values = self.values;
        let mut hosts = Vec::new();
        for index in 0.. {
            let place = format!("{entry}.hosts.{index}");
            if values.get(&place).is_none() {
                break;
            }
            let Some(name) = values.text(&join(&place, listener::NAME)) else {
                if !self.has_problem(&join(&place, listener::NAME)) {
                    let message = "has no name; add for example name = \"mqtt.example.com\"";
                    self.tell(&place, message.to_owned());
                }
                continue;
            };
            hosts.push(HostFiles {
                name: name.to_ascii_lowercase(),
                identity: self.identity(&place, &place, false),
                tenant: values
                    .text(&join(&place, listener::TENANT))
                    .and_then(|name| TenantName::new(name).ok()),
            });
        }
        hosts
    }

    fn proxies(&mut self, entry: &str) -> Proxies {
        let trusted: Vec<Network> = self
            .list(entry, listener::TRUSTED_PROXIES)
            .iter()
            .filter_map(|network| network.parse().ok())
            .collect();
        let is_on = |name: &str| {
            let key = self.option_key(entry, name);
            self.values.switch(&key).then_some(key)
        };
        let (header, forwarded_for) = (
            is_on(listener::PROXY_PROTOCOL),
            is_on(listener::FORWARDED_FOR),
        );
        let proxies = Proxies {
            has_header: header.is_some(),
            has_forwarded_for: forwarded_for.is_some(),
            trusted,
        };
        if let Some(key) = header.or(forwarded_for)
            && proxies.trusted.is_empty()
            && !self.has_problem(&join(entry, listener::TRUSTED_PROXIES))
            && !self.has_problem(&listener::for_all(listener::TRUSTED_PROXIES))
        {
            let message = "needs the addresses of the proxies that may state the client's address; add for \
                           example trusted_proxies = [\"10.0.0.0/8\"]";
            self.tell(&key, message.to_owned());
        }
        proxies
    }

    /// The key that sets a listener's option: its own, or the one for all listeners.
    pub(crate) fn option_key(&self, entry: &str, name: &str) -> String {
        let own = join(entry, name);
        match self.values.get(&own) {
            Some(_) => own,
            None => listener::for_all(name),
        }
    }

    pub(super) fn option(&self, entry: &str, name: &str) -> Option<&str> {
        self.values.text(&self.option_key(entry, name))
    }

    fn list(&self, entry: &str, name: &str) -> Vec<String> {
        items(self.option(entry, name).unwrap_or_default())
    }
}
