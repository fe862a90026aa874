//! `BIFRUST_FIRST_USER`. The tests of compose files and of the chart use it in clusters.

use std::fs;
use std::process::Command;

use bifrust_e2e::broker::{Builder, bifrust, run_cli, run_command};
use bifrust_e2e::{Api, Broker, Connect};
use tempfile::TempDir;

const USER: &str = "BIFRUST_FIRST_USER";
const PASSWORD: &str = "BIFRUST_FIRST_PASSWORD";
const FILE: &str = "BIFRUST_FIRST_PASSWORD_FILE";

/// CONNACK of MQTT 5 for a wrong user name or password.
const WRONG_LOGIN: u8 = 0x86;

fn node() -> Builder {
    Broker::builder().nodes(1).strict()
}

fn login(user: &str, password: &str) -> Connect {
    Connect::v5("c").user(user).password(password)
}

#[test]
fn the_first_user_is_added_once_and_keeps_a_later_password() {
    let config = "[tenants]\nmust_exist = true\n";
    let node = node().config(config).env(USER, "acme/alice");
    let mut broker = node.env(PASSWORD, "s3cret one").env(FILE, "").start();
    broker.connect(&login("acme/alice", "s3cret one"));
    assert_eq!(broker.refuse(&login("alice", "s3cret one")), WRONG_LOGIN);
    let changed = Api::of(&broker).cli(&["user", "add", "--user", "acme/alice"], "two");
    assert_eq!(changed.stdout, "changed acme/alice\n", "{changed:?}");

    broker.kill();
    broker.restart();
    broker.connect(&login("acme/alice", "two"));
    let log = broker.log();
    assert_eq!(log.matches("added the first user acme/alice").count(), 1);
    assert_eq!(log.matches("its password are not applied").count(), 1);
    assert!(
        !log.contains("s3cret") && !log.contains("no user yet"),
        "{log}"
    );
}

#[test]
fn a_user_in_the_users_file_prevents_the_first_user() {
    let place = TempDir::new().expect("a folder");
    let file = place.path().join("users.toml").display().to_string();
    let added = run_cli(
        &[
            "user",
            "add",
            "--file",
            &file,
            "--user",
            "bob",
            "--all-topics",
        ],
        "his",
    );
    assert_eq!(added.code, 0, "{added:?}");
    let node = node().env("BIFRUST__AUTH__FILE", file);
    let broker = node.env(USER, "alice").env(PASSWORD, "hers").start();
    broker.connect(&login("bob", "his"));
    assert_eq!(broker.refuse(&login("alice", "hers")), WRONG_LOGIN);
}

#[test]
fn the_password_file_may_be_as_editors_save_it() {
    let place = TempDir::new().expect("a folder");
    let file = place.path().join("password");
    let utf16 = "\u{feff}pässword\r\n".encode_utf16();
    let utf16: Vec<u8> = utf16.flat_map(u16::to_le_bytes).collect();
    for content in ["pässword\n".as_bytes(), &utf16] {
        fs::write(&file, content).expect("our own");
        let node = node().env(FILE, file.display().to_string());
        let broker = node.env(USER, "alice").start();
        broker.connect(&login("alice", "pässword"));
    }
}

#[test]
fn incomplete_or_invalid_variables_are_config_errors() {
    let cases: [(&[(&str, &str)], &str); 8] = [
        (&[(USER, "a"), (PASSWORD, "")], "USER: needs a password"),
        (&[(PASSWORD, "s3cret")], "PASSWORD: needs a user name"),
        (
            &[(USER, "a"), (PASSWORD, "s3cret"), (FILE, "f")],
            "is set too",
        ),
        (&[(USER, "a"), (FILE, "missing")], "missing cannot be read"),
        (
            &[(USER, "a"), (FILE, "empty")],
            "must have 1 to 65535 bytes",
        ),
        (&[(USER, "a"), (FILE, "long")], "must have 1 to 65535 bytes"),
        (&[(USER, "a b/c"), (PASSWORD, "s3cret")], "expected NAME or"),
        (&[(USER, "acme/"), (PASSWORD, "s3cret")], "expected NAME or"),
    ];
    let place = TempDir::new().expect("a folder");
    let long = "x".repeat(1 << 20);
    for (name, text) in [("b.toml", "data = \"d\""), ("empty", "\n"), ("long", &long)] {
        fs::write(place.path().join(name), text).expect("our own");
    }
    for (variables, expected) in cases {
        let mut check = Command::new(bifrust());
        check
            .current_dir(place.path())
            .args(["config", "check", "b.toml"]);
        let output = run_command(check.envs(variables.iter().copied()), "");
        assert_eq!(output.code, 2, "{variables:?}: {output:?}");
        assert!(output.stderr.contains(expected), "{output:?}");
        assert!(!output.stderr.contains("s3cret"), "{output:?}");
    }
}
