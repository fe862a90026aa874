//! `bifrust restore --tenant`: sends what a backup has of one tenant to a running node.

use std::collections::BTreeMap;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_api::types::{Began, Group, GroupFields, RegistryRow, RegistryRows, RestoredItems};
use bifrust_model::TenantName;
use bifrust_node::{RestoredTenant, SelectError, Selection};
use bytes::Bytes;
use hyper::Method;

use crate::arguments::RestoreArguments;
use crate::backup::progress::{TOLD_EVERY, in_words};
use crate::backup::stored;
use crate::escape::printable;
use crate::manage::Client;

/// A request ends with the row of the registry that makes it larger than this.
const REQUEST_BYTES_FULL: usize = 256 << 10;

const INCOMPLETE: &str = "the tenant is only restored in part; run the command again";

pub(crate) fn run(arguments: &RestoreArguments, tenant: &TenantName) -> anyhow::Result<ExitCode> {
    if arguments.backup.from == Path::new("-") {
        bail!("--tenant reads the backup several times: use a file instead of stdin");
    }
    if arguments.all_topics && !arguments.all {
        bail!("--all-topics concerns users and CAs, which --tenant restores only with --all");
    }
    let (name, backup) = stored::open(&arguments.backup, || arguments.sources())?;
    let mut told = Instant::now();
    let selection = Selection::read(backup, tenant, |totals| {
        if told.elapsed() >= TOLD_EVERY {
            told = Instant::now();
            eprintln!("{} checked so far", in_words(totals));
        }
    });
    let selection = selection.with_context(|| name.clone())?;

    let node = arguments.remote.client_of_own_node()?;
    let [state, mut owned] = selection.registry_rows().with_context(|| name.clone())?;
    if !arguments.all {
        restore_data(&node, tenant, &selection, name)?;
        if !owned.is_empty() {
            eprintln!(
                "{} users, keys and objects were left out: --all restores them",
                owned.len()
            );
        }
        return Ok(ExitCode::SUCCESS);
    }
    let without_rules = selection.settle_rights(&mut owned, arguments.all_topics);
    let without_rules = without_rules.with_context(|| name.clone())?;
    // The settings decide how much a queue takes. Credentials come last, so that no client starts an empty session.
    restore_items(&node, tenant, &state)?;
    restore_data(&node, tenant, &selection, name)?;
    eprintln!(
        "tenant {tenant}: {} of {} users, keys and objects",
        restore_items(&node, tenant, &owned).context(INCOMPLETE)?,
        owned.len()
    );
    let remedy = "to open all of them, remove them and restore with --all-topics";
    crate::restore::list_without_rules(&without_rules, remedy);
    if node
        .get::<bifrust_api::types::Tenant>(&format!("tenants/{tenant}"), &[])?
        .suspended
    {
        eprintln!("the tenant is suspended; `bifrust tenant resume {tenant}` accepts its clients");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of rows that the registry now has.
fn restore_items(
    node: &Client,
    tenant: &TenantName,
    all: &[(Bytes, Bytes)],
) -> anyhow::Result<u64> {
    let (mut rows, mut bytes, mut restored) = (Vec::new(), 0, 0);
    for (number, (key, value)) in (1..).zip(all) {
        rows.push(RegistryRow {
            key: STANDARD.encode(key),
            value: STANDARD.encode(value),
        });
        bytes += key.len() + value.len();
        if bytes > REQUEST_BYTES_FULL || number == all.len() {
            let done: RestoredItems =
                node.post(&format!("tenants/{tenant}/restore"), &RegistryRows { rows })?;
            done.warnings
                .iter()
                .for_each(|it| eprintln!("warning: {}", printable(it)));
            (rows, bytes, restored) = (Vec::new(), 0, restored + done.restored);
        }
    }
    Ok(restored)
}

/// Restores sessions and retained messages. `name` is that of the file.
fn restore_data(
    node: &Client,
    tenant: &TenantName,
    selection: &Selection,
    name: String,
) -> anyhow::Result<()> {
    let mut told = Instant::now();
    let groups = selection.declared_groups().with_context(|| name.clone())?;
    let Began { id } = node.post(&format!("restore/{tenant}"), &())?;
    let read_groups = || {
        (!groups.is_empty())
            .then(|| declarations(node, tenant))
            .flatten()
    };
    let before = read_groups();
    let mut number = 0_u64;
    let mut send = |piece: &[u8]| -> anyhow::Result<RestoredTenant> {
        number += 1;
        let answer = node.bytes(Method::PUT, &format!("restore/{id}/{number}"), piece);
        let answer = answer.and_then(|bytes| node.json(&bytes));
        answer.context(INCOMPLETE)
    };
    let sent = selection.send(|piece| -> anyhow::Result<()> {
        let restored = send(&piece)?;
        if told.elapsed() >= TOLD_EVERY {
            told = Instant::now();
            eprintln!("{} so far", counted(&restored));
        }
        Ok(())
    });
    sent.map_err(|error| {
        if error.is::<SelectError>() {
            error.context(name)
        } else {
            error
        }
    })?;
    let restored = send(&[])?;
    eprintln!(
        "tenant {tenant}: {} of node {}",
        counted(&restored),
        selection.header().node
    );
    if restored.retained > 0 {
        eprintln!("the count of retained messages includes any that the broker already had");
    }
    let states = before.zip(read_groups());
    for filter in &groups {
        // A group from an interrupted restore exists too, but gets its limits only now.
        let is_left_out = states.as_ref().map(|(before, after)| {
            before.contains_key(filter) && before.get(filter) == after.get(filter)
        });
        let outcome = match is_left_out {
            Some(true) => "was left out: it exists",
            Some(false) => {
                "was restored; `bifrust group delete` removes it with its messages if it is not needed"
            }
            None => "was restored unless it existed",
        };
        eprintln!("the group {} {outcome}", printable(filter));
    }
    for line in left_out(&restored, selection.has_groups()) {
        eprintln!("{line}");
    }
    Ok(())
}

/// The tenant's declared groups by their filters; `None` if the caller cannot list them.
fn declarations(node: &Client, tenant: &TenantName) -> Option<BTreeMap<String, GroupFields>> {
    let path = format!("tenants/{tenant}/groups");
    let groups: Vec<Group> = node.list(&path, &[], None).ok()?;
    let declared = groups.into_iter().filter(|it| it.declared);
    Some(declared.map(|it| (it.filter, it.declaration)).collect())
}

fn amount(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn counted(restored: &RestoredTenant) -> String {
    format!(
        "{} with {} and {}, {}",
        amount(restored.sessions, "session"),
        amount(restored.subscriptions, "subscription"),
        amount(restored.messages, "queued message"),
        amount(restored.retained, "retained message")
    )
}

/// Why queued messages were left out. The node has one count for the queues of sessions and of groups.
fn why_not_queued(restored: &RestoredTenant, has_groups: bool) -> String {
    let of_session = "the session's queue is full (SessionInboxSize, SessionInboxBytes) or takes no QoS 0 (QoS0OfflineQueue)";
    let of_group = "the group still has its queue, and might deliver them twice. If an earlier restore has \
                    brought them back, or the group never lost them, nothing is missing. Only if they are missing, stop the \
                    publishers, let the consumers empty that queue, stop the consumers, and restore again after `bifrust \
                    group delete`, which discards all messages that the queue still has";
    match (has_groups, restored.sessions) {
        (false, _) => of_session.to_owned(),
        (true, 0) => of_group.to_owned(),
        (true, _) => format!("either {of_session}, or {of_group}"),
    }
}

/// A line for each reason why something was left out.
fn left_out(restored: &RestoredTenant, has_groups: bool) -> Vec<String> {
    let not_queued = why_not_queued(restored, has_groups);
    let reasons = [
        (restored.existing, "session", "the client has one already"),
        (restored.expired, "session", "expired since the backup"),
        (
            restored.subscriptions_left_out,
            "shared subscription",
            "the group is full (MaxSharedGroupMembers)",
        ),
        (
            restored.messages_left_out,
            "queued message",
            not_queued.as_str(),
        ),
        (
            restored.retained_newer,
            "retained message",
            "the topic has a newer one",
        ),
        (
            restored.too_large,
            "message",
            "clusters store messages of up to 16 MiB",
        ),
    ];
    let reasons = reasons.iter().filter(|(count, ..)| *count > 0);
    reasons
        .map(|&(count, noun, why)| {
            let verb = if count == 1 { "was" } else { "were" };
            format!("{} {verb} left out: {why}", amount(count, noun))
        })
        .collect()
}
