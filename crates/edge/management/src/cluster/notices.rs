//! What only one node can notice, although devices or operators suffer from it: expired certificates, failing jobs, logins that wait or
//! are refused, full queues, stalled members of groups, routes that do not fit into memory,
//! sections of the config without their tenant, and the state of backups.
//!
//! Each node publishes its notices in the landscape, so the health asks no node.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bifrust_cluster::{Cluster, RowKey, RowKind, RowName, Snapshot};
use bifrust_inbox::{FullQueue, RoomWarnings};
use bifrust_model::{DEFAULT_TENANT, TenantName, TenantNumber};
use bifrust_mqtt::Services;
use bifrust_registry::{Occupancy, Registry};
use bifrust_threads::FailingJob;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Logins count for this long, so a warning ends this long after its cause.
const LOGINS_WITHIN: Duration = Duration::from_secs(60);

/// Fewer slow or refused logins within that time are no notice. A few occur at each restart or election.
const LOGINS_MIN: u64 = 5;

/// Maximum number of files or members in one list that a node publishes.
pub(crate) const FILES_MAX: usize = 5;

/// Maximum number of failing jobs that a node publishes. An outage makes several fail at once.
pub(crate) const JOBS_MAX: usize = 10;

/// Longer causes of failing jobs are cut, because all nodes get the notices.
const CAUSE_BYTES_MAX: usize = 300;

/// Longer client ids and filters are cut, because all nodes get the notices.
const NAME_BYTES_MAX: usize = 100;

/// The certificate that limits the use of a file in a node's config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileCertificate {
    /// The path of the file.
    pub path: String,
    /// In seconds since 1970.
    pub valid_from: u64,
    /// In seconds since 1970.
    pub expires_at: u64,
    /// Whether an MQTT listener presents it to clients.
    pub is_of_listener: bool,
}

/// What a node publishes, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notices {
    /// The files with an expired certificate that a listener presents.
    pub(crate) expired_of_listeners: Vec<String>,
    /// The other files with an expired certificate.
    pub(crate) expired_of_others: Vec<String>,
    /// The reloads of changed files that have failed, each with its cause.
    pub(crate) failing_reloads: Vec<(String, String)>,
    /// Some other background jobs that keep failing, each with its cause.
    pub(crate) failing_jobs: Vec<(String, String)>,
    /// Number of logins that were refused as busy within [`LOGINS_WITHIN`].
    pub(crate) busy_logins: u64,
    /// Number of slow logins within that time.
    pub(crate) slow_logins: u64,
    /// Some queues that have dropped or refused messages within the last minute because they were full, in words.
    pub(crate) full_queues: Vec<String>,
    /// Some sessions that have lost messages of which their clients do not know yet, in words.
    pub(crate) marked_sessions: Vec<String>,
    /// Some tenants and queues that have used half of their room, in words.
    pub(crate) filling: Vec<String>,
    /// Some sessions that hold much and were never resumed, in words.
    pub(crate) never_resumed: Vec<String>,
    /// Some sessions that have ended within the last hour because the disk was nearly full, in words.
    pub(crate) evicted: Vec<String>,
    /// Some members on this node that hold up their group, in words.
    pub(crate) stalled_members: Vec<String>,
    /// Number of tenants whose routes do not fit into the node's memory.
    pub(crate) partial_tenants: u64,
    /// While there are such tenants, the pages of routes that the node has missed in memory within the last minute.
    pub(crate) missed_routes: u64,
    /// The end of the last backup that the node knows of, in seconds since 1970.
    pub(crate) last_backup: Option<u64>,
    /// `storage.backup_overdue_seconds`, if the node's config has that key.
    pub(crate) backup_overdue_seconds: Option<u64>,
    /// The hashes of the sections of its config that must be the same on all nodes, by their names.
    pub(crate) sections: BTreeMap<String, String>,
    /// Some sections `[tenants.NAME]` of its config whose tenants do not exist, in words.
    pub(crate) unused_sections: Vec<String>,
    /// `None` if the node schedules no backups.
    pub(crate) schedule: Option<ScheduleStatus>,
}

/// The hashes of the sections of a config.
pub(crate) fn hashes(sections: &[(&'static str, String)]) -> BTreeMap<String, String> {
    let hash = |text| {
        Sha256::digest(text)[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    };
    (sections
        .iter()
        .map(|(name, text)| ((*name).to_owned(), hash(text))))
    .collect()
}

/// What a node knows of the scheduled backups. Times are seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ScheduleStatus {
    /// When the newest complete backup began; 0 if none is known.
    pub(crate) succeeded_at: u64,
    /// When the next backup is or was due.
    pub(crate) due_at: u64,
    /// The time and the cause of this node's last attempt, if that has failed.
    pub(crate) failure: Option<(u64, String)>,
}

/// The notices of all running nodes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllNotices {
    /// By the id of the node.
    pub(crate) by_node: BTreeMap<String, Notices>,
    /// Number of hosts and authorities of tenants whose certificate has expired. Each node knows all of them.
    pub(crate) expired_of_tenants: usize,
    /// Each node has a copy of the whole registry.
    pub(crate) registry: Occupancy,
    /// In seconds since 1970, by the same clocks as the schedule of backups.
    pub(crate) now: u64,
}

/// The paths of the files that have expired at this time, either of listeners or of the other files.
pub(crate) fn expired(files: &[FileCertificate], of_listeners: bool, now: u64) -> Vec<String> {
    let is_wanted =
        |it: &&FileCertificate| it.is_of_listener == of_listeners && it.expires_at < now;
    let wanted = files.iter().filter(is_wanted).take(FILES_MAX);
    wanted.map(|it| it.path.clone()).collect()
}

/// The [`Notices::failing_reloads`] or the [`Notices::failing_jobs`] among these jobs.
pub(crate) fn failing(jobs: &[FailingJob], are_reloads: bool) -> Vec<(String, String)> {
    let wanted = jobs.iter().filter(|it| it.is_reload == are_reloads);
    let cut = |why: &str| why[..why.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned();
    let named = wanted.map(|it| (it.name.clone(), cut(&it.why)));
    named.take(JOBS_MAX).collect()
}

/// Finds the [`Notices::unused_sections`] of this node.
#[derive(Default)]
pub(crate) struct UnusedSections {
    /// The missing tenants and the number of all tenants, for which `warnings` were made.
    basis: (Vec<TenantName>, usize),
    warnings: Vec<String>,
}

impl UnusedSections {
    /// Number of tenants among which a similar name is looked for. The search runs whenever a tenant is added.
    const CANDIDATES_MAX: usize = 10_000;

    /// `named` are the tenants that the config has sections for.
    pub(crate) fn update(
        &mut self,
        mut named: Vec<TenantName>,
        registry: &Registry,
    ) -> Vec<String> {
        // The default tenant comes with its first client.
        named.retain(|it| it.as_str() != DEFAULT_TENANT && registry.known(it).is_none());
        named.sort_unstable();
        named.dedup();
        named.truncate(FILES_MAX);
        let basis = (named, registry.tenant_count());
        if basis.0.is_empty() {
            self.warnings.clear();
        } else if basis != self.basis {
            let all = registry.tenants(None, Self::CANDIDATES_MAX);
            let warning = |name| {
                bifrust_providers::unused_section(name, all.iter().map(|it| it.name.as_str()))
            };
            self.warnings = basis.0.iter().map(warning).collect();
        }
        self.basis = basis;
        self.warnings.clone()
    }
}

/// The [`Notices::full_queues`] of this node.
pub(crate) fn full_queues(services: &Services) -> Vec<String> {
    let queues = services.inbox.full_queues().into_iter();
    queues.filter_map(|it| queue_name(services, it)).collect()
}

/// The [`Notices::filling`] of this node.
pub(crate) fn filling(services: &Services) -> Vec<String> {
    let RoomWarnings {
        tenants, queues, ..
    } = services.inbox.room_warnings();
    let tenant_name = |it| {
        Some(format!(
            "the tenant {}",
            services.registry.by_number(it)?.name
        ))
    };
    let queues = queues.into_iter().filter_map(|it| queue_name(services, it));
    tenants
        .into_iter()
        .filter_map(tenant_name)
        .chain(queues)
        .collect()
}

/// The [`Notices::evicted`] of this node.
pub(crate) fn evicted(services: &Services) -> Vec<String> {
    let sessions = services.inbox.room_warnings().evicted.into_iter();
    let queues = sessions.map(|it| (it.tenant, FullQueue::Session(it.client)));
    queues.filter_map(|it| queue_name(services, it)).collect()
}

/// The [`Notices::never_resumed`] of this node.
pub(crate) fn never_resumed(services: &Services) -> Vec<String> {
    let sessions = services.inbox.room_warnings().never_resumed.into_iter();
    let queues = sessions.map(|it| (it.tenant, FullQueue::Session(it.client)));
    queues.filter_map(|it| queue_name(services, it)).collect()
}

/// The [`Notices::marked_sessions`] of this node.
pub(crate) fn marked_sessions(services: &Services) -> Vec<String> {
    let sessions = services.inbox.marked_sessions().into_iter();
    let queues = sessions.map(|it| (it.tenant, FullQueue::Session(it.client)));
    queues.filter_map(|it| queue_name(services, it)).collect()
}

fn queue_name(services: &Services, (tenant, queue): (TenantNumber, FullQueue)) -> Option<String> {
    let tenant = &services.registry.by_number(tenant)?.name;
    Some(match queue {
        FullQueue::Session(client) => {
            format!("session {} of the tenant {tenant}", quoted(client.as_str()))
        }
        FullQueue::Group(filter) => {
            format!("group {} of the tenant {tenant}", quoted(filter.as_str()))
        }
    })
}

/// The [`Notices::stalled_members`] of this node.
pub(crate) fn stalled_members(services: &Services) -> Vec<String> {
    let stalls = services
        .diagnosis
        .member_waits(|_, _, is_stalled| is_stalled);
    let named = stalls.iter().filter_map(|it| {
        let (client, group) = (quoted(it.client.as_str()), quoted(it.filter.as_str()));
        Some(format!(
            "{client} in the group {group} of the tenant {}",
            services.registry.by_number(it.tenant)?.name
        ))
    });
    named.take(FILES_MAX).collect()
}

fn quoted(name: &str) -> String {
    format!("{:?}", &name[..name.floor_char_boundary(NAME_BYTES_MAX)])
}

fn row_key() -> Option<RowKey> {
    let name = RowName::new("health-notices").ok()?;
    let kind = RowKind::Load;
    Some(RowKey { kind, name })
}

/// Replaces the notices of this node. Returns false if that failed, as it does while the node leaves.
pub(crate) async fn publish(cluster: &Cluster, notices: &Notices) -> bool {
    let (Some(key), Ok(row)) = (row_key(), serde_json::to_vec(notices)) else {
        return false;
    };
    matches!(cluster.put_row(key, row.into()).await, Ok(Ok(())))
}

/// What the running nodes have published, by their ids.
pub(crate) fn published(seen: &Snapshot) -> BTreeMap<String, Notices> {
    let key = row_key();
    let rows = key.iter().flat_map(|key| seen.rows(key));
    let decoded = rows.filter_map(|row| {
        let notices: Notices = serde_json::from_slice(&row.value).ok()?;
        Some((row.owner.id.to_string(), notices))
    });
    decoded.collect()
}

/// Turns a counter, such as the login counter, into the number of recent events. It keeps the samples of [`LOGINS_WITHIN`].
#[derive(Default)]
pub(crate) struct RecentCount {
    /// The counter at the last sample that is too old.
    before: u64,
    samples: VecDeque<(Instant, u64)>,
}

impl RecentCount {
    /// Takes a sample of the counter. Returns the number of recent events, or 0 if they are too few for a notice.
    pub(crate) fn update(&mut self, now: Instant, total: u64) -> u64 {
        self.samples.push_back((now, total));
        let is_old = |sample: &mut (Instant, u64)| now.duration_since(sample.0) >= LOGINS_WITHIN;
        while let Some((_, old)) = self.samples.pop_front_if(is_old) {
            self.before = old;
        }
        let recent = total.saturating_sub(self.before);
        if recent >= LOGINS_MIN { recent } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_noticed_from_five_on_and_for_a_minute() {
        let (mut logins, start) = (RecentCount::default(), Instant::now());
        let samples = [
            (0, 0),
            (1, 4),
            (2, 30),
            (60, 30),
            (61, 30),
            (62, 30),
            (63, 34),
        ];
        let noticed = samples
            .map(|(seconds, total)| logins.update(start + Duration::from_secs(seconds), total));
        assert_eq!(noticed, [0, 0, 30, 30, 26, 0, 0]);
    }

    #[test]
    fn only_expired_files_are_noticed_and_those_of_listeners_apart() {
        let file = |(path, expires_at, is_of_listener): (&str, u64, bool)| FileCertificate {
            path: path.to_owned(),
            valid_from: 0,
            expires_at,
            is_of_listener,
        };
        let files = [("old", 9, true), ("new", 10, true), ("ca", 9, false)].map(file);
        assert_eq!(expired(&files, true, 10), ["old"]);
        assert_eq!(expired(&files, false, 10), ["ca"]);
    }
}
