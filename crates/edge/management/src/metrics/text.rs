//! Writes metrics in the Prometheus text format.

use std::fmt::Write as _;

use crate::metrics::meters::Labels;
use crate::metrics::values::{Distribution, Metric, Samples};

/// The name and version of the format.
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Writes metrics. The name of a counter gets the suffix `_total`.
pub fn render(metrics: &[Metric]) -> String {
    let mut text = String::with_capacity(16 << 10);
    for metric in metrics {
        let (kind, suffix) = match metric.samples {
            Samples::Counter(_) => ("counter", "_total"),
            Samples::Gauge(_) => ("gauge", ""),
            Samples::Histogram(_) => ("histogram", ""),
        };
        let name = format!("{}{suffix}", metric.name);
        line(&mut text, format_args!("# HELP {name} {}", metric.help));
        line(&mut text, format_args!("# TYPE {name} {kind}"));
        match &metric.samples {
            Samples::Counter(samples) | Samples::Gauge(samples) => {
                for (labels, value) in samples {
                    let labels = in_braces(labels, None);
                    line(&mut text, format_args!("{name}{labels} {value}"));
                }
            }
            Samples::Histogram(samples) => {
                for (labels, distribution) in samples {
                    write_histogram(&mut text, &name, labels, distribution);
                }
            }
        }
    }
    text
}

fn line(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    let _ = writeln!(text, "{arguments}"); // writing to a String cannot fail
}

fn write_histogram(text: &mut String, name: &str, labels: &Labels, distribution: &Distribution) {
    let mut total = 0;
    for (index, count) in distribution.counts.iter().enumerate() {
        total += count;
        let bound = distribution.bounds.get(index);
        let bound = bound.map_or_else(|| "+Inf".to_owned(), f64::to_string);
        let labels = in_braces(labels, Some(("le", &bound)));
        line(text, format_args!("{name}_bucket{labels} {total}"));
    }
    let (labels, sum) = (in_braces(labels, None), distribution.sum);
    line(text, format_args!("{name}_sum{labels} {sum}"));
    line(text, format_args!("{name}_count{labels} {total}"));
}

fn in_braces(labels: &Labels, last: Option<(&str, &str)>) -> String {
    let all = labels
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .chain(last);
    let mut text = String::new();
    for (name, value) in all {
        text.push(if text.is_empty() { '{' } else { ',' });
        text.push_str(name);
        text.push_str("=\"");
        for char in value.chars() {
            match char {
                '\\' => text.push_str("\\\\"),
                '"' => text.push_str("\\\""),
                '\n' => text.push_str("\\n"),
                char => text.push(char),
            }
        }
        text.push('"');
    }
    if !text.is_empty() {
        text.push('}');
    }
    text
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Event, EventKind, Hlc};
    use bifrust_plugin_api::{Events, Meter, Meters as _};

    use super::*;
    use crate::broker::BrokerSlot;
    use crate::metrics::meters::MeterRegistry;
    use crate::metrics::scrape::scrape;

    #[test]
    fn meters_are_shown_in_the_text_format() {
        let registry = MeterRegistry::new();
        let counter = Meter::new("bifrust_messages", "Messages.");
        registry.counter(counter.clone().label("qos", "1")).add(5);
        registry.counter(counter.label("qos", "a\"\\\nb")).add(1);
        registry
            .gauge(Meter::new("bifrust_connections", "C."))
            .set(-2);
        let events = Events::new(Vec::new());
        events.emit(EventKind::Kicked, || {
            Event::new(EventKind::Kicked, Hlc::default())
        });
        let text = render(&scrape(&registry, &events, &BrokerSlot::default()));
        for expected in [
            "# HELP bifrust_messages_total Messages.\n# TYPE bifrust_messages_total counter\n",
            "bifrust_messages_total{qos=\"1\"} 5\n",
            "bifrust_messages_total{qos=\"a\\\"\\\\\\nb\"} 1\n",
            "# TYPE bifrust_connections gauge\nbifrust_connections -2\n",
            "bifrust_events_total{type=\"KICKED\"} 1\n",
            "bifrust_events_total{type=\"IDLE\"} 0\n",
        ] {
            assert!(text.contains(expected), "{expected}\nnot in\n{text}");
        }
    }

    #[test]
    fn a_histogram_is_cumulative() {
        let registry = MeterRegistry::new();
        let histogram = registry.histogram(Meter::new("bifrust_ms", "T.").label("a", "b"));
        for value in [1, 2, 40_000] {
            histogram.record(value);
        }
        let events = Events::new(Vec::new());
        let text = render(&scrape(&registry, &events, &BrokerSlot::default()));
        for expected in [
            "bifrust_ms_bucket{a=\"b\",le=\"1\"} 1\n",
            "bifrust_ms_bucket{a=\"b\",le=\"30000\"} 2\n",
            "bifrust_ms_bucket{a=\"b\",le=\"+Inf\"} 3\n",
            "bifrust_ms_sum{a=\"b\"} 40003\nbifrust_ms_count{a=\"b\"} 3\n",
        ] {
            assert!(text.contains(expected), "{expected}\nnot in\n{text}");
        }
    }
}
