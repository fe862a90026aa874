//! Follows the tutorial. The test is here because the tutorial ends with the connector and PostgreSQL.

use bifrust_e2e::localhost;
use bifrust_e2e::page::{Page, logs, run_script};

use crate::connector::PROGRAM;
use crate::servers::Postgres;

/// Spells out the default addresses in a command, so that the test can replace them with unused ones.
fn with_addresses(line: &str) -> String {
    let is_client = line.starts_with("bifrust pub ") || line.starts_with("bifrust sub ");
    if is_client && !line.contains(" -h ") {
        return format!("{line} -h 127.0.0.1");
    }
    line.replace(
        "--dev",
        "--dev --tcp 127.0.0.1:1883 --ws 127.0.0.1:8083 --api 127.0.0.1:8091",
    )
}

#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    let page = Page::read("docs/getting-started/tutorial.md");
    let postgres = Postgres::start();
    let socket = postgres.process.folder().to_str().unwrap();
    let port = postgres.address.port().to_string();
    let network = format!("127.{}.{}.", fastrand::u8(2..=250), fastrand::u8(2..=250));
    let commands = page.blocks("sh run").concat();
    let lines: Vec<String> = commands.lines().map(with_addresses).collect();
    let script = format!("exec 2>&1\n{}\n", lines.join("\n"))
        .replace("127.0.0.", &network)
        .replace("bifrust-connect", PROGRAM)
        .replace(
            "[source]",
            &format!("metrics.address = \"{}\"\n[source]", localhost::reserve()),
        )
        .replace(
            "/var/run/postgresql",
            &format!("{socket}&port={port}&user=postgres"),
        );
    let api = format!("{network}1:8091");
    let variables = [
        ("BIFRUST_API", api.as_str()),
        ("PGHOST", socket),
        ("PGPORT", port.as_str()),
        ("PGUSER", "postgres"),
    ];
    let work = tempfile::tempdir().unwrap();
    let output = run_script(&script, work.path(), &variables);
    assert_eq!(output.code, 0, "{}\n{}", output.stdout, logs(work.path()));

    let shown = page.blocks("text").concat();
    assert!(!shown.is_empty());
    let mut printed = output.stdout.lines();
    for expected in shown.lines().filter(|line| *line != "...") {
        let is_printed = printed.any(|line| line.trim_end() == expected);
        assert!(is_printed, "{expected:?} is missing in:\n{}", output.stdout);
    }
}
