//! The health of the cluster, and the figures of the operator's dashboard.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use bifrust_formats::fields::Time;
use bifrust_management::broker::Broker;
use bifrust_management::cluster::membership::current_health;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::dashboard::certificates::{self, NOTICE_SECONDS, ObjectCertificate};
use bifrust_management::dashboard::{AskFigures, NodeFigures};
use bifrust_management::node_names::profile_of;
use bifrust_model::NodeId;
use bifrust_registry::{ALL_TENANTS, Metered, RECORDS_MAX, RecordsWanted};
use bifrust_usage::{STEP, STEPS};

use super::usage::{HOUR_SECONDS, read};
use crate::extract::{Json, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{
    ClusterHealth, CurrentTraffic, Dashboard, DashboardNode, ExpiringCertificate, MeteredTraffic,
    MissingNode, RecentTraffic,
};

/// Number of hours of the metered traffic: seven days.
const METERED_HOURS: u32 = 7 * 24;

/// Maximum time to wait for the metered traffic. A dashboard must not hang while the registry is down.
const METERED_WITHIN: Duration = Duration::from_secs(3);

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

/// Show the health, traffic and drops of the cluster, the resources of its nodes, expiring certificates and the last backup
///
/// Each node is asked, and has 2 s to answer.
#[utoipa::path(get, path = "/v1/dashboard", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The figures", body = Dashboard)))]
async fn get_dashboard(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
) -> Json<Dashboard> {
    let answers = broker.nodes.ask_all(&AskFigures).await;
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
        missing_nodes: MissingNode::all(&answers.missing),
    })
}

fn current_traffic(figures: &[(NodeId, NodeFigures)]) -> CurrentTraffic {
    let rate = |kind: usize| figures.iter().map(|(_, it)| it.recent.rates[kind]).sum();
    CurrentTraffic {
        connections: figures.iter().map(|(_, it)| it.resources.connections).sum(),
        messages_in_per_second: rate(0),
        messages_out_per_second: rate(1),
        dropped_per_second: rate(2),
    }
}

fn recent_traffic(figures: &[(NodeId, NodeFigures)], now: u64) -> RecentTraffic {
    let mut sums = [(); 3].map(|()| vec![0.0; STEPS as usize]);
    let mut dropped = BTreeMap::<_, u64>::new();
    for (_, NodeFigures { recent, .. }) in figures {
        for (kind, sums) in sums.iter_mut().enumerate() {
            (sums.iter_mut().zip(&recent.steps)).for_each(|(sum, step)| *sum += step[kind]);
        }
        for (reason, count) in &recent.dropped {
            *dropped.entry(reason.clone()).or_default() += count;
        }
    }
    let [
        messages_in_per_second,
        messages_out_per_second,
        dropped_per_second,
    ] = sums;
    let step_seconds = STEP.as_secs();
    let first = (now / step_seconds).saturating_sub(u64::from(STEPS) - 1);
    RecentTraffic {
        from: Time(first * step_seconds).to_string(),
        step_seconds,
        messages_in_per_second,
        messages_out_per_second,
        dropped_per_second,
        dropped,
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
    let entries = broker.objects.expiring_before(now + NOTICE_SECONDS);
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
/// Metering keeps these sums beside the records of the tenants, so the cost does not depend on their number. The sums
/// begin when all nodes run version 0.3.0.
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
