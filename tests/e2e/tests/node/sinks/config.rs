//! Mistakes in `[[sinks]]` and `[otlp]`.

use std::fs;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::run_cli;
use tempfile::TempDir;

#[test]
fn mistakes_are_named_with_their_line_and_a_remedy() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("b.toml");
    fs::write(folder.path().join("two"), "hush\nhush\n").unwrap();
    let hook = "kind = 'webhook'\nurl = 'http://127.0.0.1:9/'";
    for (sink, expected) in [
        (
            "kind = 'stdout'\ntypes = ['CLIENT_CONECTED']",
            ":3: sinks.0.types: \"CLIENT_CONECTED\" is not an event type; did you mean \"CLIENT_CONNECTED\"?",
        ),
        ("kind = 'stdout'\ntypes = []", ":3: sinks.0.types: is empty"),
        (
            "kind = 'stdout'\ntenants = ['a b']",
            ":3: sinks.0.tenants: ",
        ),
        (
            "kind = 'stdout'\npath = 'x'",
            ":3: sinks.0.path: is only for sinks of kind \"file\"",
        ),
        (
            "kind = 'stdout'\n[[sinks]]\nkind = 'stdout'",
            ":3: sinks.1: has the same destination",
        ),
        (
            &format!("{hook}\n[[sinks]]\n{hook}"),
            ":4: sinks.1: an earlier sink is also named \"webhook\"",
        ),
        ("path = 'x'", ":1: sinks.0: has no kind"),
        ("kind = 'file'", ":1: sinks.0: has no path"),
        (
            "kind = 'webhook'\nurl = 'example.com'",
            ":3: sinks.0.url: the URL must start with http",
        ),
        (
            &format!("{hook}\ntoken_file = 'none'"),
            "none cannot be read",
        ),
        (
            &format!("{hook}\nsecret_file = 'two'"),
            ":4: sinks.0.secret_file: the file has 2 lines",
        ),
        (
            &format!("{hook}\nheaders_file = 'two'"),
            "line 1 of the file is not a header",
        ),
        (
            "kind = 'topic'\n[otlp]\nurl = 'http://127.0.0.1:9/v1/traces'",
            ":4: otlp.url: ends with /v1/traces",
        ),
    ] {
        fs::write(&path, format!("[[sinks]]\n{sink}\n")).unwrap();
        let output = run_cli(&["config", "check", path.to_str().unwrap()], "");
        let said = output.stdout + &output.stderr;
        assert!(
            output.code == 2 && said.contains(expected),
            "{sink}\n{said}"
        );
        assert!(!said.contains("hush"), "{said}");
    }
}

#[test]
fn the_config_is_shown_without_secrets_and_can_be_read_again() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("b.toml");
    fs::write(folder.path().join("token"), "hush").unwrap();
    let config = "[[sinks]]\nkind = 'webhook'\nurl = 'http://127.0.0.1:9/'\ntoken_file = 'token'\n\
                  types = ['default', 'drops']\n[otlp]\nurl = 'http://127.0.0.1:9/?key=hush'\n";
    fs::write(&path, config).unwrap();
    let show = || run_cli(&["config", "show", "--config", path.to_str().unwrap()], "");
    let shown = show().stdout;
    assert!(
        shown.contains("/token\"") && !shown.contains("hush"),
        "{shown}"
    );
    fs::write(&path, shown).unwrap();
    assert!(show().stdout.contains("types = \"default,drops\""));

    fs::write(&path, config.replacen(":9/", ":9/hooks/hush", 1)).unwrap();
    let shown = show().stdout;
    assert!(
        shown.contains("webhook") && !shown.contains("hush"),
        "{shown}"
    );
}

#[test]
fn a_file_that_cannot_be_written_stops_the_start() {
    let config = "[[sinks]]\nkind = 'file'\npath = 'missing/events'\n";
    let (status, log) = Broker::builder().config(config).run_to_end();
    assert_eq!(status.code(), Some(2), "{log}");
    assert!(
        log.contains("missing/events") && log.contains("check that the folder exists"),
        "{log}"
    );
}
