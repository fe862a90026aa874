//! The pages on moving from other brokers name only commands, keys, quotas and operations that exist.

use std::fs;
use std::path::Path;

use bifrust_e2e::broker::run_cli;

use crate::import::assert_has;

const SECTIONS: [&str; 8] = [
    "settings.",
    "listen.",
    "listeners.",
    "api.",
    "limits.",
    "sys.",
    "log.",
    "cluster.",
];

fn page(name: &str) -> String {
    fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../docs")
            .join(name),
    )
    .expect(name)
}

fn check_command(command: &str) {
    let words = command
        .split(' ')
        .take_while(|word| word.starts_with(char::is_lowercase));
    let help = run_cli(&words.chain(["--help"]).collect::<Vec<_>>(), "");
    assert_eq!(help.code, 0, "bifrust {command}: {help:?}");
    assert_has(
        &help.stdout,
        &command
            .split(' ')
            .filter(|word| word.starts_with('-'))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn what_the_pages_name_exists() {
    let keys = run_cli(&["config", "keys"], "").stdout;
    let mut checked = 0;
    for name in [
        "getting-started/from-mosquitto.md",
        "getting-started/from-emqx.md",
        "getting-started/from-bifromq.md",
    ] {
        for line in page(name).lines() {
            // The first column of a table has the names of the other broker, or the flags of the import.
            let (first, ours) = line
                .strip_prefix("| ")
                .and_then(|row| row.split_once(" | "))
                .unwrap_or(("", line));
            if let Some(flag) = first.strip_prefix("`--") {
                check_command(&format!(
                    "import mosquitto --{}",
                    flag.trim_end_matches('`')
                ));
            }
            for code in ours.split('`').skip(1).step_by(2) {
                if let Some(command) = code.strip_prefix("bifrust ") {
                    check_command(command);
                } else if SECTIONS.iter().any(|section| code.starts_with(section)) {
                    assert!(
                        keys.lines().any(|key| key == code),
                        "{name}: there is no key {code}"
                    );
                } else if code.starts_with("Total") {
                    assert_has(
                        &page("tenants-and-security/quotas.md"),
                        &[&format!("| `{code}` |")],
                    );
                } else if code.contains(" /v1/") {
                    assert_has(
                        &page("reference/api-operations.md"),
                        &[&format!("| `{code}` |")],
                    );
                } else {
                    continue;
                }
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "only {checked} names were found");
}
