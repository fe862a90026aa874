//! The causes that follow from the notices of nodes. Only the expired certificate of a listener changes the state. The
//! others are warnings, because scripts wait for the state `healthy` before they restart the next node.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_formats::fields::Time;
use bifrust_formats::types::HealthCause;
use bifrust_formats::types::HealthState::Degraded;
use bifrust_mqtt::SLOW_LOGIN;
use bifrust_registry::Occupancy;

use super::NAMED_MAX;
use super::kind::Kind;
use crate::cluster::notices::{AllNotices, JOBS_MAX, Notices};

/// The age at which a backup is overdue unless a config says otherwise. It leaves a day for a weekly backup.
const BACKUP_OVERDUE_SECONDS: u64 = 8 * 86_400;

/// The time after which a scheduled backup that is still missing counts as overdue. A large one takes hours.
const SCHEDULED_OVERDUE_SECONDS: u64 = 6 * 3600;

/// The health warns from this percentage of a limit of the registry on.
const REGISTRY_PERCENT: u64 = 80;

/// One list of a node's notices.
type List<T> = fn(&Notices) -> &Vec<T>;

/// The warnings that name the entries of one list, each with the words before the names.
const NAMED: [(List<String>, Kind, &str); 6] = [
    (
        |it| &it.full_queues,
        Kind::FullQueue,
        "full queues have dropped or refused messages in the last minute",
    ),
    (
        |it| &it.filling,
        Kind::Filling,
        "these have used at least half of what the disk or the quota leaves to them",
    ),
    (
        |it| &it.evicted,
        Kind::EndedSessions,
        "the broker has ended sessions in the last hour, because the disk was nearly full",
    ),
    (
        |it| &it.never_resumed,
        Kind::NeverResumed,
        "sessions hold much, and their clients have never come back",
    ),
    (
        |it| &it.marked_sessions,
        Kind::MarkedSession,
        "sessions are marked, because they have lost messages of which their clients do not know yet",
    ),
    (
        |it| &it.stalled_members,
        Kind::StalledMember,
        "members hold up their group, because they do not acknowledge their oldest message",
    ),
];

/// `name` names the nodes with some ids, as in "nodes a and b".
pub(super) fn causes(all: &AllNotices, name: &dyn Fn(&[&str]) -> String) -> Vec<HealthCause> {
    let mut causes = Vec::new();
    for (path, nodes) in entries(all, |it| &it.expired_of_listeners).take(NAMED_MAX) {
        let message = format!(
            "the certificate in {path} on {} has expired, so clients refuse its listener; renew the certificate",
            name(&nodes)
        );
        causes.push(Kind::ExpiredCertificate.cause(Degraded, message));
    }
    for (path, nodes) in entries(all, |it| &it.expired_of_others).take(NAMED_MAX) {
        let message = format!(
            "a certificate in {path} on {} has expired, so peers may refuse it; renew the certificate",
            name(&nodes)
        );
        causes.push(Kind::ExpiredCertificate.warning(message));
    }
    for ((job, why), nodes) in entries(all, |it| &it.failing_reloads).take(JOBS_MAX) {
        let message = format!(
            "{job} has failed on {}, so the previous content stays in use and a restart may fail: {why}",
            name(&nodes)
        );
        causes.push(Kind::FailedReload.warning(message));
    }
    for ((job, why), nodes) in entries(all, |it| &it.failing_jobs).take(JOBS_MAX) {
        let message = format!("{job} keeps failing on {}: {why}", name(&nodes));
        causes.push(Kind::JobFailing.warning(message));
    }
    if all.expired_of_tenants > 0 {
        // No names, because a node that is cut off shows its health to keys that it cannot confirm.
        let message = format!(
            "hosts or authorities of tenants have an expired certificate ({} in all); `bifrust dashboard` lists them",
            all.expired_of_tenants
        );
        causes.push(Kind::ExpiredCertificate.warning(message));
    }
    if let Some((count, nodes)) = total(all, |it| it.busy_logins) {
        let nodes = name(&nodes);
        let message = format!("{nodes} refused {count} logins as busy in the last minute");
        causes.push(Kind::BusyLogins.warning(message));
    }
    if let Some((count, nodes)) = total(all, |it| it.slow_logins) {
        let (nodes, seconds) = (name(&nodes), SLOW_LOGIN.as_secs());
        let message =
            format!("{count} logins on {nodes} waited at least {seconds} s in the last minute");
        causes.push(Kind::SlowLogins.warning(message));
    }
    for (list, kind, what) in NAMED {
        causes.extend(names(all, list).map(|names| kind.warning(format!("{what}: {names}"))));
    }
    causes.extend(partial_routes(all, name).map(|message| Kind::PartialRoutes.warning(message)));
    causes
        .extend(differing_sections(all, name).map(|message| Kind::ConfigDiffers.warning(message)));
    for (warning, nodes) in entries(all, |it| &it.unused_sections).take(NAMED_MAX) {
        causes.push(Kind::UnusedSection.warning(format!("on {}, {warning}", name(&nodes))));
    }
    causes.extend(failed_backup(all, name).map(|message| Kind::BackupFailed.warning(message)));
    causes.extend(overdue_backup(all).map(|message| Kind::BackupOverdue.warning(message)));
    causes.extend(full_registry(&all.registry).map(|message| Kind::FullRegistry.warning(message)));
    causes
}

fn full_registry(registry: &Occupancy) -> impl Iterator<Item = String> {
    let percent =
        |used: u64, max: u64| ((100 * used).checked_div(max)).filter(|it| *it >= REGISTRY_PERCENT);
    let bytes = percent(registry.bytes.used, registry.tenant_keys_bytes_max).map(|percent| {
        format!(
            "users, keys and objects take {percent} % of the room that tenants may fill in the registry; raise limits.registry_bytes"
        )
    });
    let tenants = percent(registry.tenants.used, registry.tenants.max).map(|percent| {
        format!("the number of tenants is at {percent} % of its limit; raise limits.max_tenants")
    });
    bytes.into_iter().chain(tenants)
}

/// The first few names in one list of the notices; `None` without any. A node does not publish all that it knows.
fn names(all: &AllNotices, list: List<String>) -> Option<String> {
    let names = BTreeSet::from_iter(all.by_node.values().flat_map(list));
    let first = Vec::from_iter(names.iter().take(NAMED_MAX).map(|it| it.as_str())).join(", ");
    let rest = if names.len() >= NAMED_MAX {
        ", and perhaps others"
    } else {
        ""
    };
    (!names.is_empty()).then(|| first + rest)
}

/// The entries in one list of the notices, each with the ids of its nodes.
fn entries<T: Ord + 'static>(
    all: &AllNotices,
    list: List<T>,
) -> impl Iterator<Item = (&T, Vec<&str>)> {
    let mut entries = BTreeMap::<&T, Vec<&str>>::new();
    for (node, notices) in &all.by_node {
        for entry in list(notices) {
            entries.entry(entry).or_default().push(node.as_str());
        }
    }
    entries.into_iter()
}

/// The sum of one number of the notices, and the ids of the nodes that add to it; `None` if none does.
fn total(all: &AllNotices, count: fn(&Notices) -> u64) -> Option<(u64, Vec<&str>)> {
    let affected = all.by_node.iter().filter(|(_, it)| count(it) > 0);
    let nodes: Vec<_> = affected.map(|(node, _)| node.as_str()).collect();
    let sum: u64 = all.by_node.values().map(count).sum();
    (sum > 0).then_some((sum, nodes))
}

fn partial_routes(all: &AllNotices, name: &dyn Fn(&[&str]) -> String) -> Option<String> {
    let (_, nodes) = total(all, |it| it.partial_tenants)?;
    let reads = total(all, |it| it.missed_routes).map_or(0, |(reads, _)| reads);
    Some(format!(
        "the routes of a tenant do not fit into the memory of {}, which caused {reads} reads in the last minute; raise limits.memory_limit if messages wait for these reads",
        name(&nodes)
    ))
}

/// A node without a section does not count, so that a section can be added node by node.
fn differing_sections(
    all: &AllNotices,
    name: &dyn Fn(&[&str]) -> String,
) -> impl Iterator<Item = String> {
    let mut sections = BTreeMap::<_, BTreeMap<_, Vec<&str>>>::new();
    for (node, notices) in &all.by_node {
        for (section, hash) in &notices.sections {
            sections
                .entry(section)
                .or_default()
                .entry(hash)
                .or_default()
                .push(node);
        }
    }
    sections.into_iter().filter_map(move |(section, by_hash)| {
        let fewest = by_hash.values().min_by_key(|nodes| nodes.len())?;
        (by_hash.len() > 1).then(|| {
            format!(
                "the section [{section}] of {} is not the one that the other nodes have; correct the config, and \
                 restart the nodes that had the wrong one",
                name(fewest)
            )
        })
    })
}

/// The latest failure of a scheduled backup, unless any node has succeeded since.
fn failed_backup(all: &AllNotices, name: &dyn Fn(&[&str]) -> String) -> Option<String> {
    let statuses =
        || (all.by_node.iter()).filter_map(|(node, it)| Some((node, it.schedule.as_ref()?)));
    let succeeded_at = statuses().map(|(_, it)| it.succeeded_at).max()?;
    let failures = statuses().filter_map(|(node, it)| Some((it.failure.as_ref()?, node)));
    let ((failed_at, why), node) = failures.max().filter(|((at, _), _)| *at > succeeded_at)?;
    let last = match succeeded_at {
        0 => "no scheduled backup is known".to_owned(),
        time => format!("the newest one is from {}", Time(time)),
    };
    Some(format!(
        "the scheduled backup failed on {} at {}, and {last}: {why}",
        name(&[node]),
        Time(*failed_at)
    ))
}

/// A node that is new, or was down, has missed backups, so the newest that any node knows of counts.
fn overdue_backup(all: &AllNotices) -> Option<String> {
    let notices = || all.by_node.values();
    let configured = notices().filter_map(|it| it.backup_overdue_seconds).min();
    if configured == Some(0) {
        return None;
    }
    let due_at = notices()
        .filter_map(|it| Some(it.schedule.as_ref()?.due_at))
        .max();
    if let (None, Some(due_at)) = (configured, due_at) {
        let is_overdue = all.now.saturating_sub(due_at) > SCHEDULED_OVERDUE_SECONDS;
        return is_overdue.then(|| {
            format!(
                "the backup that was scheduled for {} is still missing; see the logs of the nodes",
                Time(due_at)
            )
        });
    }
    let Some(last) = notices().filter_map(|it| it.last_backup).max() else {
        let message = "storage.backup_overdue_seconds expects backups, but no running node knows of one; run `bifrust backup`";
        return configured.map(|_| message.to_owned());
    };
    let is_overdue = all.now.saturating_sub(last) > configured.unwrap_or(BACKUP_OVERDUE_SECONDS);
    is_overdue.then(|| {
        format!(
            "the last backup is from {}, and the next is overdue; run `bifrust backup`, or change storage.backup_overdue_seconds",
            Time(last)
        )
    })
}
