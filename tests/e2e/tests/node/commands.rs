//! What holds for all commands: they use the API, and have completion and man pages.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use bifrust_e2e::broker::{bifrust, run_cli, run_command};
use bifrust_e2e::{Api, Broker, Connect, Version};
use tempfile::TempDir;

/// Commands that concern no running node, speak MQTT, or need no operation of the API.
const LOCAL: &[&str] = &[
    "backup list",
    "backup verify",
    "health",
    "init",
    "certificate",
    "start",
    "pub",
    "sub",
    "bench",
    "config",
    "import",
    "context",
    "login",
    "logout",
    "doctor",
    "demo",
    "completion",
    "man",
];

/// A call of each other command, and its exit code on a node without a cluster.
const CALLS: &[(&str, &str, i32)] = &[
    ("status", "", 0),
    ("dashboard", "", 0),
    ("tenant create", "acme", 0),
    ("tenant set", "acme --quota TotalConnections=5", 0),
    ("tenant show", "acme", 0),
    ("tenant list", "", 0),
    ("tenant suspend", "acme", 0),
    ("tenant resume", "acme", 0),
    (
        "user add",
        "--tenant acme --user a --password-file key --all-topics",
        0,
    ),
    ("user list", "", 0),
    ("user old-passwords", "--tenant acme", 0),
    ("user rights", "--tenant acme --user a", 0),
    ("user export", "--tenant acme --with-hashes users.csv", 0),
    ("user import", "--tenant acme users.csv", 0),
    ("user remove", "--tenant acme --user a", 0),
    ("key create", "k --role viewer", 0),
    ("key list", "", 0),
    ("plan set", "default --adjustable MaxInflight", 0),
    ("plan list", "", 0),
    ("plan show", "default", 0),
    ("tenant adjust", "acme --setting MaxInflight=5", 0),
    ("plan delete", "default", 0),
    ("tenant proof-name", "acme", 0),
    ("tenant reencrypt", "", 0),
    ("audit", "", 0),
    ("chain set", "password", 0),
    ("chain show", "", 0),
    ("chain delete", "", 0),
    ("host set", "a.test", 0),
    ("host list", "", 0),
    ("host show", "a.test", 0),
    ("host delete", "a.test", 0),
    ("ca set", "a.test", 1),
    ("ca list", "", 0),
    ("ca show", "a.test", 1),
    ("ca delete", "a.test", 1),
    (
        "authenticator set",
        "a.test --kind jwt --secret-file key --publish a --subscribe a",
        0,
    ),
    ("authenticator list", "", 0),
    ("authenticator show", "a.test", 0),
    ("authenticator delete", "a.test", 0),
    ("sink set", "a.test --kind topic", 0),
    ("sink list", "", 0),
    ("sink show", "a.test", 0),
    ("sink delete", "a.test", 0),
    ("ban set", "a.test --user eve", 0),
    ("ban list", "", 0),
    ("ban show", "a.test", 0),
    ("ban delete", "a.test", 0),
    ("role set", "a --publish a/%u", 0),
    ("role list", "", 0),
    ("role show", "a", 0),
    ("role delete", "a", 0),
    ("key delete", "k", 0),
    ("console", "--tenant acme", 0),
    ("auth test", "--user a --password-file key", 0),
    ("get", "", 0),
    ("apply", "-f state.toml", 0),
    ("diff", "-f state.toml", 0),
    ("client list", "", 0),
    ("client show", "c", 0),
    ("client create", "stored --subscribe a/#", 0),
    ("client queue", "stored", 0),
    ("client limit", "stored --max-messages 5", 0),
    ("group declare", "$share/g/a --keep 1h", 0),
    ("group allow", "$share/g/a --min-qos 1", 0),
    ("group rules", "", 0),
    ("group peek", "$share/g/a", 0),
    ("group pause", "$share/g/a", 0),
    ("group resume", "$share/g/a", 0),
    ("group rewind", "$share/g/a --to start --yes", 0),
    ("group list", "", 0),
    ("group show", "$share/g/a", 0),
    ("group set-aside", "$share/g/a", 0),
    ("group requeue", "$share/g/a", 0),
    ("group purge", "$share/g/a --yes", 0),
    ("group delete", "$share/g/a --yes", 0),
    ("subscription add", "c a/#", 0),
    ("subscription list", "", 0),
    ("subscription remove", "c a/#", 0),
    ("retained set", "t -m 1", 0),
    ("retained list", "", 0),
    ("retained count", "", 0),
    ("retained get", "t", 0),
    ("backup", "--to backup", 0),
    ("retained delete", "t", 0),
    ("restore", "--from backup --tenant dev", 0),
    ("trace", "--client c --for 1s", 0),
    ("explain client", "c", 0),
    ("explain message", "--topic t --to c", 0),
    ("client kick", "c", 0),
    ("usage show", "", 0),
    ("usage export", "", 0),
    ("tenant delete", "acme --yes", 0),
    ("cluster status", "", 1),
    ("cluster check", "", 1),
    ("cluster repair", "--keep ab --yes", 1),
    ("cluster recover", "--dry-run", 1),
    ("cluster drain", "", 1),
    ("cluster rebalance", "--dry-run", 1),
    ("cluster resume", "", 1),
    ("cluster leave", "", 1),
    ("cluster replicas", "3", 1),
    ("cluster split", "sessions --tenant dev", 1),
    ("cluster evict", "ab", 1),
];

/// The commands without further subcommands, as the help lists them.
fn commands(parent: &[&str]) -> BTreeSet<String> {
    let help = run_cli(&[parent, &["--help"]].concat(), "").stdout;
    // The help of the program has a heading for each task instead of "Commands:".
    let is_heading = |line: &str| line == "Commands:" || parent.is_empty() && line.ends_with(':');
    let lines = help.lines().skip_while(|line| !is_heading(line));
    let lines = lines.take_while(|line| !line.is_empty() || parent.is_empty());
    let lines = lines.take_while(|line| *line != "Options:");
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split_whitespace().next());
    let below = names.filter(|name| *name != "help");
    let all: BTreeSet<_> = below
        .flat_map(|name| commands(&[parent, &[name]].concat()))
        .collect();
    if all.is_empty() {
        [parent.join(" ")].into()
    } else {
        all
    }
}

#[test]
fn every_command_for_a_running_node_works_with_only_a_key_and_documented_operations() {
    for command in commands(&[]) {
        let is_local = command
            .split(' ')
            .next()
            .is_some_and(|first| LOCAL.contains(&first));
        let is_local = is_local || LOCAL.contains(&command.as_str());
        let is_called = CALLS.iter().any(|(called, ..)| *called == command);
        assert!(is_local || is_called, "add `{command}` to one of the lists");
    }
    let place = TempDir::new().expect("a folder");
    let key_file = place.path().join("tenants.key");
    fs::write(&key_file, "k".repeat(32)).expect("our own");
    let config = format!("[self_service]\nenabled = true\nkey_file = {key_file:?}\n");
    let broker = Broker::builder().nodes(1).config(config).start();
    let _client = broker.connect(&Connect::new(Version::V5, "c"));
    fs::write(
        place.path().join("key"),
        Api::of(&broker).create_key("admin", None),
    )
    .expect("our own");
    fs::write(place.path().join("state.toml"), "[tenants.other]\n").expect("our own");
    // Only requests for operations of the OpenAPI document are counted.
    let requests = |outcome| {
        broker.metric(&format!(
            "bifrust_api_requests_total{{outcome=\"{outcome}\"}}"
        ))
    };
    for (command, rest, code) in CALLS {
        let outcome = if *code == 0 { "done" } else { "invalid" };
        let before = requests(outcome);
        let mut call = Command::new(bifrust());
        call.current_dir(place.path())
            .args(command.split(' '))
            .args(rest.split_whitespace());
        call.args(["--api", &broker.api().to_string(), "--api-key-file", "key"]);
        let output = run_command(&mut call, "");
        assert_eq!(output.code, *code, "{command}: {output:?}");
        assert!(requests(outcome) > before, "{command}");
    }
    assert_eq!(
        broker.log().matches("from=\"socket\"").count(),
        1,
        "only for the key"
    );
}

#[test]
fn each_command_has_a_man_page() {
    let place = TempDir::new().expect("a folder");
    let folder = place.path().join("man1");
    assert_eq!(
        run_cli(&["man", "--to", &folder.display().to_string()], "").code,
        0
    );
    for command in commands(&[]) {
        let page = folder.join(format!("bifrust-{}.1", command.replace(' ', "-")));
        let text = fs::read_to_string(page).unwrap_or_default();
        assert!(text.contains(".SH SYNOPSIS"), "{command}");
    }
}

#[test]
fn bash_completes_verbs_and_flags() {
    let complete = |words: &str, last: &str| {
        let script = run_cli(&["completion", "bash"], "").stdout
            + &format!(
                "COMP_WORDS=({words} {last}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
                 _bifrust bifrust {last} \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[*]}}\""
            );
        run_command(&mut Command::new("bash"), &script).stdout
    };
    assert_eq!(complete("bifrust client", "k"), "kick\n");
    assert_eq!(complete("bifrust client kick", "--end"), "--end-session\n");
}
