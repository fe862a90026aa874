//! Tests the commands in the docs. The blocks that are marked `sh run` run in order, and start their own nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bifrust_e2e::page::Page;
use bifrust_pauses::unless_paused;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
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
    let output = Page::read("docs/tenants-and-security/auth-certificates.md").run("127.0.3.");
    assert_eq!(
        output.stdout, "added acme/pump-7\nbifrust.toml: ok\non\n",
        "{output:?}"
    );
    let refused = output.stderr.lines().last().unwrap_or_default();
    assert!(refused.contains("CertificateRevoked"), "{output:?}");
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
