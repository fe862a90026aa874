//! Tests the commands in the docs. The blocks of the tour that are marked `sh run` are run in order, beside a node like
//! the one that README's first command starts. Blocks of other pages start their own nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bifrust_e2e::broker::{bifrust, run_command};
use bifrust_e2e::page::Page;
use bifrust_e2e::{Broker, Carrier, tools};
use bifrust_pauses::unless_paused;
use tempfile::TempDir;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn the_tour_works() {
    tools::require_programs(&["curl"]);
    Carrier::none_is_asked_for(); // the commands use TCP
    let broker = Broker::start();
    let home = TempDir::new().expect("a folder");
    let port = broker.tcp().port();
    // The tour names the default ports; this node has others.
    let wrapper = format!(
        "#!/bin/sh\ncommand=\"$1\"\nshift\ncase \"$command\" in\n\
         pub|sub|bench) exec '{0}' \"$command\" -p {port} \"$@\" ;;\n\
         *) exec '{0}' \"$command\" \"$@\" ;;\nesac\n",
        bifrust().display()
    );
    let path = home.path().join("bifrust");
    fs::write(&path, wrapper).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("our own file");
    let blocks = Page::read("docs/getting-started/tour.md").blocks("sh run");
    assert!(blocks.len() >= 5);
    let work = TempDir::new().expect("a folder");
    let search = std::env::var("PATH").expect("a PATH");
    for block in blocks {
        let script = block.replace("127.0.0.1:8091", &broker.api().to_string());
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", &script])
            .current_dir(work.path());
        bash.env("PATH", format!("{}:{search}", home.path().display()));
        bash.env("BIFRUST_API", broker.api().to_string());
        let output = run_command(&mut bash, "");
        assert_eq!(
            output.code, 0,
            "{block}\n{}\n{}",
            output.stdout, output.stderr
        );
        for expected in expectations(&block) {
            assert!(
                output.stdout.contains(expected),
                "{expected:?} of {block}\n{output:?}"
            );
        }
    }
}

#[test]
fn three_nodes_on_one_machine_are_one_broker() {
    // A node that does not answer for 200 ms is suspected and no longer alive.
    unless_paused(Duration::from_millis(200), || {
        let output = Page::read("docs/operating/cluster.md").run("127.0.1.");
        let count = |word| output.stdout.matches(word).count();
        let expected = (1, 3 + 2, 3);
        let found = (count("hello from node 1\n"), count("alive"), count("left"));
        assert_eq!(found, expected, "{}", output.stdout);
    });
}

#[test]
fn a_node_and_a_cluster_start_from_the_backups_of_another_node() {
    let output = Page::read("docs/operating/backup.md").run("127.0.2.");
    let expected =
        "kept for the worker\nany node may fail: the others have its data\nkept for the worker\n";
    assert_eq!(output.stdout, expected, "{output:?}");
}

#[test]
fn a_certificate_lets_its_device_in_until_it_is_revoked() {
    let output = Page::read("docs/operating/transports.md").run("127.0.3.");
    assert_eq!(
        output.stdout, "added acme/pump-7\nbifrust.toml: ok\non\n",
        "{output:?}"
    );
    let refused = output.stderr.lines().last().unwrap_or_default();
    assert!(refused.contains("CertificateRevoked"), "{output:?}");
}

/// What a block of the tour must print.
fn expectations(block: &str) -> &'static [&'static str] {
    match block {
        block if block.contains("kitchen") => &["sensors/kitchen 21.5\n"],
        block if block.contains("explain") => {
            &["\nworker ", "No subscription of the receiver matches"]
        }
        block if block.contains("worker") => &["first\nsecond\n"],
        block if block.contains("red/me") => &["hello, red\n"],
        block if block.contains("--json") => &["\"topic\":\"sensors/kitchen\""],
        block if block.contains("config check") => &["ok"],
        _ => &[],
    }
}

#[test]
fn the_links_of_the_top_pages_lead_somewhere() {
    for name in ["README.md", "CONTRIBUTING.md", "CHANGELOG.md"] {
        let text = fs::read_to_string(root().join(name)).expect("it is there");
        for link in text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', '#']).next())
        {
            assert!(
                link.starts_with("http") || root().join(link).exists(),
                "{name}: {link}"
            );
        }
    }
}
