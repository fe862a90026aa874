//! Certificate files in the forms that people create and save, with a running broker.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use bifrust_e2e::authority::{Authority, Issued, Subject};
use bifrust_e2e::broker::{Output, run_cli, run_command};
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Broker, Carrier, Client, Connect, Version, tools};
use tempfile::TempDir;

/// Starts a broker with a TLS listener that has this certificate and key, and the options in
/// `more`.
fn listener(cert: &Path, key: &Path, more: &str) -> Broker {
    Carrier::none_is_asked_for();
    let config = format!(
        "[[listeners]]\nkind = \"tls\"\naddress = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n{more}\n"
    );
    Broker::builder().config(config).start()
}

fn is_let_in(broker: &Broker, device: &Issued) -> bool {
    let options = Options {
        identity: Some(device),
        ..Options::default()
    };
    let stream = TcpStream::connect(broker.tls()).expect("accepts");
    let secure = Secure::try_open(stream, &options).expect("the handshake succeeds");
    Client::over(Box::new(secure), Version::V5).greet(&Connect::v5("device")) == 0
}

#[test]
fn devices_of_all_authorities_get_in_however_their_file_was_saved() {
    let folder = TempDir::with_prefix("bifrust-files-").expect("a folder");
    let path = folder.path();
    let (cert, key) = Authority::of_servers().of_localhost().write(path, "server");
    let authorities = [Authority::new("first"), Authority::new("second")];
    let devices = authorities.each_ref().map(|authority| {
        authority.issue(&Subject {
            common_name: "device",
            ..Subject::default()
        })
    });
    let [first, second] = authorities.map(|authority| authority.pem());
    for saved in [
        format!("\u{feff}{first}{second}"),
        format!("{}{second}", first.trim_end()),
        format!("{first}\u{feff}{second}").replace("BEGIN ", "BEGIN X509 "),
    ] {
        let ca = path.join("ca.pem");
        fs::write(&ca, saved).expect("written");
        let broker = listener(&cert, &key, &format!("client_ca = {ca:?}"));
        assert!(devices.iter().all(|device| is_let_in(&broker, device)));
    }
}

/// A file that the script `make` of the crate `tls-files` has created.
fn made(name: &str) -> PathBuf {
    let files = "../../crates/platform/tls-files/tests/files";
    Path::new(env!("CARGO_MANIFEST_DIR")).join(files).join(name)
}

#[test]
fn expired_revocation_lists_are_counted_until_they_are_replaced() {
    let folder = TempDir::with_prefix("bifrust-files-").expect("a folder");
    let (cert, key) = (Authority::of_servers().of_localhost()).write(folder.path(), "server");
    let list = folder.path().join("list.pem");
    fs::copy(made("expired.crl.pem"), &list).expect("copied");
    let clients = format!("client_ca = {:?}\nclient_crl = {list:?}", made("a.pem"));
    let broker = listener(&cert, &key, &clients);
    let expired = "bifrust_tls_revocation_lists_expired";
    broker.wait_metric(expired, 1.0);
    let log = broker.log();
    assert!(
        log.contains("the revocation list of CN=a expired on"),
        "{log}"
    );
    fs::copy(made("current.crl.pem"), &list).expect("copied");
    broker.wait_metric(expired, 0.0);
}

/// Runs a script with `openssl` in the folder, and returns what it prints.
fn openssl(folder: &TempDir, script: &str) -> String {
    tools::require_programs(&["openssl"]);
    let mut bash = Command::new("bash");
    bash.args(["-euc", script]).current_dir(folder.path());
    let output = run_command(&mut bash, "");
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

fn publish(broker: &Broker, more: &[&str]) -> Output {
    let url = format!("mqtts://localhost:{}", broker.tls().port());
    let command = ["pub", "-L", &url, "-t", "t", "-m", "x"];
    run_cli(&[&command[..], more].concat(), "")
}

#[test]
fn a_broker_shows_a_certificate_of_version_1() {
    let folder = TempDir::with_prefix("bifrust-files-").expect("a folder");
    // The usual commands of guides, which request no extensions.
    let script = "new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl req -new $new -keyout ca.key -out request.pem -subj /CN=authority
        openssl x509 -req -in request.pem -signkey ca.key -days 1 -out ca.pem
        openssl req -new $new -keyout server.key -out request.pem -subj /CN=localhost
        openssl x509 -req -in request.pem -CA ca.pem -CAkey ca.key -set_serial 1 -days 1 -out server.pem";
    openssl(&folder, script);
    let file = |name| folder.path().join(name);
    let broker = listener(&file("server.pem"), &file("server.key"), "");
    let address = broker.tls();
    let check = format!(
        "openssl s_client -connect {address} -CAfile ca.pem -verify_hostname localhost -verify_return_error"
    );
    let shown = openssl(&folder, &check);
    assert!(shown.contains("Verify return code: 0 (ok)"), "{shown}");
    // `bifrust pub` cannot check this certificate, and prints the command that creates one that it can check.
    let ca = file("ca.pem").display().to_string();
    let refused = publish(&broker, &["--cafile", &ca]);
    assert_eq!(refused.code, 1, "{refused:?}");
    let why = "the broker's certificate is of X.509 version 1";
    assert!(refused.stderr.contains(why), "{}", refused.stderr);
    assert_eq!(publish(&broker, &["--insecure"]).code, 0);
    let from = refused.stderr.find("openssl req").expect("a command");
    let until = refused.stderr.find("SERVER.pem").expect("its last word");
    let command = refused.stderr[from..until].replace("HOST", "localhost");
    let command = command.replace("SERVER", "server").replace("CA.", "ca.");
    openssl(&folder, &format!("{command} server.pem"));
    broker.wait_metric("bifrust_tls_reloads_total{outcome=\"taken\"}", 1.0);
    let sent = publish(&broker, &["--cafile", &ca]);
    assert_eq!(sent.code, 0, "{}", sent.stderr);
}

#[test]
fn an_authority_of_version_1_counts_in_cafile() {
    let folder = TempDir::with_prefix("bifrust-files-").expect("a folder");
    // The broker sends its authority too.
    let script = "new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl req -new $new -keyout ca.key -out request.pem -subj /CN=authority
        openssl x509 -req -in request.pem -signkey ca.key -days 1 -out ca.pem
        openssl req -x509 -config /dev/null $new -CA ca.pem -CAkey ca.key -days 1 \
            -keyout server.key -out server.pem -subj /CN=broker \
            -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE
        cat ca.pem >> server.pem";
    openssl(&folder, script);
    let file = |name| folder.path().join(name);
    let broker = listener(&file("server.pem"), &file("server.key"), "");
    let refused = publish(&broker, &[]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("with --cafile"), "{refused:?}");
    let ca = file("ca.pem").display().to_string();
    let sent = publish(&broker, &["--cafile", &ca]);
    assert_eq!(sent.code, 0, "{}", sent.stderr);
}
