//! What fleets of small devices need from a listener: resumed TLS sessions, patient TCP probes, and the user names of SDKs.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use bifrust_e2e::authority::{Authority, Issued, Subject};
use bifrust_e2e::broker::run_command;
use bifrust_e2e::nodes::free_address;
use bifrust_e2e::rules::with_all_topics;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Version, tools};
use rustix::net::sockopt;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use serde_json::json;
use tempfile::TempDir;

fn of_server() -> Issued {
    Authority::of_servers().issue(&Subject {
        hosts: &["localhost", "acme.test"],
        ..Subject::default()
    })
}

fn self_service(folder: &Path) -> String {
    let key_file = folder.join("tenants.key");
    fs::write(&key_file, "the-key-of-the-secrets-of-tenants-under-test").unwrap();
    format!("[self_service]\nenabled = true\nkey_file = {key_file:?}\n")
}

fn tls_listener(folder: &Path, address: SocketAddr, more: &str) -> String {
    let (cert, key) = of_server().write(folder, "server");
    format!(
        "[[listeners]]\nkind = \"tls\"\naddress = \"{address}\"\ncert = {cert:?}\nkey = {key:?}\n{more}\n"
    )
}

fn issue(authority: &Authority, common_name: &str) -> Issued {
    authority.issue(&Subject {
        common_name,
        ..Subject::default()
    })
}

#[test]
fn a_fleet_resumes_its_tls_sessions_except_with_certificates_and_at_hosts_of_tenants() {
    Carrier::none_is_asked_for();
    let (folder, devices) = (TempDir::new().unwrap(), Authority::new("devices"));
    let path = folder.path();
    let (ca, client_ca) = (path.join("ca.pem"), path.join("devices.pem"));
    fs::write(&ca, Authority::of_servers().pem()).unwrap();
    fs::write(&client_ca, devices.pem()).unwrap();
    let identity: [_; 2] = issue(&devices, "pump").write(path, "pump").into();
    let [one, other, mutual] = [(); 3].map(|()| free_address());
    // With self-service, a listener without a tenant asks each client for a certificate, and so resumes no session.
    let config = [
        tls_listener(path, one, "tenant = \"acme\""),
        tls_listener(path, other, "tenant = \"acme\""),
        tls_listener(path, mutual, &format!("client_ca = {client_ca:?}")),
        self_service(path),
    ];
    let broker = Broker::builder().nodes(1).config(config.concat()).start();
    let api = Api::of(&broker);
    api.cli_json(&["tenant", "create", "acme"]);
    api.cli_json(&["host", "set", "acme.test", "--tenant", "acme"]);
    let own = of_server();
    let fields = json!({"certificate": own.cert, "key": own.key});
    api.put("/v1/tenants/acme/hosts/acme.test", &fields).ok();

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/resuming_fleet.py");
    let at = |address| format!("localhost@{address}");
    let tenant = format!("acme.test@{one}");
    for version in ["1.2", "1.3"] {
        let resumed = |count: &str, first: &str, second: &str, identity: &[_]| {
            let mut python = tools::command("python3");
            python.arg(&script).arg(&ca);
            python.args([version, count, first, second]).args(identity);
            let output = run_command(&mut python, "");
            assert_eq!(output.code, 0, "{output:?}");
            output.stdout.trim().parse::<u32>().unwrap()
        };
        let found = [
            ("a fleet", resumed("300", &at(one), &at(one), &[])),
            ("another listener", resumed("2", &at(one), &at(other), &[])),
            (
                "a certificate",
                resumed("2", &at(mutual), &at(mutual), &identity),
            ),
            ("a tenant's host", resumed("2", &tenant, &tenant, &[])),
            ("to that host", resumed("2", &at(one), &tenant, &[])),
        ];
        let counts = found.map(|(_, count)| count);
        assert_eq!(counts, [300, 0, 0, 0, 0], "TLS {version}: {found:?}");
    }
}

/// Connects a client, and reads the options of the broker's socket. Returns the seconds of silence before the first probe
/// and before the end of the connection, or `None` without probes.
fn probes(broker: &Broker, address: SocketAddr, keep_alive: u16) -> Option<(u64, u64)> {
    let mut client = Client::connect(address, &Connect::v3("modem").keep_alive(keep_alive));
    client.ping();
    let own = client.socket().local_addr().unwrap();
    let pid = Pid::from_raw(broker.pid().try_into().unwrap()).unwrap();
    let process = pidfd_open(pid, PidfdFlags::empty()).unwrap();
    let files = fs::read_dir(format!("/proc/{}/fd", broker.pid())).unwrap();
    let socket = (files.flatten())
        .filter(|it| {
            fs::read_link(it.path()).is_ok_and(|to| to.to_string_lossy().starts_with("socket:"))
        })
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
        .filter_map(|number| pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok())
        .map(TcpStream::from)
        .find(|it| it.peer_addr().is_ok_and(|peer| peer == own))
        .expect("this test needs the right to call pidfd_getfd(2) on its child");
    let idle = sockopt::tcp_keepidle(&socket).unwrap();
    let probing: Duration =
        sockopt::tcp_keepintvl(&socket).unwrap() * sockopt::tcp_keepcnt(&socket).unwrap();
    let is_on = sockopt::socket_keepalive(&socket).unwrap();
    is_on.then(|| (idle.as_secs(), (idle + probing).as_secs()))
}

#[test]
fn tcp_probes_outlast_the_keep_alive_unless_their_keys_are_set() {
    Carrier::none_is_asked_for();
    let broker = Broker::builder().nodes(1).start();
    for keep_alive in [0, 60] {
        assert_eq!(probes(&broker, broker.tcp(), keep_alive), Some((300, 420)));
    }
    for keep_alive in [281, 1200, u16::MAX] {
        let (first, end) = probes(&broker, broker.tcp(), keep_alive).unwrap();
        let is_patient = 2 * end >= 3 * u64::from(keep_alive);
        assert!(first == 300 && is_patient, "{keep_alive}: {first}, {end}");
    }
    for (key, expected) in [
        ("seconds = 100", Some((100, 220))),
        // Also a key that repeats its default.
        ("probes = 4", Some((300, 420))),
        ("seconds = 0", None),
    ] {
        let config = format!("[limits]\ntcp_keep_alive_{key}");
        let broker = Broker::builder().nodes(1).config(config).start();
        assert_eq!(probes(&broker, broker.tcp(), 1200), expected, "{key}");
    }
}

#[test]
fn a_listener_can_spare_clients_with_a_keep_alive_the_tcp_probes() {
    Carrier::none_is_asked_for();
    let modems = free_address();
    let config = format!(
        "[[listeners]]\nkind = \"tcp\"\naddress = \"{modems}\"\ntcp_keep_alive = \"without-mqtt-keep-alive\"\n"
    );
    let broker = Broker::builder().nodes(1).config(config).start();
    assert_eq!(probes(&broker, modems, 60), None);
    assert_eq!(probes(&broker, modems, 0), Some((300, 420)));
    assert_eq!(probes(&broker, broker.tcp(), 60), Some((300, 420)));
}

#[test]
fn a_listener_can_understand_the_user_names_of_azure_and_aws() {
    Carrier::none_is_asked_for();
    let (folder, devices) = (TempDir::new().unwrap(), Authority::new("devices"));
    let [cloud, plain] = [(); 2].map(|()| free_address());
    let config = [
        tls_listener(folder.path(), cloud, "sdk_user_names = true"),
        tls_listener(folder.path(), plain, ""),
        self_service(folder.path()),
    ];
    let builder = Broker::builder().nodes(1).strict();
    let broker = builder.config(config.concat()).start();
    let api = Api::of(&broker);
    let added = api.cli(
        &[
            "user",
            "add",
            "--tenant",
            "acme",
            "--user",
            "fan",
            "--all-topics",
        ],
        "pw",
    );
    assert_eq!(added.code, 0, "{added:?}");
    let name = api.get("/v1/tenants/acme/proof-name").ok();
    let proof = issue(&devices, name["common_name"].as_str().unwrap()).cert;
    let fields = with_all_topics(
        json!({"certificate": devices.pem(), "proof": proof, "bind_client_id": false}),
    );
    api.put("/v1/tenants/acme/authorities/devices", &fields)
        .ok();

    // The user of the client in the tenant `acme`, unless it is refused.
    let user = |address, identity: Option<&Issued>, connect: &Connect| {
        let options = Options {
            identity,
            ..Options::default()
        };
        let secure = Secure::try_open(TcpStream::connect(address).unwrap(), &options);
        let mut client = Client::over(Box::new(secure.unwrap()), Version::V3);
        let path = format!("/v1/tenants/acme/clients/{}", connect.client_id);
        let shown = (client.greet(connect) == 0).then(|| api.get(&path).ok());
        shown.map(|it| it["user"].as_str().unwrap().to_owned())
    };
    let pump = issue(&devices, "pump");
    let azure =
        Connect::v3("a").user("hub.example/pump/?api-version=2021-04-12&DeviceClientType=c");
    let aws = Connect::v3("b").user("acme/fan?SDK=PythonV2&Version=1.22.0");
    let aws_without_user = Connect::v3("c").user("?SDK=PythonV2&Version=1.22.0");
    let right = aws.clone().password("pw");
    assert_eq!(user(cloud, Some(&pump), &azure).unwrap(), "pump");
    assert_eq!(user(cloud, Some(&pump), &aws_without_user).unwrap(), "pump");
    assert_eq!(user(cloud, None, &right).unwrap(), "fan");
    assert_eq!(user(cloud, None, &aws.password("wrong")), None);
    assert_eq!(user(cloud, None, &azure), None);

    let accepted = [cloud, plain].map(|address| {
        let trial =
            json!({"user_name": "acme/fan?SDK=C", "password": "pw", "port": address.port()});
        api.post("/v1/auth/test", &trial).ok()["accepted"] == true
    });
    assert_eq!(accepted, [true, false]);

    assert!(!broker.log().contains("sdk_user_names = true"));
    assert_eq!(user(plain, Some(&pump), &azure), None);
    assert_eq!(user(plain, None, &right), None);
    crate::log::wait_for_line(&broker, &["set sdk_user_names = true"]);
}
