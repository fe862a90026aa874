//! Listeners: addresses, TLS, authentication and proxies.

use std::net::SocketAddr;

use bifrust_kv::Placement;
use bifrust_mqtt::CertificateTenant;
use bifrust_plugin_api::AuthMethod;

use super::*;

#[test]
fn only_a_local_listener_inherits_anonymous() {
    let text = |entry: &str| format!("[listen]\nauth = ['anonymous']\n[[listeners]]\n{entry}\n");
    let told = problems(&text("address = '0.0.0.0:1'"));
    assert!(told[0].contains("add auth = [\"password\"]"), "{told:?}");
    for entry in [
        "address = '127.0.0.1:1'",
        "address = '0.0.0.0:1'\nauth = ['anonymous']",
    ] {
        sources(&text(entry)).load().unwrap();
    }
}

#[test]
fn listeners_whose_addresses_overlap_are_a_mistake() {
    let config = |tcp: &str, ws: &str| format!("[listen]\ntcp = \"{tcp}\"\nws = \"{ws}\"\n");
    for (tcp, ws) in [
        ("0.0.0.0:5", "127.0.0.1:5"),
        ("127.0.0.1:5", "[::]:5"),
        ("0.0.0.0:5", "[::]:5"),
    ] {
        let told = problems(&config(tcp, ws));
        assert!(told[0].contains("overlap; use another port"), "{told:?}");
    }
    for (tcp, ws) in [
        ("0.0.0.0:5", "[::1]:5"),
        ("0.0.0.0:5", "127.0.0.1:6"),
        ("0.0.0.0:0", "127.0.0.1:0"),
        ("127.0.0.1:5", "127.0.0.2:5"),
    ] {
        sources(&config(tcp, ws)).load().unwrap();
    }
}

#[test]
fn two_listeners_on_one_address_are_a_mistake() {
    let told = problems("[listen]\ntcp = \"127.0.0.1:1\"\nws = \"127.0.0.1:1\"\n");
    assert_eq!(
        told,
        ["b.toml:3: listen.ws: 127.0.0.1:1 is also the address of listen.tcp; use another port"]
    );
    let told = problems("[listen]\ntcp = \"off\"\nws = \"off\"\n");
    assert!(told[0].contains("no listener is enabled"), "{told:?}");
}

#[test]
fn listeners_take_what_all_are_told_and_what_is_their_own() {
    let config = config(
        r#"
[listen]
tcp = "off"
ws = "off"
tls = "[::]:8883"
cert = "/c.pem"
key = "/k.pem"
trusted_proxies = ["10.0.0.0/8", "::1"]
allowed_origins = ["https://a.example"]
[[listeners]]
kind = "wss"
address = "127.0.0.1:1"
cert = "own.pem"
key = "own.key"
client_ca = "ca.pem"
client_crl = "crl.pem"
min_version = "1.3"
certificate_tenant = "organization"
subprotocol = "optional"
forwarded_for = true
[[listeners.hosts]]
name = "A.example"
tenant = "a"
[[listeners.hosts]]
name = "b.example"
cert = "b.pem"
key = "b.key"
[[listeners]]
address = "127.0.0.1:2"
proxy_protocol = true
trusted_proxies = ["192.0.2.1"]
"#,
    );
    let [tls, wss, tcp] = config.listeners.as_slice() else {
        panic!("{:?}", config.listeners);
    };
    assert_eq!(tls.transport, Transport::Tls);
    let files = tls.tls.as_ref().unwrap();
    assert_eq!(files.default.cert, Path::new("/c.pem"));
    assert_eq!((&files.clients, files.is_tls13_only), (&None, false));
    assert_eq!(tls.proxies.trusted.len(), 2);
    assert!(!tls.proxies.has_header && !tls.proxies.has_forwarded_for);
    let files = wss.tls.as_ref().unwrap();
    assert_eq!(files.default.key, Path::new("own.key"));
    let clients = files.clients.as_ref().unwrap();
    assert!(clients.is_required && files.is_tls13_only);
    assert_eq!(clients.revoked.as_deref(), Some(Path::new("crl.pem")));
    assert_eq!(files.hosts[0].name, "a.example");
    assert_eq!(files.hosts[0].tenant.as_ref().unwrap().as_str(), "a");
    assert!(files.hosts[0].identity.is_none() && files.hosts[1].identity.is_some());
    assert_eq!(
        wss.certificate_tenant,
        Some(CertificateTenant::Organization)
    );
    assert!(wss.proxies.has_forwarded_for && !wss.websocket.needs_protocol);
    assert_eq!(wss.websocket.allowed_origins, ["https://a.example"]);
    assert!(tcp.proxies.has_header && tcp.tls.is_none());
    assert_eq!(tcp.proxies.trusted[0].to_string(), "192.0.2.1/32");
}

#[test]
fn listeners_that_cannot_work_are_told() {
    let told = problems(
        r#"[listen]
tls = "127.0.0.1:1"
[[listeners]]
kind = "tls"
address = "127.0.0.1:2"
cert = "c.pem"
[[listeners]]
kind = "wss"
address = "127.0.0.1:3"
cert = "c.pem"
key = "k.pem"
client_auth = "required"
[[listeners.hosts]]
tenant = "a"
[[listeners.hosts]]
name = "b.example"
key = "b.key"
[[listeners]]
address = "127.0.0.1:4"
proxy_protocol = true
[[listeners]]
address = "127.0.0.1:5"
forwarded_for = true
trusted_proxies = ["10.0.0.0/33"]
allowed_origins = ["a.example"]
client_auth = 1
"#,
    );
    let expected = [
        "b.toml:2: listen.tls: TLS needs a certificate; add cert = \"FILE.pem\" and key = \
         \"FILE.pem\", or --cert and --key to the command",
        "b.toml:3: listeners.0: cert needs its key; add key = \"FILE.pem\"",
        "b.toml:12: listeners.1.client_auth: needs the authority that signs clients' certificates; \
         add client_ca = \"FILE.pem\"",
        "b.toml:13: listeners.1.hosts.0: has no name; add for example name = \"mqtt.example.com\"",
        "b.toml:15: listeners.1.hosts.1: key needs its certificate; add cert = \"FILE.pem\"",
        "b.toml:20: listeners.2.proxy_protocol: needs the addresses of the proxies that may state the \
         client's address; add for example trusted_proxies = [\"10.0.0.0/8\"]",
        "b.toml:24: listeners.3.trusted_proxies: \"10.0.0.0/33\" is not a network; use for example \
         \"10.0.0.0/8\" or \"::1\"",
        "b.toml:25: listeners.3.allowed_origins: \"a.example\" is not an origin; expected a list \
         of origins, as [\"https://app.example.com\"]",
        "b.toml:26: listeners.3.client_auth: 1 is a number; expected \"off\", \"optional\" or \
         \"required\"",
    ];
    assert_eq!(told, expected);
}

#[test]
fn flags_switch_tls_on() {
    let sources = Sources {
        flags: Flags {
            tls: Some("127.0.0.1:0".to_owned()),
            cert: Some("c.pem".into()),
            key: Some("k.pem".into()),
            is_dev: true,
            ..Flags::default()
        },
        ..Sources::default()
    };
    let config = sources.load().unwrap().config;
    let kinds: Vec<_> = config.listeners.iter().map(|l| l.transport).collect();
    assert_eq!(kinds, [Transport::Tcp, Transport::Ws, Transport::Tls]);
    let mut without = sources;
    without.flags.key = None;
    let told = without.load().unwrap_err().to_string();
    assert!(told.contains("cert needs its key"), "{told}");
}

#[test]
fn what_counts_as_proof_is_said_per_listener() {
    let text = r#"
[listen]
auth = ["certificate", "password"]
[[listeners]]
address = "127.0.0.1:1"
[[listeners]]
address = "127.0.0.1:2"
auth = "anonymous"
"#;
    let config = config(text);
    let of = |index: usize| config.listeners[index].auth.as_slice();
    let both = [AuthMethod::Certificate, AuthMethod::Password];
    assert_eq!((of(0), of(2)), (&both[..], &both[..]));
    assert_eq!(of(3), [AuthMethod::Anonymous]);
    let told = problems(&text.replace("\"anonymous\"", "[\"certificate\"]"));
    assert_eq!(
        told,
        [
            "b.toml:8: listeners.1.auth: this listener requests no client certificates; add \
             client_ca = \"FILE.pem\", or remove \"certificate\""
        ]
    );
    let told = problems("[listen]\nauth = [\"pass word\"]\n");
    assert_eq!(
        told,
        [
            "b.toml:2: listen.auth: \"pass word\" is not valid; expected a list of \
             \"certificate\", \"password\", \"anonymous\" and names of authenticators"
        ]
    );
}

#[test]
fn tenants_come_from_tls_only_where_it_is_spoken() {
    let told = problems(
        "[[listeners]]\naddress = \"127.0.0.1:1\"\ncertificate_tenant = \"organization\"\n\
         [[listeners.hosts]]\nname = \"a.example\"\ntenant = \"a\"\n",
    );
    let told: Vec<_> = told.iter().map(|told| told.split(';').next()).collect();
    assert_eq!(
        told,
        [
            Some(
                "b.toml:3: listeners.0.certificate_tenant: this listener requests no client \
                 certificates"
            ),
            Some("b.toml:4: listeners.0.hosts.0: only TLS clients send a host name"),
        ]
    );
}

#[test]
fn a_wildcard_is_a_whole_first_label_and_lets_no_certificate_choose_its_tenant() {
    let text = |more: &str, name: &str| {
        format!(
            "[[listeners]]\nkind = \"tls\"\naddress = \"127.0.0.1:1\"\ncert = \"c\"\nkey = \"k\"\n\
             client_ca = \"ca\"\n{more}\n[[listeners.hosts]]\nname = \"{name}\"\n"
        )
    };
    for name in [
        "*",
        "*.",
        "a*.example",
        "a.*.example",
        "*.*.example",
        "*.example.",
    ] {
        let told = problems(&text("", name));
        assert!(told.len() == 1 && told[0].contains("*.DOMAIN"), "{told:?}");
    }
    let by_certificate = "auth = [\"certificate\"]\n";
    let told = problems(&text(by_certificate, "*.example"));
    assert!(told[0].contains("proves no tenant"), "{told:?}");
    let certified = format!("{by_certificate}certificate_tenant = \"organization\"");
    for more in ["", &certified] {
        let listeners = config(&text(more, "*.Example")).listeners;
        let files = listeners.into_iter().find_map(|it| it.tls).unwrap();
        assert_eq!(files.hosts[0].name, "*.example");
    }
}

#[test]
fn clients_of_other_nodes_are_sent_to_an_advertised_address() {
    let listeners = "[listen]\ntcp = \"0.0.0.0:1\"\nws = \"off\"\nadvertise = \"a.example\"\n\
                     [[listeners]]\naddress = \"0.0.0.0:2\"\nadvertise = \"[::1]:7\"\n";
    let advertised = config(listeners).advertised;
    let at = |port: u16| advertised[&SocketAddr::from(([0, 0, 0, 0], port))].with_port(port);
    assert_eq!([at(1), at(2)], ["a.example:1", "[::1]:7"]);
    for text in ["", "::1", "a:0", "a:x", "a b", "[a]"] {
        let told = problems(&format!("[listen]\nadvertise = \"{text}\"\n"));
        assert!(told[0].contains("is not a server"), "{told:?}");
    }
    let told = problems("[listen]\nadvertise = \"a:1\"\n");
    assert!(told[0].contains("leave the port out"), "{told:?}");
}

#[test]
fn a_node_that_only_stores_data_has_no_listeners() {
    let cluster = "[cluster]\nbind = \"10.0.0.1:8092\"\nkey = \"a key that is long enough for a cluster\"\nexpect = 1\n";
    let listen = "[listen]\ntcp = \"off\"\nws = \"off\"\n";
    for listen in ["", listen] {
        let config = config(&format!("{cluster}roles = [\"store\"]\n{listen}"));
        assert!(config.listeners.is_empty());
        assert_eq!(config.cluster.unwrap().placement, Placement::All);
    }
    let placement = |roles: &str| {
        let cluster = config(&format!("{cluster}roles = {roles}\n")).cluster;
        cluster.unwrap().placement
    };
    assert_eq!(placement("[\"mqtt\"]"), Placement::None);
    let sessions = Placement::Only(vec!["inbox".to_owned()]);
    assert_eq!(placement("[\"mqtt\", \"sessions\"]"), sessions);
    let routes = Placement::Only(vec!["dist".to_owned(), "registry".to_owned()]);
    assert_eq!(placement("[\"routes\"]"), routes);
    let told = problems(&format!("{cluster}roles = [\"api\"]\n"));
    assert!(told[0].contains("\"api\" is not a role"), "{told:?}");
}
