//! The metrics of tenants that metering does not have: messages by QoS, failed logins and latencies.

use bifrust_usage::{Latencies, Statistics};

use crate::metrics::meters::Labels;
use crate::metrics::values::{Metric, Samples, distribution};

/// The metrics with series for each of these statistics, which come with their labels.
pub fn metrics(all: &[(Labels, &Statistics)]) -> [Metric; 5] {
    let messages = |name: &str, help: &str, of: fn(&Statistics) -> &[u64; 3]| {
        let samples = all.iter().flat_map(|(labels, statistics)| {
            let counts = (0..).zip(of(statistics));
            counts.map(|(qos, count)| (with_qos(labels, qos), *count as f64))
        });
        Metric::new(name, help, Samples::Counter(samples.collect()))
    };
    let latencies = |name: &str, help: &str, of: fn(&Statistics) -> &[Latencies; 2]| {
        let samples = all.iter().flat_map(|(labels, statistics)| {
            let histograms = (1..).zip(of(statistics));
            histograms.map(|(qos, it)| {
                (
                    with_qos(labels, qos),
                    distribution(name, (it.counts, it.sum)),
                )
            })
        });
        Metric::new(name, help, Samples::Histogram(samples.collect()))
    };
    let failed_logins = (all.iter()).map(|(labels, it)| (labels.clone(), it.failed_logins as f64));
    [
        messages(
            "bifrust_tenant_qos_messages_received",
            "Messages from clients and from the API, by QoS.",
            |it| &it.messages_in,
        ),
        messages(
            "bifrust_tenant_qos_messages_sent",
            "PUBLISH packets sent to clients, by QoS.",
            |it| &it.messages_out,
        ),
        Metric::new(
            "bifrust_tenant_failed_logins",
            "CONNECT packets that were refused for wrong credentials, a ban or a missing permission.",
            Samples::Counter(failed_logins.collect()),
        ),
        latencies(
            "bifrust_tenant_publish_ack_seconds",
            "Time from reading a PUBLISH to its PUBACK or PUBREC, for a sample of the messages.",
            |it| &it.publish_acks,
        ),
        latencies(
            "bifrust_tenant_delivery_ack_seconds",
            "Time from sending a PUBLISH to the subscriber's PUBACK or PUBCOMP, for a sample of the messages.",
            |it| &it.delivery_acks,
        ),
    ]
}

fn with_qos(labels: &Labels, qos: u8) -> Labels {
    let mut labels = labels.clone();
    labels.push(("qos", qos.to_string()));
    labels.sort_unstable();
    labels
}
