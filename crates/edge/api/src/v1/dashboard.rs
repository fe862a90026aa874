//! The health of the cluster, and the figures of the operator's dashboard.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use axum::extract::State;
use bifrust_formats::fields::Time;
use bifrust_management::broker::Broker;
use bifrust_management::cluster::membership::current_health;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::dashboard::certificates::{
    self, NOTICE_SECONDS, ObjectCertificate, is_late_in_life,
};
use bifrust_management::dashboard::{AskFigures, NodeFigures, add_by_reason};
use bifrust_management::groups::figures::{GroupFigures, of_cluster};
use bifrust_management::node_names::profile_of;
use bifrust_model::NodeId;
use bifrust_registry::{ALL_TENANTS, Metered, RECORDS_MAX, RecordsWanted};
use bifrust_usage::{STEP, STEPS};
use futures_util::future::join;

use super::usage::{HOUR_SECONDS, read};
use crate::extract::{Json, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{
    ClusterHealth, CurrentTraffic, Dashboard, DashboardBacklog, DashboardNode, ExpiringCertificate,
    MeteredTraffic, MissingNode, RecentTraffic,
};

/// Number of hours of the metered traffic: seven days.
const METERED_HOURS: u32 = 7 * 24;

/// Maximum time to wait for the metered traffic. A dashboard must not hang while the registry is down.
const METERED_WITHIN: Duration = Duration::from_secs(3);

/// Number of groups that the dashboard shows, and that each node tells. A group can be large in the sum of all nodes only.
const BACKLOGS_SHOWN: usize = 10;
const BACKLOGS_READ: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_health))
        .routes(routes!(get_dashboard))
        .routes(routes!(get_metered_traffic))
}

/// Show whether the cluster is healthy, degraded or down, and why
///
/// The node answers at once from what it knows, also while it is cut off from the others. The status code is 200 in each
/// state; load balancers should ask `/readyz`.
#[utoipa::path(get, path = "/v1/health", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The health", body = ClusterHealth)))]
async fn get_health(State(slot): State<ClusterSlot>) -> Json<ClusterHealth> {
    Json(current_health(&slot).await)
}

/// Show the health, traffic and drops of the cluster, the resources of its nodes, backlogs, expiring certificates and the last backup
///
/// Each node is asked, and has 2 s to answer.
#[utoipa::path(get, path = "/v1/dashboard", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The figures", body = Dashboard)))]
async fn get_dashboard(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
) -> Json<Dashboard> {
    let groups = of_cluster(&broker.nodes, None, BACKLOGS_READ);
    let (answers, groups) = join(broker.nodes.ask_all(&AskFigures), groups).await;
    let (figures, Time(now)) = (answers.answered, Time::now());
    let (traffic, last_hour) = (current_traffic(&figures), recent_traffic(&figures, now));
    let (certificates, more_certificates) = expiring_certificates(&broker, &figures, now);
    let backups = figures.iter().filter_map(|(_, it)| it.last_backup.as_ref());
    let last_backup = backups.max_by_key(|backup| &backup.finished_at).cloned();
    let answered = figures.into_iter().map(|(id, it)| (id, Some(it.resources)));
    let missing = answers.missing.iter().map(|(id, _)| (*id, None));
    let nodes = answered
        .chain(missing)
        .map(|(id, resources)| DashboardNode {
            id: id.to_string(),
            name: profile_of(id).map(|profile| profile.name),
            resources,
        });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Json(Dashboard {
        health: current_health(&slot).await,
        traffic,
        last_hour,
        nodes,
        certificates,
        more_certificates,
        last_backup,
        backlogs: largest_backlogs(groups),
        missing_nodes: MissingNode::all(&answers.missing),
    })
}

fn largest_backlogs(groups: Vec<GroupFigures>) -> Vec<DashboardBacklog> {
    let backlogs = groups.into_iter().map(|it| DashboardBacklog {
        messages: it.waiting + it.lent,
        oldest_age_seconds: it.age_seconds,
        fill_percent: it.fill_percent,
        connected_members: it.members,
        tenant: it.tenant,
        filter: it.filter,
    });
    let mut backlogs = Vec::from_iter(backlogs.filter(|it| it.messages > 0));
    backlogs.sort_by_key(|it| std::cmp::Reverse(it.messages));
    backlogs.truncate(BACKLOGS_SHOWN);
    backlogs
}

fn current_traffic(figures: &[(NodeId, NodeFigures)]) -> CurrentTraffic {
    let rate = |kind: usize| figures.iter().map(|(_, it)| it.recent.rates[kind]).sum();
    CurrentTraffic {
        connections: figures.iter().map(|(_, it)| it.resources.connections).sum(),
        clients: figures.iter().map(|(_, it)| it.resources.clients).sum(),
        messages_in_per_second: rate(0),
        messages_out_per_second: rate(1),
        dropped_per_second: rate(2),
        refused_logins_per_second: figures.iter().map(|(_, it)| it.recent.refusal_rate).sum(),
    }
}

fn recent_traffic(figures: &[(NodeId, NodeFigures)], now: u64) -> RecentTraffic {
    let (steps, step_seconds) = (STEPS as usize, STEP.as_secs());
    let first = (now / step_seconds).saturating_sub(u64::from(STEPS) - 1);
    let mut hour = RecentTraffic {
        from: Time(first * step_seconds).to_string(),
        step_seconds,
        known: vec![false; steps],
        clients: vec![0; steps],
        messages_in_per_second: vec![0.0; steps],
        messages_out_per_second: vec![0.0; steps],
        dropped_per_second: vec![0.0; steps],
        dropped: BTreeMap::new(),
        refused_logins_per_second: vec![0.0; steps],
        refused_logins: BTreeMap::new(),
    };
    for (_, NodeFigures { recent, .. }) in figures {
        let rates = |kind: usize| recent.steps.iter().map(move |step| step[kind]);
        add_steps(&mut hour.messages_in_per_second, rates(0));
        add_steps(&mut hour.messages_out_per_second, rates(1));
        add_steps(&mut hour.dropped_per_second, rates(2));
        let refusals = recent.refusal_steps.iter().copied();
        add_steps(&mut hour.refused_logins_per_second, refusals);
        add_steps(&mut hour.clients, recent.clients.iter().copied());
        add_by_reason(&mut hour.dropped, &recent.dropped);
        add_by_reason(&mut hour.refused_logins, &recent.refused_logins);
        for (is_known, has_record) in hour.known.iter_mut().zip(&recent.known) {
            *is_known |= has_record;
        }
    }
    hour
}

fn add_steps<T: AddAssign>(sums: &mut [T], values: impl Iterator<Item = T>) {
    for (sum, value) in sums.iter_mut().zip(values) {
        *sum += value;
    }
}

fn expiring_certificates(
    broker: &Broker,
    figures: &[(NodeId, NodeFigures)],
    now: u64,
) -> (Vec<ExpiringCertificate>, usize) {
    let files = figures.iter().flat_map(|(node, it)| {
        (it.certificates.iter()).map(|(path, expires_at)| (*node, path.as_str(), *expires_at))
    });
    let mut entries = broker.objects.expiring_before(now + NOTICE_SECONDS);
    entries.retain(|(end, entry)| is_late_in_life(entry.valid_from.unwrap_or(0), *end, now));
    let objects = entries.iter().map(|(expires_at, entry)| ObjectCertificate {
        expires_at: *expires_at,
        tenant: &entry.tenant,
        kind: entry.kind,
        name: &entry.name,
    });
    certificates::expiring(files, objects.collect(), now)
}

/// Show the traffic of all tenants in each hour of the last seven days
///
/// Metering keeps these sums beside the records of the tenants, so the cost does not depend on their number.
#[utoipa::path(get, path = "/v1/usage/traffic", tag = "usage", security(("key" = ["viewer"])),
    responses((status = 200, description = "The traffic", body = MeteredTraffic)))]
async fn get_metered_traffic(Running(broker): Running) -> Result<Json<MeteredTraffic>, Problem> {
    let until = (Time::now().0 / HOUR_SECONDS) as u32 + 1;
    let first = until.saturating_sub(METERED_HOURS);
    let wanted = RecordsWanted {
        first: (first, ALL_TENANTS),
        until,
        tenant: Some(ALL_TENANTS),
        limit: RECORDS_MAX,
    };
    let records = tokio::time::timeout(METERED_WITHIN, read(&broker.services.registry, wanted));
    let late = |_| Problem::unavailable("the registry with the metering records does not answer");
    let records = records.await.map_err(late)??.into_iter();
    let by_hour: BTreeMap<_, _> = records.map(|(hour, used)| (hour, used.metered)).collect();
    let series = |value: fn(&Metered) -> u64| {
        let hours = first..until;
        (hours.map(|hour| by_hour.get(&hour).map_or(0, value))).collect()
    };
    Ok(Json(MeteredTraffic {
        from: Time(u64::from(first) * HOUR_SECONDS).to_string(),
        messages_in: series(|it| it.messages_in),
        messages_out: series(|it| it.messages_out),
        bytes_in: series(|it| it.bytes_in),
        bytes_out: series(|it| it.bytes_out),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A node that has a record of only this step, in which it has received a message per second.
    fn of_node(step: usize) -> (NodeId, NodeFigures) {
        let known = Vec::from_iter((0..120).map(|at| at == step));
        let clients = Vec::from_iter(known.iter().map(|it| 25 * u64::from(*it)));
        let steps = Vec::from_iter(known.iter().map(|it| [f32::from(*it), 0.0, 0.0]));
        let figures = json!({
            "resources": {"connections": 425, "clients": 25, "cpu_cores_used": 0.0, "cpu_cores": 2, "data_bytes": 0},
            "recent": {
                "cpu_cores": 0.0, "rates": [0.0, 0.0, 0.0], "steps": steps, "dropped": {"full": 3}, "known": known,
                "clients": clients, "refusal_rate": 0.0, "refusal_steps": [], "refused_logins": {"busy": 4},
            },
            "certificates": [],
        });
        (NodeId(1), serde_json::from_value(figures).unwrap())
    }

    #[test]
    fn a_step_is_known_if_any_node_has_a_record_of_it() {
        let figures = [of_node(117), of_node(119)];
        let (current, hour) = (current_traffic(&figures), recent_traffic(&figures, 3600));
        assert_eq!((current.clients, current.connections), (50, 850));
        assert_eq!(hour.known[116..], [false, true, false, true]);
        assert_eq!(hour.clients[116..], [0, 25, 0, 25]);
        assert_eq!(hour.messages_in_per_second[116..], [0.0, 1.0, 0.0, 1.0]);
        assert_eq!((hour.dropped["full"], hour.refused_logins["busy"]), (6, 8));
    }
}
