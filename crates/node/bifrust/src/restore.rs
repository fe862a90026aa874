//! `bifrust restore`, without `--tenant`.

use std::process::ExitCode;
use std::time::Instant;

use bifrust_kv::backup::EXCERPT_KEYSPACE;
use bifrust_kv::backup::RestoreError::UnknownKeyspace;
use bifrust_node::{RestoreError, StartError, Users, WithoutRules};

use crate::arguments::RestoreArguments;
use crate::backup::progress::{TOLD_EVERY, in_words};
use crate::backup::stored;

pub(crate) fn run(arguments: &RestoreArguments) -> anyhow::Result<ExitCode> {
    let config = arguments.sources()?.load()?.config;
    let (name, mut from) = stored::open(&arguments.backup, || arguments.sources())?;
    let had_users_file = config.auth.file.exists();
    let mut told = Instant::now();
    let restored = bifrust_node::restore(&config, &mut *from, arguments.all_topics, |totals| {
        if told.elapsed() >= TOLD_EVERY {
            told = Instant::now();
            eprintln!("{} so far", in_words(totals));
        }
    });
    let restored = restored.map_err(|error| match error {
        // The exit code is the same as for a start with such a folder.
        RestoreError::Folder(error) => anyhow::Error::new(StartError::from(error)),
        RestoreError::Backup(UnknownKeyspace(it)) if it == EXCERPT_KEYSPACE => anyhow::anyhow!(
            "{name} has only one tenant; restore it into a running node with --tenant NAME --all"
        ),
        RestoreError::Backup(error) => anyhow::Error::new(error).context(name),
        error => anyhow::Error::new(error),
    })?;
    eprintln!(
        "{}: {} of node {}, for the new node {}",
        config.data.display(),
        in_words(restored.totals),
        restored.backup.node,
        restored.node.node_id,
    );
    let users = config.auth.file.display();
    match restored.users {
        Users::Restored if had_users_file => {
            eprintln!("{users} already has the users of the backup, and was not changed")
        }
        Users::Restored => eprintln!("{users}: restored the users file"),
        Users::Kept => {
            eprintln!("{users} exists and was not changed: the users in the backup may differ")
        }
        Users::None => {
            eprintln!("the backup has no users file; only users in its registry can connect")
        }
    }
    for warning in restored.warnings {
        eprintln!("warning: {}", crate::escape::printable(&warning));
    }
    let remedy = match arguments.all_topics {
        true => "--all-topics opens no user while the config has auth.deny_without_rules",
        false => "a restore with --all-topics opens all of them",
    };
    list_without_rules(&restored.without_rules, remedy);
    eprintln!("the config and certificates are not in a backup: copy them yourself");
    Ok(ExitCode::SUCCESS)
}

/// `remedy` says how to open all of them at once.
pub(crate) fn list_without_rules(all: &[WithoutRules], remedy: &str) {
    for one in all {
        let outcome = match one.gets_all_topics {
            true => "gets the rules for all topics",
            false => "may use no topic",
        };
        let name = crate::escape::printable(&one.name);
        eprintln!("{name} has no rules in the backup, and {outcome}");
    }
    if all.iter().any(|it| !it.gets_all_topics) {
        eprintln!(
            "give them rules with `bifrust user add --keep-password` and `bifrust ca set`; {remedy}"
        );
    }
}
