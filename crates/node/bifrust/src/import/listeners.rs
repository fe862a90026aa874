//! Converts the address, the transport and the TLS files of each listener.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use bifrust_model::DEFAULT_TENANT;
use toml::Value;

use super::conf::{Conf, Line, Port, Section};
use super::files::Files;
use super::report::{Level, Report, quoted};

/// The highest value of `max_connections`.
pub(super) const CONNECTIONS_MAX: u64 = 10_000_000;

/// A listener of Mosquitto that can be imported.
pub(super) struct Listener<'a> {
    pub(super) section: &'a Section,
    pub(super) port: u16,
    /// BifRust needs one listener for each address.
    addresses: Vec<IpAddr>,
    kind: &'static str,
    /// Whether the client's certificate names its user.
    pub(super) uses_identity: bool,
    pub(super) auth: Vec<&'static str>,
    keys: Vec<(&'static str, Value)>,
}

impl Listener<'_> {
    pub(super) fn count(&self) -> usize {
        self.addresses.len()
    }

    pub(super) fn report(&self, report: &mut Report, level: Level, message: impl Into<String>) {
        report.add(
            level,
            &self.section.place,
            &format!("port {}", self.port),
            message,
        );
    }

    /// Reports that web pages of other sites cannot connect, which Mosquitto allows. Call this when `auth` is known.
    pub(super) fn tell_of_origins(&self, report: &mut Report) {
        let needs_no_password = self.auth.iter().any(|it| *it != "password");
        let has_origins = self.keys.iter().any(|(key, _)| *key == "allowed_origins");
        if ["ws", "wss"].contains(&self.kind) && needs_no_password && !has_origins {
            let message = "needs no password, so it refuses web pages of other sites; put the origins of your pages into \
                           its allowed_origins";
            self.report(report, Level::ToDo, message);
        }
    }

    /// Its URL on this machine, if a client can log in there with a password and choose its id.
    pub(super) fn plain_url(&self) -> Option<String> {
        let is_special =
            |(key, _): &(&str, Value)| ["username_as_client_id", "proxy_protocol"].contains(key);
        let is_usable = self.kind == "tcp"
            && self.auth.contains(&"password")
            && !self.keys.iter().any(is_special);
        let address = *self.addresses.first().filter(|_| is_usable)?;
        let address = if address.is_unspecified() {
            [127, 0, 0, 1].into()
        } else {
            address
        };
        Some(format!("tcp://{}", SocketAddr::new(address, self.port)))
    }

    /// Its entries of `[[listeners]]`. With a tenant, user names such as `a/b` are not split into tenant and user.
    pub(super) fn to_toml(&self) -> String {
        let origin = self
            .section
            .place
            .to_string()
            .replace(char::is_control, " ");
        let (kind, auth) = (self.kind, Value::from(self.auth.clone()));
        let mut text = String::new();
        for address in &self.addresses {
            let address = SocketAddr::new(*address, self.port);
            let _ = write!(
                text,
                "\n# From {origin}\n[[listeners]]\nkind = \"{kind}\"\naddress = \"{address}\"\n\
                 tenant = \"{DEFAULT_TENANT}\"\nauth = {auth}\n"
            );
            for (key, value) in &self.keys {
                let _ = writeln!(text, "{key} = {value}");
            }
        }
        text
    }

    /// Whether both need the same socket. `[::]` includes IPv4.
    fn overlaps(&self, other: &Self) -> bool {
        let covers =
            |a: &IpAddr, b: &IpAddr| a == b || (a.is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
        let is_taken = |a| other.addresses.iter().any(|b| covers(a, b) || covers(b, a));
        self.port == other.port && self.addresses.iter().any(is_taken)
    }
}

pub(super) fn convert<'a>(conf: &'a Conf, files: &Files, report: &mut Report) -> Vec<Listener<'a>> {
    let has_ipv6 = std::net::UdpSocket::bind("[::1]:0").is_ok();
    let mut listeners: Vec<Listener<'_>> = Vec::new();
    for port in &conf.ports {
        if let Some((line, why)) = obstacle(port) {
            let (place, key) = line.map_or((&port.section.place, "listener"), |line| {
                (&line.place, &line.name)
            });
            let name = match port.number {
                0 => "this listener".to_owned(),
                number => format!("port {number}"),
            };
            report.add(
                Level::ToDo,
                place,
                key,
                format!("{name} is not imported: {why}"),
            );
            continue;
        }
        let mut listener = Listener {
            section: &port.section,
            port: port.number,
            addresses: Vec::new(),
            kind: "tcp",
            uses_identity: false,
            auth: Vec::new(),
            keys: Vec::new(),
        };
        listener.addresses = addresses(port, &listener, has_ipv6, report);
        // Mosquitto needs two listeners for what [::] does here.
        let has_twin = |family| {
            let is_twin =
                |other: &Port| other.number == port.number && other.section.is_like(&port.section);
            conf.ports
                .iter()
                .any(|other| sole_family(other) == Some(family) && is_twin(other))
        };
        match sole_family(port) {
            Some("ipv4") if has_ipv6 && has_twin("ipv6") => continue,
            Some("ipv6") if !has_ipv6 && has_twin("ipv4") => continue,
            _ => {}
        }
        if let Some(first) = listeners.iter().find(|other| other.overlaps(&listener)) {
            let message = format!(
                "not imported, because the listener of {} has this port too; in BifRust, [::] accepts both IPv4 and IPv6",
                first.section.place
            );
            listener.report(report, Level::ToDo, message);
            continue;
        }
        if sole_family(port) == Some("ipv6") && !has_twin("ipv4") {
            let message = "also accepts clients over IPv4, which Mosquitto did not; name one IPv6 address instead of ::";
            listener.report(report, Level::MoreRights, message);
        }
        add_transport(&mut listener, files, report);
        listeners.push(listener);
    }
    listeners
}

/// Why a listener cannot be imported, and the option that causes it.
fn obstacle(port: &Port) -> Option<(Option<&Line>, &'static str)> {
    let section = &port.section;
    if port.number == 0 {
        return Some((
            None,
            "BifRust has no Unix sockets for MQTT; use a listener on 127.0.0.1",
        ));
    }
    let has_tls = section.get("certfile").is_some();
    let needs_certificate = section.is_on("require_certificate");
    let on = |name| section.with(name, "true");
    let proxy_tls = [
        "proxy_protocol_v2_require_tls",
        "require_certificate",
        "use_identity_as_username",
    ];
    let obstacles = [
        (
            section.with("protocol", "http_api"),
            "BifRust has its own HTTP API, at api.address",
        ),
        (
            section.get("mount_point"),
            "BifRust adds no prefix to topics. To keep these clients apart from others, add a listener with a tenant of its own",
        ),
        (
            section.get("psk_hint"),
            "BifRust has no TLS with pre-shared keys; use passwords or certificates",
        ),
        (
            section.with("tls_keyform", "engine"),
            "BifRust reads private keys only from files",
        ),
        (
            on("use_subject_as_username")
                .filter(|_| has_tls && !section.is_on("use_identity_as_username")),
            "BifRust names users by the common name of their certificate. Change the config and the ACL file to \
             use_identity_as_username, and import again",
        ),
        (
            on("use_identity_as_username").filter(|_| has_tls && !needs_certificate),
            "without require_certificate true, Mosquitto refuses every client here",
        ),
        (
            on("require_certificate").filter(|_| has_tls && section.get("cafile").is_none()),
            "BifRust reads authorities from one file. Join those of capath into a file, name it with cafile, and import again",
        ),
        (
            proxy_tls
                .into_iter()
                .find_map(on)
                .filter(|_| section.with("enable_proxy_protocol", "2").is_some()),
            "BifRust ignores what a PROXY header says about TLS; let BifRust handle TLS itself",
        ),
    ];
    obstacles.into_iter().find(|(line, _)| line.is_some())
}

/// "ipv4" or "ipv6" if the listener accepts clients on all addresses of only this family.
fn sole_family(port: &Port) -> Option<&str> {
    if port.section.get("bind_interface").is_some() {
        return None;
    }
    let Some(host) = &port.host else {
        return port
            .section
            .get("socket_domain")
            .map(|line| &line.value[..]);
    };
    let address = host.parse().ok().filter(IpAddr::is_unspecified)?;
    Some(if address.is_ipv4() { "ipv4" } else { "ipv6" })
}

/// The addresses of a listener. Host names and interfaces belong to Mosquitto's machine, so they are not looked up.
fn addresses(
    port: &Port,
    listener: &Listener<'_>,
    has_ipv6: bool,
    report: &mut Report,
) -> Vec<IpAddr> {
    let domain = port
        .section
        .get("socket_domain")
        .map(|line| &line.value[..]);
    let uses_ipv6 = domain.map_or(has_ipv6, |domain| domain == "ipv6");
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let address = match port.host.as_deref() {
        Some("localhost") => {
            let both = [
                (loopback, domain != Some("ipv6")),
                (Ipv6Addr::LOCALHOST.into(), uses_ipv6),
            ];
            return both
                .into_iter()
                .filter_map(|(address, is_used)| is_used.then_some(address))
                .collect();
        }
        Some(host) => host
            .parse()
            .map_err(|_| format!("the host {}", quoted(host))),
        None if uses_ipv6 => Ok(Ipv6Addr::UNSPECIFIED.into()),
        None => Ok(IpAddr::from(Ipv4Addr::UNSPECIFIED)),
    };
    let address = match (address, port.section.get("bind_interface")) {
        (Ok(address), Some(line)) if address.is_unspecified() => {
            Err(format!("the interface {}", quoted(&line.value)))
        }
        (address, _) => address,
    };
    vec![address.unwrap_or_else(|what| {
        let message = format!(
            "listens on {loopback} for now; write the IP address of {what} into its `address`"
        );
        listener.report(report, Level::ToDo, message);
        loopback
    })]
}

fn add_transport(listener: &mut Listener<'_>, files: &Files, report: &mut Report) {
    let section = listener.section;
    let has_tls = add_tls(listener, files, report);
    let websockets = section.with("protocol", "websockets");
    listener.kind = match (websockets, has_tls) {
        (None, false) => "tcp",
        (None, true) => "tls",
        (Some(_), false) => "ws",
        (Some(_), true) => "wss",
    };
    if let Some(line) = websockets {
        line.report(
            report,
            Level::Differs,
            "WebSocket clients must use the path /mqtt or /",
        );
        let origins: Vec<_> = section
            .all("websockets_origin")
            .iter()
            .map(|it| it.value.clone())
            .collect();
        if !origins.is_empty() {
            listener.keys.push(("allowed_origins", origins.into()));
        }
    }
    if section.is_on("use_username_as_clientid") {
        listener.keys.push(("username_as_client_id", true.into()));
    }
    if let Some(max) = section.get("max_connections").and_then(Line::limit) {
        listener.keys.push((
            "max_connections",
            Value::Integer(max.min(CONNECTIONS_MAX) as i64),
        ));
    }
    if let Some(line) = section.get("enable_proxy_protocol") {
        listener.keys.push(("proxy_protocol", true.into()));
        listener
            .keys
            .push(("trusted_proxies", vec!["0.0.0.0/0", "::/0"].into()));
        let message = "any address may send a PROXY header, as with Mosquitto; put your proxies into trusted_proxies";
        line.report(report, Level::ToDo, message);
    }
}

/// Returns whether the listener has TLS. The files stay where they are, so that their renewal continues to work.
fn add_tls(listener: &mut Listener<'_>, files: &Files, report: &mut Report) -> bool {
    let section = listener.section;
    let (cert, key) = match (section.get("certfile"), section.get("keyfile")) {
        (Some(cert), Some(key)) => (cert, key),
        (Some(line), None) | (None, Some(line)) => {
            report.error(
                &line.place,
                &line.name,
                "TLS needs both certfile and keyfile after the same `listener`",
            );
            return false;
        }
        (None, None) => {
            let of_tls = [
                "cafile",
                "capath",
                "crlfile",
                "require_certificate",
                "use_identity_as_username",
                "tls_version",
            ];
            for line in of_tls.iter().filter_map(|name| section.get(name)) {
                line.report(
                    report,
                    Level::NoEffect,
                    "has no effect in Mosquitto either, because the listener has no certfile",
                );
            }
            return false;
        }
    };
    let mut cert_path = files.absolute(cert, report);
    if let (Some(path), Some(line)) = (
        &mut cert_path,
        section.get("cafile").or_else(|| section.get("capath")),
    ) {
        // OpenSSL completes the server's chain from these authorities. Guides for certbot rely on that.
        match full_chain(path) {
            Some(chain) => *path = chain,
            None => line.report(
                report,
                Level::Differs,
                "BifRust sends only the certificates in certfile. If intermediate certificates are here, append them to it",
            ),
        }
    }
    let mut paths = vec![("cert", cert_path), ("key", files.absolute(key, report))];
    key.report(
        report,
        Level::ToDo,
        "let the user that BifRust runs as read this file and the certificates",
    );
    if let Some(line) = section.with("require_certificate", "true") {
        listener.uses_identity = section.is_on("use_identity_as_username");
        for (key, name) in [("client_ca", "cafile"), ("client_crl", "crlfile")] {
            paths.push((
                key,
                section
                    .get(name)
                    .and_then(|line| files.absolute(line, report)),
            ));
        }
        let message = "BifRust refuses client certificates of X.509 version 1, which `openssl x509 -req` makes without \
                       -extfile; check yours with `openssl x509 -noout -text`";
        line.report(report, Level::ToDo, message);
        if let Some(line) = section.get("capath") {
            line.report(
                report,
                Level::ToDo,
                "only the authorities in cafile are imported; append these to it",
            );
        }
    }
    for (key, path) in paths {
        listener
            .keys
            .extend(path.map(|path| (key, path.to_string_lossy().as_ref().into())));
    }
    match section.get("tls_version") {
        Some(line) if line.value == "tlsv1.3" => listener.keys.push(("min_version", "1.3".into())),
        Some(line) if line.value != "tlsv1.2" => {
            line.report(report, Level::ToDo, "clients need TLS 1.2 or 1.3")
        }
        _ => {}
    }
    true
}

/// The file with the certificate and its chain that certbot writes beside `cert.pem`.
fn full_chain(cert: &Path) -> Option<PathBuf> {
    let chain = cert.with_file_name("fullchain.pem");
    (cert.ends_with("cert.pem") && chain.is_file()).then_some(chain)
}
