//! Reads all metrics of a node. `/metrics` and the export by OTLP show the same values, each in its format.

use std::time::Duration;

use bifrust_model::EventKind;
use bifrust_mqtt::Durations;
use bifrust_plugin_api::{BUCKET_BOUNDS, Events};

use crate::broker::BrokerSlot;
use crate::metric::{Distribution, Metric, Samples};
use crate::process::Process;
use crate::registry::{MeterRegistry, Series};
use crate::usage;

/// Reads all metrics. Those of tenants exist once the broker runs.
pub fn scrape(registry: &MeterRegistry, events: &Events, broker: &BrokerSlot) -> Vec<Metric> {
    let mut metrics = registered(registry);
    let count = |kind: &EventKind| (vec![("type", kind.to_string())], events.count(*kind) as f64);
    metrics.push(Metric::new(
        "bifrust_events",
        "Events since the start, by type.",
        Samples::Counter(EventKind::ALL.iter().map(count).collect()),
    ));
    metrics.extend(Process::read().iter().flat_map(Process::metrics));
    if let Some(broker) = broker.get() {
        metrics.extend(usage::metrics(&broker.ledger));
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

/// The buckets and the sum of the histogram with this name, in the unit that the name states.
pub(crate) fn distribution(
    name: &str,
    (counts, sum): ([u64; BUCKET_BOUNDS.len() + 1], u64),
) -> Distribution {
    let scale = if name.ends_with("_seconds") {
        Duration::from_secs(1).div_duration_f64(Durations::UNIT)
    } else {
        1.0
    };
    Distribution {
        bounds: BUCKET_BOUNDS.map(|bound| bound as f64 / scale),
        counts,
        sum: sum as f64 / scale,
    }
}
