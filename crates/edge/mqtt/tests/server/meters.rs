//! Meters that keep one counter for a test to read.

use bifrust_plugin_api::{Counter, Gauge, Histogram, Meter, Meters};

pub(crate) struct OneCounter {
    name: &'static str,
    counter: Counter,
}

impl OneCounter {
    pub(crate) fn named(name: &'static str) -> Self {
        let counter = Counter::default();
        Self { name, counter }
    }

    pub(crate) fn value(&self) -> u64 {
        self.counter.value()
    }
}

impl Meters for OneCounter {
    fn counter(&self, meter: Meter) -> Counter {
        if meter.name == self.name {
            self.counter.clone()
        } else {
            Counter::default()
        }
    }

    fn gauge(&self, _meter: Meter) -> Gauge {
        Gauge::default()
    }

    fn histogram(&self, _meter: Meter) -> Histogram {
        Histogram::default()
    }
}
