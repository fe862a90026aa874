//! The metrics of one tenant, for its own Prometheus.

use std::future::ready;

use axum::http::header;
use axum::response::IntoResponse;
use bifrust_formats::fields::Time;
use bifrust_management::broker::Broker;
use bifrust_management::groups::figures;
use bifrust_management::metrics::values::{Metric, Samples};
use bifrust_management::metrics::{groups, text, usage};
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::{TenantName, TenantNumber};
use bifrust_objects::Report;
use bifrust_registry::{Metered, RECORDS_MAX, RecordsWanted, Registry};
use bifrust_usage::{Ledger, Shown, Statistics};
use futures_util::future::join3;
use serde::{Deserialize, Serialize};

use super::objects::showing::reports;
use super::usage::{HOUR_SECONDS, number_of, read};
use crate::extract::{OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;

const DAY_HOURS: u32 = 24;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_tenant_metrics))
}

/// Asks a node for the statistics of the tenant with this number.
#[derive(Serialize, Deserialize)]
struct ReadStatistics(u64);

impl NodeRequest for ReadStatistics {
    const NAME: &'static str = "usage.statistics";
    type Answer = Statistics;
}

pub(super) fn serve(nodes: &Nodes, ledger: &Ledger) {
    let ledger = ledger.clone();
    nodes.serve(move |ReadStatistics(tenant)| ready(ledger.statistics(TenantNumber(tenant))));
}

/// Scrape the metrics of a tenant
///
/// Any node answers for the whole cluster, in the text format of Prometheus. The counters of traffic come from metering,
/// and begin at 0 each midnight in UTC. Messages by QoS, failed logins and latencies have series for each node that answers.
/// A group has series only while the leaders of all its partitions answer.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/metrics", tag = "usage", security(("key" = ["viewer"])),
    responses((status = 200, description = "The metrics", content((String = "text/plain")))))]
async fn get_tenant_metrics(
    Running(broker): Running,
    OfTenant(name): OfTenant,
) -> Result<impl IntoResponse, Problem> {
    let registry = &broker.services.registry;
    let number = number_of(registry, &name)?;
    let mut metrics = usage::of_tenants(&[Shown {
        tenant: Some(name.clone()),
        levels: broker.services.account_with_totals(number).await.total(),
        metered: metered_today(registry, number).await?,
        statistics: Statistics::default(),
    }]);
    let limits = registry.limits(number);
    let limits = (limits.iter()).map(|(quota, limit)| {
        (
            vec![("quota", quota.to_string()), ("tenant", name.to_string())],
            limit as f64,
        )
    });
    metrics.push(Metric::new(
        "bifrust_tenant_quota",
        "The limit of a quota.",
        Samples::Gauge(limits.collect()),
    ));
    // Each waits for all nodes, so a node that hangs delays the scrape only once.
    let (statistics, objects, mut queues) = join3(
        of_statistics(&broker, &name, number),
        of_objects(&broker, &name),
        figures::of_cluster(&broker.nodes, Some(number), groups::GROUPS_MAX),
    )
    .await;
    // A backlog that is too low would make an autoscaler stop workers.
    queues.retain(figures::GroupFigures::is_complete);
    metrics.extend(
        statistics
            .into_iter()
            .chain(objects)
            .chain(groups::metrics(&queues)),
    );
    Ok((
        [(header::CONTENT_TYPE, text::MEDIA_TYPE)],
        text::render(&metrics),
    ))
}

async fn metered_today(registry: &Registry, tenant: TenantNumber) -> Result<Metered, Problem> {
    let midnight = (Time::now().0 / HOUR_SECONDS) as u32 / DAY_HOURS * DAY_HOURS;
    let wanted = RecordsWanted {
        first: (midnight, TenantNumber(0)),
        until: midnight + DAY_HOURS,
        tenant: Some(tenant),
        limit: RECORDS_MAX,
    };
    let mut sum = Metered::default();
    read(registry, wanted)
        .await?
        .iter()
        .for_each(|(_, used)| sum.add(&used.metered));
    Ok(sum)
}

/// Each node has series of its own, because a sum would fall when one of them restarts or does not answer.
async fn of_statistics(broker: &Broker, name: &TenantName, tenant: TenantNumber) -> [Metric; 5] {
    let answers = broker.nodes.ask_all(&ReadStatistics(tenant.0)).await;
    let labelled = answers.answered.iter().map(|(node, statistics)| {
        (
            vec![("node", node.to_string()), ("tenant", name.to_string())],
            statistics,
        )
    });
    usage::statistics::metrics(&Vec::from_iter(labelled))
}

/// Each node has series of its own, because a sum would fall when one of them does not answer.
async fn of_objects(broker: &Broker, tenant: &TenantName) -> [Metric; 3] {
    let reports = reports(broker, tenant).await;
    let samples = |value: fn(&Report) -> u64| {
        let all = reports.iter().map(|(node, it)| {
            let labels = vec![
                ("kind", it.kind.clone()),
                ("name", it.name.clone()),
                ("node", node.to_string()),
                ("tenant", tenant.to_string()),
            ];
            (labels, value(&it.report) as f64)
        });
        all.collect()
    };
    [
        Metric::new(
            "bifrust_tenant_object_successes",
            "Clients that an object accepted, or events that it sent.",
            Samples::Counter(samples(|it| it.succeeded)),
        ),
        Metric::new(
            "bifrust_tenant_object_failures",
            "Clients that an object refused or could not check, or events that it dropped.",
            Samples::Counter(samples(|it| it.failed)),
        ),
        Metric::new(
            "bifrust_tenant_object_usable",
            "0 if the node cannot use the object.",
            Samples::Gauge(samples(|it| it.problem.is_none().into())),
        ),
    ]
}
