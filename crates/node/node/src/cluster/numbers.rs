//! Publishes the counters of the membership as metrics.

use std::collections::BTreeSet;

use bifrust_cluster::{Counters, MemberState, Status};
use bifrust_kv::Hosted;
use bifrust_kv::fitness::{LinkFault, Symptom};
use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};

/// Reads one value of the counters.
type Shown = fn(&Counters) -> u64;

/// Reasons for which packets and messages are refused, with their counters.
const REFUSED: [(&str, Shown); 11] = [
    ("unauthentic", |counters| counters.unauthentic),
    ("other-version", |counters| counters.other_version),
    ("malformed", |counters| counters.malformed),
    ("misdirected", |counters| counters.misdirected),
    ("foreign", |counters| counters.foreign),
    ("replayed", |counters| counters.replayed),
    ("ended", |counters| counters.ended),
    ("unproven", |counters| counters.unproven),
    ("unasked", |counters| counters.unasked),
    ("message-malformed", |counters| counters.messages_malformed),
    ("row", |counters| counters.rows_refused),
];

const PLAIN: [(&str, &str, Shown); 7] = [
    (
        "bifrust_cluster_packets_in",
        "Packets received from other nodes.",
        |counters| counters.packets_in,
    ),
    (
        "bifrust_cluster_packets_out",
        "Packets sent to other nodes.",
        |counters| counters.packets_out,
    ),
    (
        "bifrust_cluster_packet_bytes_out",
        "Bytes of packets sent to other nodes.",
        |counters| counters.packet_bytes_out,
    ),
    (
        "bifrust_cluster_packets_unsent",
        "Packets that the socket refused to send.",
        |counters| counters.packets_unsent,
    ),
    (
        "bifrust_cluster_messages_out",
        "Membership messages sent over TCP links.",
        |counters| counters.messages_out,
    ),
    (
        "bifrust_cluster_message_bytes_out",
        "Bytes of membership messages sent over TCP links.",
        |counters| counters.message_bytes_out,
    ),
    (
        "bifrust_cluster_waiting_dropped",
        "Payloads dropped while too many waited for a peer's proof.",
        |counters| counters.waiting_dropped,
    ),
];

pub(super) struct Numbers {
    counters: Vec<(Counter, Shown)>,
    nodes: [(Gauge, MemberState); 3],
    may_fail: Gauge,
    zones: Gauge,
    unfit: [(Gauge, Symptom); Symptom::ALL.len()],
    faulty_links: [(Gauge, LinkFault); LinkFault::ALL.len()],
    clock_ahead: Gauge,
    zone_may_fail: Gauge,
}

impl Numbers {
    pub(super) fn new(meters: &dyn Meters) -> Self {
        let refused = REFUSED.iter().map(|(reason, shown)| {
            let meter = Meter::new(
                "bifrust_cluster_refused",
                "Packets and messages of other nodes that were refused.",
            );
            (meters.counter(meter.label("reason", *reason)), *shown)
        });
        let plain = PLAIN
            .iter()
            .map(|(name, help, shown)| (meters.counter(Meter::new(name, help)), *shown));
        let nodes = |state| {
            let meter = Meter::new(
                "bifrust_cluster_nodes",
                "Nodes of the cluster, including this one.",
            );
            meters.gauge(meter.label("state", state))
        };
        let unfit = |symptom: Symptom| {
            let meter = Meter::new(
                "bifrust_cluster_unfit",
                "1 while this node is unfit for this reason.",
            );
            (meters.gauge(meter.label("reason", symptom.name())), symptom)
        };
        let faulty_links = |fault: LinkFault| {
            let meter = Meter::new(
                "bifrust_cluster_faulty_links",
                "Other nodes that are alive, and whose link to this node has this fault.",
            );
            (meters.gauge(meter.label("fault", fault.name())), fault)
        };
        let shares_data = Meter::new("bifrust_cluster_shares_data", "Always 1 in a cluster.");
        meters.gauge(shares_data).set(1);
        Self {
            counters: refused.chain(plain).collect(),
            nodes: [
                (nodes("alive"), MemberState::Alive),
                (nodes("suspect"), MemberState::Suspect),
                (nodes("down"), MemberState::Down),
            ],
            may_fail: meters.gauge(Meter::new(
                "bifrust_cluster_nodes_may_fail",
                "Nodes that may fail at present, whichever they are, without any data becoming unavailable.",
            )),
            unfit: Symptom::ALL.map(unfit),
            faulty_links: LinkFault::ALL.map(faulty_links),
            clock_ahead: meters.gauge(Meter::new(
                "bifrust_cluster_clock_ahead_seconds",
                "How far the system clock is ahead of the other nodes' clocks; negative if it is behind, 0 up to 2 s.",
            )),
            zones: meters.gauge(Meter::new("bifrust_cluster_zones", "Zones with a node that is not down.")),
            zone_may_fail: meters.gauge(Meter::new(
                "bifrust_cluster_zone_may_fail",
                "1 if any one zone may fail at present without any data becoming unavailable.",
            )),
        }
    }

    pub(super) fn show(&self, status: &Status, counters: &Counters, hosted: &Hosted) {
        let own = hosted
            .fitness
            .get(&status.own.node.id)
            .copied()
            .unwrap_or_default();
        for (gauge, symptom) in &self.unfit {
            gauge.set((own.symptom == Some(*symptom)).into());
        }
        for (gauge, fault) in &self.faulty_links {
            let links = hosted.faulty_links.values().filter(|it| *it == fault);
            gauge.set(i64::try_from(links.count()).unwrap_or(i64::MAX));
        }
        self.clock_ahead.set(own.clock_ahead_seconds);
        let zones: BTreeSet<_> = hosted.zones.values().collect();
        self.zones
            .set(i64::try_from(zones.len()).unwrap_or(i64::MAX));
        self.zone_may_fail
            .set((hosted.zone_may_fail == Some(true)).into());
        self.may_fail
            .set(i64::try_from(hosted.may_fail).unwrap_or(i64::MAX));
        for (counter, shown) in &self.counters {
            counter.add(shown(counters).saturating_sub(counter.value()));
        }
        let states = status.members.iter().map(|member| member.state);
        let states: Vec<_> = states.chain([MemberState::Alive]).collect();
        for (gauge, state) in &self.nodes {
            let count = states.iter().filter(|found| *found == state).count();
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }
}
