//! `bifrust status`: the health, nodes or ranges of a running broker.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bifrust_api::service_word;
use bifrust_api::types::{ClusterHealth, ClusterPage, HealthState, NodeReport, Range};
use bifrust_text::time::parse_duration;
use clap::Args;
use hyper::StatusCode;

use super::{Answer, Client, Common, Output, Refusal, columns};
use crate::cluster_health;
use crate::node_names::{short_id, short_label};

/// Time between two requests with `--wait`.
const ASK_EVERY: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// List the ranges of stored data with their leaders and replicas, instead of the nodes
    #[arg(long)]
    ranges: bool,
    /// Print only the cluster's health, and exit with 6 if it is degraded, and with 7 if it is down
    #[arg(long, conflicts_with = "ranges")]
    check: bool,
    /// Wait until the check passes, also for a node that does not answer yet, but at most this long [default: 60s]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60s", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let wait = arguments.wait.unwrap_or_default();
    if arguments.check {
        return check(&client, output, wait);
    }
    let is_well = if arguments.ranges {
        ranges(&client, output, wait)?
    } else {
        let are_ready = nodes(&client, output, wait);
        // A node that is starting lists no nodes, but its health says what it waits for.
        if (are_ready.as_ref().err()).is_none_or(|error| error.is::<Refusal>()) {
            add_health(&client, output, are_ready.is_ok());
        }
        are_ready?
    };
    Ok(u8::from(!is_well).into())
}

/// Prints the health for people. No failure here changes the exit code.
fn add_health(client: &Client, output: &Output, is_below_table: bool) {
    if !output.is_json()
        && let Ok(health) = client.get::<ClusterHealth>("health", &[])
    {
        let gap = if is_below_table { "\n" } else { "" };
        let _ = write!(io::stdout(), "{gap}{}", cluster_health::in_words(&health));
    }
}

fn check(client: &Client, output: &Output, wait: Duration) -> anyhow::Result<ExitCode> {
    let is_healthy = |health: &Answer<ClusterHealth>| health.state == HealthState::Healthy;
    let (health, _) = read(client, "health", wait, is_healthy)?;
    // A closed standard output must not turn an outage into exit code 0.
    if output.is_json() {
        let _ = output.done(&health, "");
    } else {
        let _ = write!(io::stdout(), "{}", cluster_health::in_words(&health));
    }
    Ok(cluster_health::exit_code(&health))
}

/// Repeats a request until its answer is well, or the time has passed. Returns the last answer, and whether it is well.
fn read<T: serde::de::DeserializeOwned>(
    client: &Client,
    path: &str,
    wait: Duration,
    is_well: impl Fn(&T) -> bool,
) -> anyhow::Result<(T, bool)> {
    let started = Instant::now();
    loop {
        let answer = client.get::<T>(path, &[]).map(|answer| {
            let is_well = is_well(&answer);
            (answer, is_well)
        });
        let is_final = match &answer {
            Ok((_, is_well)) => *is_well,
            Err(error) => (error.downcast_ref::<Refusal>()).is_some_and(|it| {
                it.status.is_client_error() && it.status != StatusCode::TOO_MANY_REQUESTS
            }),
        };
        if is_final || started.elapsed() >= wait {
            return answer;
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
    let (list, are_ready) = read(client, "nodes", wait, |list: &ClusterPage<_>| {
        all_ready(&list.items) && are_complete(&list.items)
    })?;
    if !are_ready && all_ready(&list.items) {
        eprintln!(
            "a node that has a replica of the data does not run; `bifrust cluster status` names it"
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
        "OLDEST QUEUED (S)" => it.state.as_ref().and_then(|state| state.oldest_queued_seconds),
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
    let (list, are_led) = read(
        client,
        "ranges",
        wait,
        |list: &ClusterPage<Answer<Range>>| list.items.iter().all(|range| range.leader.is_some()),
    )?;
    client.learn_node_names();
    super::warn_of_missing(client, &list.missing_nodes);
    let columns = columns!(|it: Range|
        "SERVICE" => service_word(&it.service),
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
