//! `bifrust dashboard`: the figures of the console's start page.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use bifrust_api::types::{
    Dashboard, DashboardBacklog, DashboardNode, ExpiringCertificate, LastBackup, MeteredTraffic,
    NodeResources,
};
use bifrust_text::time::format_seconds;
use clap::Args;
use serde::Serialize;

use super::output::Column;
use super::{Answer, Client, Common, Output, columns};
use crate::cluster_health;
use crate::node_names::{short_id, short_label};

const HOUR: Duration = Duration::from_secs(3600);

const SUMMARY: &[Column<Dashboard>] = columns!(|it: Dashboard|
    "Logged-in clients" => it.traffic.clients,
    "Connections" => it.traffic.connections,
    "Published per second" => format!("{:.1}", it.traffic.messages_in_per_second),
    "Delivered per second" => format!("{:.1}", it.traffic.messages_out_per_second),
    "Dropped per second" => format!("{:.1}", it.traffic.dropped_per_second),
    "Dropped in the last hour" => by_reason(&it.last_hour.dropped),
    "Refused logins in the last hour" => by_reason(&it.last_hour.refused_logins),
    "Last backup" => it.last_backup.as_ref().map_or_else(|| "none".to_owned(), backup),
    "Expiring certificates" => it.certificates.len() + it.more_certificates,
);

const BACKLOGS: &[Column<DashboardBacklog>] = columns!(|it: DashboardBacklog|
    "TENANT" => it.tenant,
    "GROUP" => it.filter,
    "BACKLOG" => it.messages,
    "OLDEST (S)" => it.oldest_age_seconds,
    "FULL (%)" => it.fill_percent,
    "MEMBERS" => it.connected_members,
);

const NODES: &[Column<DashboardNode>] = columns!(|it: DashboardNode|
    "NODE" => short_id(&it.id),
    "NAME" => it.name,
    "CLIENTS" => it.resources.as_ref().map(|used| used.clients),
    "CONNECTIONS" => it.resources.as_ref().map(|used| used.connections),
    "CPU CORES" => it.resources.as_ref().map(cpu),
    "MEMORY" => it.resources.as_ref().and_then(|used| part(used.memory_bytes, used.memory_total_bytes)),
    "DATA" => it.resources.as_ref().map(|used| size(used.data_bytes)),
    "FREE DISK" => it.resources.as_ref().and_then(|used| part(used.disk_free_bytes, used.disk_total_bytes)),
);

const CERTIFICATES: &[Column<ExpiringCertificate>] = columns!(|it: ExpiringCertificate|
    "CERTIFICATE" => it.name,
    "KIND" => it.kind,
    "TENANT" => it.tenant,
    "NODES" => it.nodes.iter().map(short_label).collect::<Vec<_>>(),
    "EXPIRES" => it.expires_at,
    "EXPIRED" => it.expired,
);

const DAYS: &[Column<Day>] = columns!(|it: Day|
    "DAY (UTC)" => it.date,
    "PUBLISHED" => it.messages_in,
    "DELIVERED" => it.messages_out,
    "BYTES IN" => size(it.bytes_in),
    "BYTES OUT" => size(it.bytes_out),
);

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Show the traffic of the last seven days instead: by day, or with `-o json` by hour
    #[arg(long)]
    week: bool,
    #[command(flatten)]
    common: Common,
}

/// The metered traffic of one day.
#[derive(Default, Serialize)]
struct Day {
    date: String,
    messages_in: u64,
    messages_out: u64,
    bytes_in: u64,
    bytes_out: u64,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    if arguments.week {
        show_week(&client, output)?;
    } else {
        show_present(&client, output)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn show_present(client: &Client, output: &Output) -> anyhow::Result<()> {
    let dashboard: Answer<Dashboard> = client.get("dashboard", &[])?;
    if output.is_json() {
        return output.done(&dashboard, "");
    }
    client.learn_node_names();
    let health = cluster_health::in_words(&dashboard.health);
    writeln!(io::stdout(), "{health}")?;
    output.lines(&*dashboard, SUMMARY)?;
    writeln!(io::stdout())?;
    output.table(&dashboard.nodes, NODES, "no nodes")?;
    if !dashboard.backlogs.is_empty() {
        writeln!(io::stdout())?;
        output.table(&dashboard.backlogs, BACKLOGS, "")?;
    }
    if !dashboard.certificates.is_empty() {
        writeln!(io::stdout())?;
        output.table(&dashboard.certificates, CERTIFICATES, "")?;
    }
    super::warn_of_missing(client, &dashboard.missing_nodes);
    Ok(())
}

fn show_week(client: &Client, output: &Output) -> anyhow::Result<()> {
    let traffic: Answer<MeteredTraffic> = client.get("usage/traffic", &[])?;
    if output.is_json() {
        return output.done(&traffic, "");
    }
    output.table(&days(&traffic)?, DAYS, "no records")
}

/// Adds up the hours of each day. The first and the last day are incomplete.
fn days(traffic: &MeteredTraffic) -> anyhow::Result<Vec<Day>> {
    let mut hour = bifrust_text::time::parse(&traffic.from)?;
    let mut days = Vec::<Day>::new();
    for at in 0..traffic.messages_in.len() {
        let mut date = format_seconds(hour);
        date.truncate("2030-01-31".len());
        let mut day = (days.pop_if(|last| last.date == date)).unwrap_or_default();
        let value = |series: &[u64]| series.get(at).copied().unwrap_or(0);
        day.date = date;
        day.messages_in += value(&traffic.messages_in);
        day.messages_out += value(&traffic.messages_out);
        day.bytes_in += value(&traffic.bytes_in);
        day.bytes_out += value(&traffic.bytes_out);
        days.push(day);
        hour += HOUR;
    }
    Ok(days)
}

fn by_reason(counts: &BTreeMap<String, u64>) -> String {
    let reasons = counts.iter().map(|(why, count)| format!("{why} {count}"));
    match counts.values().sum::<u64>() {
        0 => "0".to_owned(),
        all => format!("{all} ({})", Vec::from_iter(reasons).join(", ")),
    }
}

fn backup(backup: &LastBackup) -> String {
    let (size, node) = (size(backup.bytes), short_label(&backup.node));
    format!("{}, {size}, by node {node}", backup.finished_at)
}

fn cpu(used: &NodeResources) -> String {
    format!("{:.2} of {}", used.cpu_cores_used, used.cpu_cores)
}

fn part(bytes: Option<u64>, total: Option<u64>) -> Option<String> {
    let total = total.map(|total| format!(" of {}", size(total)));
    Some(size(bytes?) + &total.unwrap_or_default())
}

pub(crate) fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_added_up_by_their_day_in_utc() {
        let traffic = MeteredTraffic {
            from: "2030-01-31T22:00:00Z".to_owned(),
            messages_in: vec![1, 2, 4],
            messages_out: vec![0; 3],
            bytes_in: vec![0; 3],
            bytes_out: vec![1024, 512, 0],
        };
        let days = days(&traffic).unwrap();
        let line = |day: &Day| format!("{} {} {}", day.date, day.messages_in, size(day.bytes_out));
        let lines: Vec<_> = days.iter().map(line).collect();
        assert_eq!(lines, ["2030-01-31 3 1.5 KiB", "2030-02-01 4 0 B"]);
    }
}
