//! Which tenant a certificate or a token enters, and which certificates a listener refuses.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::time::Instant;

use bifrust_e2e::authority::{Authority, Issued, KeyUsagePurpose, Subject};
use bifrust_e2e::client::{PATIENCE, Transport as _};
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Version, Will};
use serde_json::json;
use tempfile::TempDir;

use super::start;
use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, code, login, run, until};
use crate::self_service::{KEY, SECRET, Service, issue, proved, token};

on_one_node_and_three!(
    a_certificate_does_not_enter_the_tenant_of_a_host_name,
    a_token_does_not_enter_the_tenant_of_a_host_name,
    a_ca_admits_its_devices_to_one_tenant,
    a_listener_refuses_a_flawed_certificate,
    a_revocation_outlasts_its_list_and_a_restart,
    a_revocation_ends_the_connection_and_the_wills_of_its_device,
);

const ACME: &str = "acme.mqtt.test";
const BETA: &str = "beta.mqtt.test";

/// Nodes with a TLS listener, at which `acme` and `beta` have a host name each.
struct Site {
    broker: Broker,
    api: Api,
    last: usize,
    /// The listener's `client_ca`. Its `client_crl` is `list.pem` in the folder.
    devices: Authority,
    folder: TempDir,
}

impl Site {
    /// `keys` are further keys of the listener, and `more` further sections.
    fn start(nodes: usize, keys: &str, more: &str) -> Self {
        Carrier::none_is_asked_for(); // the tests set up their own TLS listener
        let (folder, devices) = (TempDir::new().expect("a folder"), Authority::new("devices"));
        let server = Authority::of_servers().issue(&Subject {
            hosts: &["*.mqtt.test", "localhost"],
            ..Subject::default()
        });
        let (cert, key) = server.write(folder.path(), "server");
        let [ca, list] = ["ca.pem", "list.pem"].map(|name| folder.path().join(name));
        replace(&ca, &devices.pem());
        replace(&list, &devices.revoke(&[]));
        let config = format!(
            "[[listeners]]\nkind = 'tls'\naddress = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\n\
             client_ca = {ca:?}\nclient_crl = {list:?}\nclient_auth = 'optional'\n{keys}\n\
             [[listeners.hosts]]\nname = '{ACME}'\ntenant = 'acme'\n\
             [[listeners.hosts]]\nname = '{BETA}'\ntenant = 'beta'\n{more}"
        );
        let (broker, api) = start(Broker::builder().strict().config(config), nodes);
        Self {
            broker,
            api,
            last: nodes - 1,
            devices,
            folder,
        }
    }

    /// Certificates stand for users, and both tenants have the user `pump-7`.
    fn with_pumps(nodes: usize) -> Self {
        let site = Self::start(nodes, "auth = ['certificate', 'password']", "");
        for user in ["acme/pump-7", "beta/pump-7"] {
            let add = format!("user add --user {user} --publish # --subscribe #");
            run(&site.api, &add, "secret");
            let connect = login("", user, "secret");
            until("the user", || {
                code(site.broker.tcp_of(site.last), &connect) == 0
            });
        }
        site
    }

    /// The reason code of the last node; `None` if it ends the handshake.
    fn code(&self, host: &str, identity: Option<&Issued>, connect: &Connect) -> Option<u8> {
        let options = Options {
            identity,
            host: Some(host),
            ..Options::default()
        };
        let address = self.broker.node(self.last).addresses().tls;
        let stream = TcpStream::connect(address.expect("it has TLS")).expect("the node listens");
        let mut secure = Secure::try_open(stream, &options).ok()?;
        secure.send(&connect.encode()).ok()?;
        // A CONNACK of more than 127 bytes has two bytes of length.
        let mut connack = [0; 256];
        let count = secure
            .receive(&mut connack, Instant::now() + PATIENCE)
            .ok()?;
        (count > 3).then(|| connack[3 + usize::from(connack[1] >> 7)])
    }

    /// For a client with only a certificate, whose common name has its tenant.
    fn admits(&self, device: &Issued) -> bool {
        self.code("localhost", Some(device), &Connect::v5("")) == Some(0)
    }
}

/// A node never reads half of the file.
fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).expect("the file is written");
    fs::rename(new, path).expect("the file is replaced");
}

fn a_certificate_does_not_enter_the_tenant_of_a_host_name(nodes: usize) {
    let site = Site::with_pumps(nodes);
    let of_acme = site.devices.issue(&Subject {
        common_name: "pump-7",
        organization: Some("acme"),
        ..Subject::default()
    });
    assert_eq!(
        site.code(BETA, Some(&of_acme), &Connect::v5("")),
        Some(NOT_AUTHORIZED),
        "acme's certificate at beta's host name"
    );
    until("the log has the remedy", || {
        (site.broker.log()).contains("do not prove the tenant beta; add certificate_tenant")
    });
    assert_eq!(
        site.code(BETA, None, &login("", "pump-7", "secret")),
        Some(0)
    );
    assert!(site.admits(&issue(&site.devices, "acme/pump-7", 0)));
}

fn a_token_does_not_enter_the_tenant_of_a_host_name(nodes: usize) {
    let tokens =
        format!("[auth.jwt.tokens]\nsecret = {SECRET:?}\npublish = ['#']\nsubscribe = ['#']\n");
    let site = Site::start(nodes, "auth = ['tokens']", &tokens);
    let codes = |claims| {
        let connect = login("", "any", &token(SECRET, claims));
        [ACME, BETA].map(|host| site.code(host, None, &connect))
    };
    assert_eq!(
        codes(json!({})),
        [Some(NOT_AUTHORIZED); 2],
        "a token without a tenant"
    );
    // The first login creates the tenant, which can time out on a busy machine.
    until("a token of acme enters only acme", || {
        codes(json!({"tenant": "acme"})) == [Some(0), Some(NOT_AUTHORIZED)]
    });
}

fn a_ca_admits_its_devices_to_one_tenant(nodes: usize) {
    let (service, factory) = (Service::with(nodes, KEY, ""), Authority::new("factory"));
    let (api, device) = (&service.operator, issue(&factory, "pump-7", 1));
    let register = |tenant: &str| {
        run(api, &format!("tenant create {tenant}"), "");
        let path = format!("/v1/tenants/{tenant}/authorities/devices");
        api.put(&path, &proved(api, tenant, &factory))
    };
    register("acme").ok();
    let second = register("beta");
    let refusal = |node, host| {
        service
            .connect(node, host, Some(&device), &Connect::v5(""))
            .err()
    };
    assert_eq!(
        refusal(0, BETA),
        Some(WRONG_PASSWORD),
        "acme's device at beta's host name"
    );
    let why = second.problem(400);
    assert!(
        why.contains("another tenant has registered this CA") && !why.contains("acme"),
        "{why}"
    );
    for host in [ACME, "localhost"] {
        until("acme keeps its device", || {
            refusal(nodes - 1, host).is_none()
        });
    }
}

fn a_listener_refuses_a_flawed_certificate(nodes: usize) {
    let site = Site::with_pumps(nodes);
    let subject = Subject {
        common_name: "acme/pump-7",
        ..Subject::default()
    };
    let admits = |usage| site.admits(&site.devices.issue_for(&subject, &[usage]));
    assert!(admits(KeyUsagePurpose::DigitalSignature));
    assert!(
        !admits(KeyUsagePurpose::KeyAgreement),
        "a key that may not sign"
    );
}

fn a_revocation_outlasts_its_list_and_a_restart(nodes: usize) {
    let mut site = Site::with_pumps(nodes);
    let [stolen, other] = [1, 2].map(|serial| issue(&site.devices, "acme/pump-7", serial));
    let list = site.folder.path().join("list.pem");
    replace(&list, &site.devices.revoke(&[1]));
    until("the list is in force", || !site.admits(&stolen));
    site.broker
        .kill_and_restart(site.last, |_| replace(&list, &site.devices.revoke(&[])));
    until("the node is back", || site.admits(&other));
    assert!(
        !site.admits(&stolen),
        "a revoked certificate after the restart"
    );
}

fn a_revocation_ends_the_connection_and_the_wills_of_its_device(nodes: usize) {
    let site = Site::with_pumps(nodes);
    let connect = |id: &str, serial, delay_seconds| {
        let options = Options {
            identity: Some(&issue(&site.devices, "acme/pump-7", serial)),
            host: Some("localhost"),
            ..Options::default()
        };
        let address = site.broker.node(site.last).addresses().tls;
        let stream = TcpStream::connect(address.expect("it has TLS")).expect("the node listens");
        let secure = Secure::try_open(stream, &options).expect("a handshake");
        let mut client = Client::over(Box::new(secure), Version::V5);
        let will = Will::new("wills", id).delay(delay_seconds);
        assert_eq!(
            client.greet(&Connect::v5(id).expiry(delay_seconds).will(will)),
            0
        );
        client
    };
    let (mut online, mut watcher) = (connect("online", 1, 0), connect("watcher", 2, 0));
    watcher.subscribe("wills", 0);
    connect("absent", 1, 3600).cut();
    replace(
        &site.folder.path().join("list.pem"),
        &site.devices.revoke(&[1]),
    );
    (site.broker).wait_metric_of_each("bifrust_tls_reloads_total{outcome=\"taken\"}", 1.0);
    online.expect_disconnect(NOT_AUTHORIZED);
    run(
        &site.api,
        "client kick absent --tenant acme --end-session",
        "",
    );
    (site.broker).wait_metric(
        "bifrust_messages_dropped_total{reason=\"will_refused\"}",
        2.0,
    );
    watcher.expect_silence();
}
