//! `bifrust status`: the nodes or ranges of a running broker.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use bifrust_api::types::{ClusterPage, NodeReport, Range};
use clap::Args;
use ureq::http::StatusCode;

use super::{Answer, Client, Common, Output, Refusal, columns};
use crate::node_names::{short_id, short_label};

/// Time between two requests with `--wait`.
const ASK_EVERY: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// List the ranges of stored data with their leaders and replicas, instead of the nodes
    #[arg(long)]
    ranges: bool,
    /// Wait until all is well, also for a node that does not answer yet, but at most this long [default: 60s]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60s", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let wait = arguments.wait.unwrap_or_default();
    let is_well = if arguments.ranges {
        ranges(&client, output, wait)?
    } else {
        nodes(&client, output, wait)?
    };
    Ok(u8::from(!is_well).into())
}

/// Reads a list until all its items are well, or the time has passed. Returns the last one, and whether they are.
fn read<T: serde::de::DeserializeOwned>(
    client: &Client,
    path: &str,
    wait: Duration,
    are_well: impl Fn(&[Answer<T>]) -> bool,
) -> anyhow::Result<(ClusterPage<Answer<T>>, bool)> {
    let started = Instant::now();
    loop {
        let list = client.get::<ClusterPage<Answer<T>>>(path, &[]).map(|list| {
            let are_well = are_well(&list.items);
            (list, are_well)
        });
        let is_final = match &list {
            Ok((_, are_well)) => *are_well,
            Err(error) => (error.downcast_ref::<Refusal>()).is_some_and(|it| {
                it.status.is_client_error() && it.status != StatusCode::TOO_MANY_REQUESTS
            }),
        };
        if is_final || started.elapsed() >= wait {
            return list;
        }
        std::thread::sleep(ASK_EVERY);
    }
}

/// Returns whether all nodes are ready.
fn nodes(client: &Client, output: &Output, wait: Duration) -> anyhow::Result<bool> {
    let is_ready = |node: &NodeReport| {
        node.state
            .as_ref()
            .is_some_and(|it| it.readiness == "ready")
    };
    // A node that was stopped in order is not listed, so a script that restarts nodes would not wait for it.
    let are_complete =
        |nodes: &[Answer<NodeReport>]| wait.is_zero() || has_all_voters(client, nodes);
    let all_ready = |nodes: &[Answer<NodeReport>]| nodes.iter().all(|node| is_ready(node));
    let (list, are_ready) = read(client, "nodes", wait, |nodes| {
        all_ready(nodes) && are_complete(nodes)
    })?;
    if !are_ready && all_ready(&list.items) {
        eprintln!(
            "a node that has a copy of the data does not run; `bifrust cluster status` names it"
        );
    }
    let columns = columns!(|it: NodeReport|
        "NODE" => short_id(&it.id),
        "NAME" => it.name,
        "STATE" => it.error.as_ref().or_else(|| Some(&it.state.as_ref()?.readiness)),
        "VERSION" => it.state.as_ref().map(|state| &state.version),
        "STARTED" => it.state.as_ref().map(|state| &state.started_at),
        "CONNECTIONS" => it.state.as_ref().map(|state| state.connections),
        "MEMORY" => it.state.as_ref().and_then(|state| state.memory_bytes).map(mebibytes),
        "THIS NODE" => it.is_this_node,
    );
    output.table(&list.items, columns, "no nodes")?;
    Ok(are_ready)
}

fn has_all_voters(client: &Client, nodes: &[Answer<NodeReport>]) -> bool {
    client
        .get::<ClusterPage<Range>>("ranges", &[])
        .is_ok_and(|ranges| {
            let mut voters = ranges.items.iter().flat_map(|range| &range.voters);
            voters.all(|voter| nodes.iter().any(|node| node.id == *voter))
        })
}

/// Returns whether all ranges have a leader.
fn ranges(client: &Client, output: &Output, wait: Duration) -> anyhow::Result<bool> {
    let (list, are_led) = read(client, "ranges", wait, |ranges: &[Answer<Range>]| {
        ranges.iter().all(|range| range.leader.is_some())
    })?;
    client.learn_node_names();
    super::warn_of_missing(client, &list.missing_nodes);
    let columns = columns!(|it: Range|
        "SERVICE" => it.service,
        "RANGE" => it.id,
        "LEADER" => it.leader.as_ref().map(short_label),
        "VOTERS" => it.voters.iter().map(short_label).collect::<Vec<_>>(),
        "LEARNERS" => it.learners.iter().map(short_label).collect::<Vec<_>>(),
        "SIZE" => it.bytes.map(mebibytes),
    );
    output.table(&list.items, columns, "no ranges")?;
    Ok(are_led)
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
