//! Sends all metrics of the node once per interval.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant, SystemTime};

use bifrust_http_client::Client;
use bifrust_management::metrics::meters::Labels;
use bifrust_management::metrics::values::{self, Samples};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum, metric::Data, number_data_point::Value,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use parking_lot::Mutex;

use super::{export, scope, text, unix_nanos};
use crate::counters::Counters;
use crate::pump::Pump;

/// The name of this export in metrics and log lines.
pub(crate) const NAME: &str = "otlp.metrics";

/// Reads all metrics of the node.
pub(crate) type Scrape = Box<dyn Fn() -> Vec<values::Metric> + Send>;

pub(crate) struct MetricExport {
    pub(crate) client: Client,
    pub(crate) interval: Duration,
    pub(crate) counters: Arc<Counters>,
    /// When the counters were 0.
    pub(crate) since: SystemTime,
}

impl MetricExport {
    /// Starts the thread, which exports once per interval and once more at the stop. It repeats no failed request,
    /// because the values are cumulative: the next one contains them.
    pub(crate) fn start(self, resource: Resource, scrape: Scrape) -> io::Result<Pump> {
        let (stop, stopped) = channel();
        let scrape = Arc::new(Mutex::new(Some(scrape)));
        let released = scrape.clone();
        Pump::spawn(
            self.counters.clone(),
            move |_| stop.send(()).unwrap_or_default(),
            move || *released.lock() = None,
            move || {
                let (mut began, mut goes_on) = (Instant::now(), true);
                while goes_on {
                    let pause = self.interval.saturating_sub(began.elapsed());
                    goes_on = stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
                    began = Instant::now();
                    let Some(metrics) = scrape.lock().as_ref().map(|scrape| scrape()) else {
                        return;
                    };
                    self.send(&resource, metrics);
                }
            },
        )
    }

    fn send(&self, resource: &Resource, metrics: Vec<values::Metric>) {
        let times = (unix_nanos(self.since), unix_nanos(SystemTime::now()));
        let points = metrics.iter().map(points).sum();
        let metrics = metrics
            .into_iter()
            .filter(|metric| self::points(metric) > 0);
        let request = ExportMetricsServiceRequest {
            resource_metrics: vec![ResourceMetrics {
                resource: Some(resource.clone()),
                scope_metrics: vec![ScopeMetrics {
                    scope: scope(),
                    metrics: metrics.map(|metric| convert(metric, times)).collect(),
                    ..ScopeMetrics::default()
                }],
                ..ResourceMetrics::default()
            }],
        };
        let result = export(
            &self.client,
            &request,
            points,
            |response: ExportMetricsServiceResponse| {
                (response.partial_success).map(|it| (it.rejected_data_points, it.error_message))
            },
        );
        self.counters.count(points, result);
    }
}

fn points(metric: &values::Metric) -> usize {
    match &metric.samples {
        Samples::Counter(samples) | Samples::Gauge(samples) => samples.len(),
        Samples::Histogram(samples) => samples.len(),
    }
}

fn convert(metric: values::Metric, (start_time_unix_nano, time_unix_nano): (u64, u64)) -> Metric {
    let number = |(labels, value)| NumberDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano,
        time_unix_nano,
        value: Some(Value::AsDouble(value)),
        ..NumberDataPoint::default()
    };
    let distribution = |(labels, value): (_, values::Distribution)| HistogramDataPoint {
        attributes: attributes(labels),
        start_time_unix_nano,
        time_unix_nano,
        count: value.counts.iter().sum(),
        sum: Some(value.sum),
        bucket_counts: value.counts.into(),
        explicit_bounds: value.bounds.into(),
        ..HistogramDataPoint::default()
    };
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let data = match metric.samples {
        Samples::Counter(samples) => Data::Sum(Sum {
            data_points: samples.into_iter().map(number).collect(),
            aggregation_temporality,
            is_monotonic: true,
        }),
        Samples::Gauge(samples) => Data::Gauge(Gauge {
            data_points: samples.into_iter().map(number).collect(),
        }),
        Samples::Histogram(samples) => Data::Histogram(Histogram {
            data_points: samples.into_iter().map(distribution).collect(),
            aggregation_temporality,
        }),
    };
    // Other units are left out: a collector would add them to the name, which would then differ from `/metrics`.
    let unit = match metric.name.rsplit('_').next() {
        Some("seconds") => "s",
        Some("bytes") => "By",
        _ => "",
    };
    Metric {
        unit: unit.to_owned(),
        name: metric.name,
        description: metric.help,
        data: Some(data),
        ..Metric::default()
    }
}

fn attributes(labels: Labels) -> Vec<KeyValue> {
    labels
        .into_iter()
        .map(|(name, value)| text(name, value))
        .collect()
}
