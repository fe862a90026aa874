//! What each node tells the others about itself: its state and its ranges.

use std::sync::Arc;
use std::time::SystemTime;

use bifrust_formats::types::{NodeState, Range};
use bifrust_kv::{RangeSummary, Role};
use bifrust_mqtt::{Mailboxes, Services};
use bifrust_text::time::format_seconds;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::cluster::readiness::Health;
use crate::metrics::meters::MeterRegistry;
use crate::metrics::process;
use crate::nodes::{NodeRequest, Nodes};

/// Asks a node for its [`NodeState`].
#[derive(Serialize, Deserialize)]
pub struct AskState;

impl NodeRequest for AskState {
    const NAME: &'static str = "node.state";
    type Answer = NodeState;
}

/// Asks a node for the ranges of which it has a replica.
#[derive(Serialize, Deserialize)]
pub struct AskRanges;

impl NodeRequest for AskRanges {
    const NAME: &'static str = "node.ranges";
    type Answer = Vec<Range>;
}

/// A key as [`Range`] shows it. These texts have the order of their keys.
pub(crate) fn hex(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn range_of(range: RangeSummary) -> Range {
    let nodes = |is_chosen: fn(Role) -> bool| {
        let chosen = range.replicas.iter().filter(|one| is_chosen(one.role));
        chosen.map(|one| one.node.to_string()).collect()
    };
    Range {
        id: format!("{:016x}", range.id.0),
        service: range.service.to_owned(),
        start: hex(&range.bounds.start),
        end: range.bounds.end.as_deref().map(hex),
        leader: range.leader.map(|node| node.to_string()),
        term: range.term,
        voters: nodes(|role| role != Role::Learner),
        learners: nodes(|role| role == Role::Learner),
        joining: nodes(|role| role == Role::Joining),
        leaving: nodes(|role| matches!(role, Role::Leaving | Role::Retiring)),
        behind: range.behind.iter().map(ToString::to_string).collect(),
        bytes: range.bytes,
    }
}

/// Makes this node answer questions about its state and its ranges.
pub fn serve_survey(
    nodes: &Nodes,
    health: Health,
    mailboxes: Arc<Mailboxes>,
    ranges: bifrust_kv::Node,
    meters: Arc<MeterRegistry>,
    services: &Services,
) {
    let (inbox, clock) = (services.inbox.clone(), services.clock.clone());
    let started_at = format_seconds(SystemTime::now());
    nodes.serve(move |AskState| {
        let gauge = |name| {
            meters
                .values(name)
                .iter()
                .map(|(_, value)| value)
                .sum::<u64>()
        };
        let of_sessions = (gauge("bifrust_inbox_long_queues") > 0)
            .then(|| gauge("bifrust_inbox_long_queue_age_seconds"));
        let partitions = inbox.measured_partitions(None);
        let oldest_ms = partitions.iter().filter_map(|it| it.size.oldest_ms).min();
        let of_groups = oldest_ms.map(|ms| clock.now_ms().saturating_sub(ms) / 1000);
        std::future::ready(NodeState {
            readiness: health.readiness().in_words().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            started_at: started_at.clone(),
            connections: mailboxes.connections(),
            memory_bytes: process::resident_bytes(),
            oldest_queued_seconds: of_sessions.max(of_groups),
        })
    });
    nodes.serve(move |AskRanges| {
        let (tell, told) = oneshot::channel();
        ranges.ranges(Box::new(move |all| drop(tell.send(all))));
        // A node that has stopped has no ranges.
        async { told.await.into_iter().flatten().map(range_of).collect() }
    });
}
