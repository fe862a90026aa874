//! What management commands print for strange names, against a scripted node.

#![allow(clippy::unwrap_used)] // helpers of tests

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

const STRANGE: &str = "a\n\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e}\"b";
const SHOWN: &str = r#"a\n\u{1b}[2J\u{7f}\u{9b}\u{2028}\u{202e}"b"#;

/// Runs a command against a node that gives the same answer to every request. Returns stdout and stderr, which must be
/// printable ASCII.
fn run(command: &str, status: u16, answer: &Value) -> (String, String) {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = node.local_addr().unwrap().to_string();
    let answer = answer.to_string();
    std::thread::spawn(move || {
        for stream in node.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let head = stream.by_ref().lines().map(Result::unwrap);
            let head: Vec<_> = head.take_while(|line| !line.is_empty()).collect();
            let length = (head.iter()).find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            let length = answer.len();
            let head =
                format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}");
            write!(stream.get_mut(), "{head}\r\n\r\n{answer}").unwrap();
        }
    });
    let output = Command::new(env!("CARGO_BIN_EXE_bifrust"))
        .args(command.split(' '))
        .args(["--api", &address])
        .env("BIFRUST_API_KEY", "key")
        .output()
        .unwrap();
    assert_eq!(
        output.status.success(),
        status == 200,
        "{command}: {output:?}"
    );
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    let is_plain = |char| matches!(char, '\n' | ' '..='~');
    assert!(
        out.chars().chain(err.chars()).all(is_plain),
        "{command}: {out:?} {err:?}"
    );
    (out, err)
}

/// Checks that `get` prints a user in both formats. Types, unlike `Value`, read every name back.
fn assert_get_prints(name: &str) {
    type Table<T> = BTreeMap<String, T>;
    type State = Table<Table<Table<Table<Table<Vec<String>>>>>>;
    let state = json!({"tenants": {"acme": {"users": {name: {"publish": [name]}}}}});
    let read: State = toml::from_str(&run("get", 200, &state).0).unwrap();
    assert_eq!(json!(read), state);
    let read: State = serde_json::from_str(&run("get -o json", 200, &state).0).unwrap();
    assert_eq!(json!(read), state);
}

#[test]
fn get_prints_users_with_names_that_libraries_reserve() {
    assert_get_prints("$serde_json::private::RawValue");
    assert_get_prints("$serde_json::private::Number");
    assert_get_prints("$__toml_private_datetime");
    assert_get_prints("$__serde_spanned_private_start");
}

#[test]
fn get_escapes_special_characters_and_loses_none() {
    assert_get_prints(STRANGE);
    assert_get_prints("between single quotes: \"\u{202e}");
}

#[test]
fn people_see_escapes_and_programs_get_the_text() {
    // One answer with the fields of every type that these commands read.
    let time = "2030-01-01T00:00:00Z";
    let item = json!({"name": STRANGE, "client_id": STRANGE, "topic": STRANGE, "text": STRANGE, "tenant": "acme",
        "scram": false, "connected": true, "persistent": false, "connected_at": time, "session_expiry_seconds": 0,
        "queued_messages": 0, "in_flight_messages": 0, "qos": 0, "payload_bytes": 1, "publisher": "p",
        "published_at": time, "level": "ok", "code": "c", "at": time, "node": "n", "step": "received",
        "tenant_number": 1, "from": time, "to": time, "connects": 0, "connection_minutes": 0, "messages_in": 0,
        "bytes_in": 0, "messages_out": 0, "bytes_out": 0, "stored_byte_hours": 0, "api_bytes_out": 0,
        "webhook_bytes_out": 0, "auth_bytes_out": 0, "source": "registry", "hides_file_user": false,
        "differs_between_nodes": false, "origin": false, "dormant": false});
    let answer = json!({"items": [item], "findings": [item], "missing_nodes": [], "lost": 0, "id": "1",
        "remaining_seconds": 1});
    let in_json = r#""a\n\u001b[2J\u007f\u009b\u2028\u202e\"b""#;
    assert_eq!(serde_json::from_str::<String>(in_json).unwrap(), STRANGE);
    for command in [
        "user list",
        "client list",
        "retained list #",
        "explain client c",
        "trace --client c",
    ] {
        let (out, _) = run(&format!("{command} --tenant acme"), 200, &answer);
        assert!(out.contains(SHOWN), "{command}: {out}");
        let (out, _) = run(&format!("{command} --tenant acme -o json"), 200, &answer);
        assert!(out.contains(in_json), "{command}: {out}");
    }
    for command in ["user list --json", "usage export"] {
        let (out, _) = run(command, 200, &answer);
        assert!(out.contains(in_json), "{command}: {out}");
    }
}

#[test]
fn an_error_that_quotes_the_node_stays_within_its_line() {
    let (_, err) = run("get", 409, &json!({"detail": STRANGE}));
    assert_eq!(err, format!("error: {SHOWN}\n"));
}
