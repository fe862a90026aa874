//! The values of metrics at one moment.

use std::time::Duration;

use bifrust_mqtt::Durations;
use bifrust_plugin_api::BUCKET_BOUNDS;

use crate::metrics::meters::Labels;

/// All series with the same name, at one moment.
#[derive(Clone, Debug)]
pub struct Metric {
    /// The name in Prometheus style, without `_total`.
    pub name: String,
    /// The description.
    pub help: String,
    /// The value of each series.
    pub samples: Samples,
}

/// The labels and values of series.
#[derive(Clone, Debug)]
pub enum Samples {
    /// Numbers that only increase.
    Counter(Vec<(Labels, f64)>),
    /// Numbers that can increase and decrease.
    Gauge(Vec<(Labels, f64)>),
    /// Distributions.
    Histogram(Vec<(Labels, Distribution)>),
}

/// The value of a histogram, in the unit that its name states.
#[derive(Clone, Debug)]
pub struct Distribution {
    /// The upper bound of each bucket but the last, which has none.
    pub bounds: [f64; BUCKET_BOUNDS.len()],
    /// The number of values in each bucket, not cumulative.
    pub counts: [u64; BUCKET_BOUNDS.len() + 1],
    /// The sum of all values.
    pub sum: f64,
}

impl Metric {
    /// A metric with its description and values.
    pub fn new(name: impl Into<String>, help: impl Into<String>, samples: Samples) -> Self {
        Self {
            name: name.into(),
            help: help.into(),
            samples,
        }
    }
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
