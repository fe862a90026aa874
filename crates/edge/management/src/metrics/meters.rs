//! The registry of all metrics of the process.

use std::collections::BTreeMap;

use bifrust_plugin_api::{Counter, Gauge, Histogram, Meter, Meters};
use parking_lot::{Mutex, MutexGuard};

/// Maximum number of series. Further ones are not shown.
const SERIES_MAX: usize = 200_000;

/// The label names and values of a series.
pub type Labels = Vec<(&'static str, String)>;

/// The metrics that `/metrics` shows.
#[derive(Debug, Default)]
pub struct MeterRegistry {
    families: Mutex<Families>,
}

#[derive(Debug, Default)]
pub(crate) struct Families {
    pub(crate) by_name: BTreeMap<&'static str, Family>,
    series: usize,
}

/// All series with the same name.
#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) help: &'static str,
    pub(crate) series: BTreeMap<Labels, Series>,
}

/// The value of a series.
#[derive(Clone, Debug)]
pub(crate) enum Series {
    Counter(Counter),
    Gauge(Gauge),
    Histogram(Histogram),
}

impl MeterRegistry {
    /// An empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn families(&self) -> MutexGuard<'_, Families> {
        self.families.lock()
    }

    /// The value of each series of a counter or gauge, with the value of its first label. Negative values count as 0.
    pub fn values(&self, name: &str) -> Vec<(String, u64)> {
        let families = self.families();
        let all = families.by_name.get(name).into_iter();
        let values = all.flat_map(|it| &it.series).map(|(labels, series)| {
            let value = match series {
                Series::Counter(counter) => counter.value(),
                Series::Gauge(gauge) => gauge.value().try_into().unwrap_or(0),
                Series::Histogram(_) => 0,
            };
            let label = labels.first().map(|(_, label)| label.clone());
            (label.unwrap_or_default(), value)
        });
        values.collect()
    }

    /// The sum of all series of a counter or gauge.
    pub(crate) fn sum(&self, name: &str) -> u64 {
        self.values(name).iter().map(|(_, value)| value).sum()
    }

    /// Returns the series of a metric, or registers `new`. If there are too many series, the
    /// returned handle is not registered.
    fn series(&self, mut meter: Meter, new: Series) -> Series {
        meter.labels.sort_unstable();
        let mut families = self.families();
        let is_full = families.series >= SERIES_MAX;
        let family = families
            .by_name
            .entry(meter.name)
            .or_insert_with(|| Family {
                help: meter.help,
                series: BTreeMap::new(),
            });
        if let Some(there) = family.series.get(&meter.labels) {
            return there.clone();
        }
        if is_full {
            return new;
        }
        family.series.insert(meter.labels, new.clone());
        families.series += 1;
        new
    }
}

// Registering a name with two different types is a programming error. The second caller gets a
// handle that is not registered, so the first one stays correct.
impl Meters for MeterRegistry {
    fn counter(&self, meter: Meter) -> Counter {
        match self.series(meter, Series::Counter(Counter::default())) {
            Series::Counter(counter) => counter,
            _ => Counter::default(),
        }
    }

    fn gauge(&self, meter: Meter) -> Gauge {
        match self.series(meter, Series::Gauge(Gauge::default())) {
            Series::Gauge(gauge) => gauge,
            _ => Gauge::default(),
        }
    }

    fn histogram(&self, meter: Meter) -> Histogram {
        match self.series(meter, Series::Histogram(Histogram::default())) {
            Series::Histogram(histogram) => histogram,
            _ => Histogram::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_meter_has_one_handle_whatever_the_order_of_labels() {
        let registry = MeterRegistry::new();
        let meter = || Meter::new("bifrust_x", "X.");
        let first = registry.counter(meter().label("a", "1").label("b", "2"));
        let second = registry.counter(meter().label("b", "2").label("a", "1"));
        let other = registry.counter(meter().label("a", "2"));
        first.add(3);
        assert_eq!((second.value(), other.value()), (3, 0));
    }
}
