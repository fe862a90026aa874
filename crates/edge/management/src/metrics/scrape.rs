//! Reads all metrics of a node. `/metrics` and the export by OTLP show the same values, each in its format.

use bifrust_model::EventKind;
use bifrust_plugin_api::Events;

use crate::broker::BrokerSlot;
use crate::groups::figures;
use crate::metrics::meters::{MeterRegistry, Series};
use crate::metrics::process::Process;
use crate::metrics::values::{Metric, Samples, distribution};
use crate::metrics::{groups, usage};

/// Reads all metrics. Those of tenants exist once the broker runs.
pub fn scrape(registry: &MeterRegistry, events: &Events, broker: &BrokerSlot) -> Vec<Metric> {
    let mut metrics = registered(registry);
    let count = |kind: &EventKind| (vec![("type", kind.to_string())], events.count(*kind) as f64);
    metrics.push(Metric::new(
        "bifrust_events",
        "Events since the start, by type.",
        Samples::Counter(EventKind::ALL.iter().map(count).collect()),
    ));
    metrics.push(Metric::new(
        "bifrust_log_lines_dropped",
        "Log lines that were dropped because the program that reads the log did not take them.",
        Samples::Counter(vec![(
            Vec::new(),
            bifrust_log_lines::dropped_lines() as f64,
        )]),
    ));
    metrics.extend(Process::read().iter().flat_map(Process::metrics));
    if let Some(broker) = broker.get() {
        metrics.extend(usage::metrics(&broker.ledger));
        metrics.extend(super::registry::metrics(&broker.services.registry));
        metrics.extend(groups::metrics(&figures::of_node(
            &broker.services,
            None,
            groups::GROUPS_MAX,
        )));
    }
    metrics
}

fn registered(registry: &MeterRegistry) -> Vec<Metric> {
    let families = registry.families();
    let metrics = families.by_name.iter().filter_map(|(name, family)| {
        let mut samples = match family.series.values().next()? {
            Series::Counter(_) => Samples::Counter(Vec::new()),
            Series::Gauge(_) => Samples::Gauge(Vec::new()),
            Series::Histogram(_) => Samples::Histogram(Vec::new()),
        };
        for (labels, series) in &family.series {
            let labels = labels.clone();
            match (&mut samples, series) {
                (Samples::Counter(all), Series::Counter(counter)) => {
                    all.push((labels, counter.value() as f64));
                }
                (Samples::Gauge(all), Series::Gauge(gauge)) => {
                    all.push((labels, gauge.value() as f64));
                }
                (Samples::Histogram(all), Series::Histogram(histogram)) => {
                    all.push((labels, distribution(name, histogram.values())));
                }
                // One name with two types is a programming error, which no format can show.
                _ => {}
            }
        }
        Some(Metric::new(*name, family.help, samples))
    });
    metrics.collect()
}
