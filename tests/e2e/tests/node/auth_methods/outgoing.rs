//! Connections that the node opens: URLs, authorities, proxies and `Retry-After`.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::run_command;
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::localhost;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Broker, tools};
use tempfile::TempDir;

use super::{Bed, UNAVAILABLE, login, wait_until};

const ALLOW: &str = r#"{"results":[{"result":"allow"}]}"#;

/// Reaches this machine, but is no loopback address, for which no proxy is used.
const HOST: &str = "0.0.0.0";

type WriteFiles<'a> = &'a dyn Fn(&Path);

fn self_signed(folder: &Path, more: &[&str]) {
    let mut openssl = tools::command("openssl");
    openssl.args("req -x509 -newkey rsa:2048 -nodes -keyout s.key -out s.pem".split(' '));
    assert_eq!(
        run_command(openssl.args(more).current_dir(folder), "").code,
        0
    );
}

/// Serves with the files `s.pem` and `s.key`. Returns the port too.
fn https_service(folder: &Path) -> (Counterpart, String) {
    let mut python = tools::command("python3");
    python.args(["-c", include_str!("https_service.py"), "s.pem", "s.key"]);
    let service = Counterpart::start(python.current_dir(folder));
    let port = service.line_with("");
    (service, port)
}

/// Writes `ca.pem` with this extension, and a certificate that it has issued for the common name `localhost` alone.
fn issue_common_name(folder: &Path, extension: &str) {
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for rest in [
        format!("-keyout ca.key -out ca.pem -subj /CN=ca -addext {extension}"),
        "-keyout s.key -out s.pem -subj /CN=localhost -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE".to_owned(),
    ] {
        let mut openssl = tools::command("openssl");
        openssl.args(new.split(' ').chain(rest.split(' '))).current_dir(folder);
        let output = run_command(&mut openssl, "");
        assert_eq!(output.code, 0, "{output:?}");
    }
}

#[test]
fn ca_file_may_have_the_certificate_of_the_server_itself() {
    let issued = |is_expired| {
        let subject = Subject {
            common_name: "s",
            hosts: &["localhost"],
            is_expired,
            ..Subject::default()
        };
        move |folder: &Path| {
            drop(
                Authority::new("not in the file")
                    .issue(&subject)
                    .write(folder, "s"),
            )
        }
    };
    let named = |names: &'static [&str]| move |folder: &Path| self_signed(folder, names);

    let below =
        |constraint: &'static str| move |folder: &Path| issue_common_name(folder, constraint);
    let cases: [(WriteFiles<'_>, u8); 8] = [
        (&below("subjectKeyIdentifier=hash"), 0),
        (
            &below("nameConstraints=permitted;DNS:devices.test"),
            UNAVAILABLE,
        ),
        (
            &named(&["-subj", "/CN=s", "-addext", "subjectAltName=DNS:localhost"]),
            0,
        ),
        (&named(&["-subj", "/CN=localhost"]), 0),
        (&named(&["-subj", "/CN=other"]), UNAVAILABLE),
        (
            &named(&[
                "-subj",
                "/CN=localhost",
                "-addext",
                "subjectAltName=DNS:other",
            ]),
            UNAVAILABLE,
        ),
        (&issued(false), 0),
        (&issued(true), UNAVAILABLE),
    ];
    let (mut config, mut services) = (String::new(), Vec::new());
    for (number, (write, _)) in cases.iter().enumerate() {
        let folder = TempDir::new().unwrap();
        write(folder.path());
        let (service, port) = https_service(folder.path());
        let files = ["ca.pem", "s.pem"].map(|name| folder.path().join(name));
        let file = files.iter().find(|file| file.exists()).unwrap();
        config += &format!(
            "[auth.http.m{number}]\nurl = \"https://localhost:{port}\"\nca_file = {file:?}\ntimeout_ms = 20000\n\
             [tenants.t{number}]\nauth = [\"m{number}\"]\n"
        );
        services.push((service, folder));
    }
    let bed = Bed::new(&[], &config);
    let codes: Vec<_> = (0..cases.len())
        .map(|number| bed.code(&login(&format!("t{number}/bob"), "x")))
        .collect();
    assert_eq!(codes, cases.map(|(_, code)| code), "{}", bed.broker.log());
}

#[test]
fn each_scheme_goes_through_its_own_proxy_and_passwords_are_decoded() {
    let folder = TempDir::new().unwrap();
    self_signed(
        folder.path(),
        &[
            "-subj",
            "/CN=s",
            "-addext",
            &format!("subjectAltName=IP:{HOST}"),
        ],
    );
    let (_service, port) = https_service(folder.path());
    let address = localhost::reserve();
    // Like Squid, it refuses tunnels to other ports.
    let rules = format!(
        "Listen 127.0.0.1\nPort {}\nConnectPort {port}\nBasicAuth me se-cret\nLogLevel Connect\n",
        address.port()
    );
    fs::write(folder.path().join("proxy.conf"), rules).unwrap();
    let proxy = Counterpart::start(
        tools::command("tinyproxy")
            .args(["-d", "-c", "proxy.conf"])
            .current_dir(&folder),
    );
    wait_until("the proxy listens", || TcpStream::connect(address).is_ok());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    let plain = WebServer::start(move |request| {
        let login = request
            .header("authorization")
            .unwrap_or_default()
            .to_owned();
        seen.lock()
            .unwrap()
            .push((login, request.header("via").is_some()));
        Reply::Status(200, ALLOW.into())
    });
    let config = format!(
        "[auth.http.plain]\nurl = \"HTTP://hook:p%40ss%23@{HOST}:{}/auth\"\ntimeout_ms = 20000\nallow_insecure = true\n\
         [auth.http.secure]\nurl = \"https://{HOST}:{port}\"\nca_file = {:?}\ntimeout_ms = 20000\n\
         [tenants.secure]\nauth = [\"secure\"]",
        plain.address().port(),
        folder.path().join("s.pem"),
    );
    for (variable, is_plain_proxied) in [("HTTPS_PROXY", false), ("http_proxy", true)] {
        let others = [
            "http_proxy",
            "HTTP_PROXY",
            "https_proxy",
            "HTTPS_PROXY",
            "all_proxy",
            "ALL_PROXY",
            "no_proxy",
            "NO_PROXY",
        ];
        let builder = others
            .into_iter()
            .fold(Broker::builder(), |it, name| it.env(name, ""));
        let bed = Bed::with(
            builder.env(variable, format!("me:se%2Dcret@{address}")),
            &["plain"],
            &config,
        );
        for user in ["bob", "eve", "secure/bob"] {
            assert_eq!(
                bed.code(&login(user, "x")),
                0,
                "{variable} {user}\n{}",
                bed.broker.log()
            );
        }
        // This is "hook:p@ss#".
        let expected = ("Basic aG9vazpwQHNzIw==".to_owned(), is_plain_proxied);
        assert_eq!(
            std::mem::take(&mut *requests.lock().unwrap()),
            vec![expected; 2]
        );
    }
    proxy.line_with(&format!("CONNECT {HOST}:{port}"));
}

#[test]
fn a_service_that_asks_for_a_pause_gets_it_and_its_breaker_opens() {
    let times = Arc::new(Mutex::new(Vec::new()));
    let asked = times.clone();
    let server = WebServer::start(move |_| {
        let mut times = asked.lock().unwrap();
        times.push(Instant::now());
        match times.len() {
            1 => Reply::empty(429),
            2 => Reply::Raw(
                b"HTTP/1.1 429 Slow\r\nRetry-After: 3\r\ncontent-length: 0\r\n\r\n".to_vec(),
            ),
            _ => Reply::Status(200, ALLOW.into()),
        }
    });
    let limits = "breaker_failures = 1\nbreaker_seconds = 1";
    let bed = Bed::new(
        &["web"],
        &format!("[auth.http.web]\nurl = {:?}\n{limits}", server.url("/")),
    );
    assert_eq!(bed.code(&login("bob", "x")), UNAVAILABLE);
    assert_eq!(
        bed.broker
            .metric("bifrust_auth_breaker_open{method=\"web\"}"),
        1.0
    );
    wait_until("the service is asked again", || {
        bed.code(&login("bob", "x")) == 0
    });
    let times = times.lock().unwrap();
    assert!(times[2] - times[1] >= Duration::from_secs(3));
}
