//! What `config check` and the log say about configs that work, but hardly as they are meant.

use std::fs;
use std::path::Path;

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::broker::{Output, run_cli};
use bifrust_e2e::{Api, Broker, Carrier, Connect};
use serde_json::json;
use tempfile::TempDir;

use super::jwt::{Issuer, SECRET};
use super::{Bed, NOT_AUTHORIZED, login, publish};

fn check(folder: &Path, config: &str) -> Output {
    let file = folder.join("bifrust.toml");
    fs::write(&file, config).unwrap();
    let output = run_cli(&["config", "check", file.to_str().unwrap()], "");
    assert_eq!(output.code, 0, "{output:?}");
    output
}

#[test]
fn white_space_stays_in_a_secret_and_gets_a_warning() {
    let mut issuer = Issuer::start();
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("secret");
    let config = format!(
        "[auth.jwt.m]\nsecret_file = {file:?}\npublish = []\nsubscribe = []\n[auth.http.h]\nurl = \"http://localhost\"\ntoken_file = {file:?}"
    );
    for (end, count) in [("\r\n", 0), (" \r\n", 2)] {
        fs::write(&file, format!("{SECRET}{end}")).unwrap();
        assert_eq!(
            check(folder.path(), &config)
                .stderr
                .matches("ends with white space")
                .count(),
            count
        );
    }
    let bed = Bed::new(&["m"], &config);
    assert_eq!(bed.broker.log().matches("ends with white space").count(), 2);
    assert_eq!(
        bed.code(&login(
            "any",
            &issuer.sign("HS256", &format!("{SECRET} "), json!({}))
        )),
        0
    );
}

#[test]
fn expired_certificates_and_authorities_that_tenants_share_are_reported() {
    Carrier::none_is_asked_for(); // the test sets up its own TLS listener
    let folder = TempDir::new().unwrap();
    let expired = Subject {
        common_name: "old",
        hosts: &["localhost"],
        is_expired: true,
        ..Subject::default()
    };
    let (cert, key) = Authority::of_servers()
        .issue(&expired)
        .write(folder.path(), "server");
    // A renewal behind the certificate changes nothing: the listener serves the first one.
    let renewal = Authority::of_servers().issue(&Subject {
        is_expired: false,
        ..expired
    });
    let renewal = fs::read(renewal.write(folder.path(), "renewal").0).unwrap();
    fs::write(&cert, [fs::read(&cert).unwrap(), renewal].concat()).unwrap();
    let (called, _) = Authority::of_servers()
        .issue(&expired)
        .write(folder.path(), "called");
    let ca = folder.path().join("ca.pem");
    let config = format!(
        "tls = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\nclient_ca = {ca:?}\ncertificate_tenant = \"organization\"\n\
         [auth.http.m]\nurl = \"https://localhost\"\nca_file = {called:?}"
    );
    let count = |text: &str| {
        ["\"CN=old\" expired on", "each can issue"]
            .map(|it| text.replace('\\', "").matches(it).count())
    };
    for (names, shared) in [(&["red"][..], 0), (&["red", "blue"], 1)] {
        fs::write(
            &ca,
            names
                .iter()
                .map(|name| Authority::new(name).pem())
                .collect::<String>(),
        )
        .unwrap();
        assert_eq!(
            count(&check(folder.path(), &format!("[listen]\n{config}")).stderr),
            [2, shared]
        );
    }
    let bed = Bed::new(&[], &config);
    assert_eq!(count(&bed.broker.log()), [2, 1], "{}", bed.broker.log());
    let name =
        |file: &Path| format!("bifrust_tls_certificate_expiry_timestamp_seconds{{file={file:?}}}");
    let is_expired =
        |file: &Path| (1.0..super::now() as f64).contains(&bed.broker.metric(&name(file)));
    assert_eq!([&*cert, &called, &ca].map(is_expired), [true, true, false]);
    Authority::of_servers()
        .of_localhost()
        .write(folder.path(), "server");
    super::wait_until("the renewal is in the metric", || !is_expired(&cert));
}

#[test]
fn the_missing_user_of_the_method_anonymous_is_named_and_needs_no_password() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("users.toml");
    let config = format!("[auth]\nfile = {file:?}\n[listen]\nauth = [\"anonymous\", \"password\"]");
    let advice = "bifrust user add --tenant default --user anonymous --no-password";
    assert!(check(folder.path(), &config).stderr.contains(advice));
    let broker = Broker::builder().strict().nodes(1).config(&config).start();
    assert!(broker.log().contains(advice), "{}", broker.log());
    assert_eq!(broker.refuse(&Connect::v5("c")), NOT_AUTHORIZED);
    let add: Vec<_> = advice
        .split(' ')
        .skip(1)
        .chain(["--publish", "open"])
        .collect();
    assert_eq!(Api::of(&broker).cli(&add, "").code, 0);
    let mut client = broker.connect(&Connect::v5("c"));
    assert_eq!(
        [publish(&mut client, "open"), publish(&mut client, "other")],
        [0, NOT_AUTHORIZED]
    );
    assert_eq!(
        run_cli(
            &[&add[..], &["--file", file.to_str().unwrap()]].concat(),
            ""
        )
        .code,
        0
    );
    assert!(
        fs::read_to_string(&file)
            .unwrap()
            .contains("password = \"none\"")
    );
    assert!(!check(folder.path(), &config).stderr.contains(advice));
}
