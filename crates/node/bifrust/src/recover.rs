//! `bifrust cluster recover`: lets a cluster go on after it has lost the majority of some ranges for good.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use bifrust_api::types::{
    Cluster, LostNodes, MissingNode, Node, NodeList, RangeWithoutMajority, Recovery,
};
use clap::Args;

use crate::escape;
use crate::manage::Client;
use crate::node_names::{self, short_label, with_names};

/// How long the node may take to restart and serve clients.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Time between two requests to a node that restarts.
const ASK_EVERY: Duration = Duration::from_millis(200);

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Only show what would be done
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask. Without this and without a terminal, the command changes nothing
    #[arg(long, short)]
    yes: bool,
}

pub(crate) fn run(node: &Client, arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let cluster: Cluster = node.get("cluster", &[])?;
    node_names::learn_all(&cluster);
    // After a restart, the lost nodes are no members any more.
    node.learn_node_names();
    let plan: Recovery = node.get("cluster/recovery", &[])?;
    if plan.ranges.is_empty() {
        check_complete(&plan)?;
        writeln!(
            io::stdout(),
            "no range has lost its majority, so there is nothing to recover"
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    io::stdout().write_all(escape::lines(&with_names(&in_words(&plan, &cluster))).as_bytes())?;
    ensure!(
        recoverable(&plan) > 0,
        "no range can be recovered at present; nothing was changed"
    );
    if arguments.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    if !arguments.yes {
        confirm()?;
    }
    let lost = plan.lost;
    let done: Recovery = node.post("cluster/recovery", &LostNodes { lost })?;
    let recovered = recoverable(&done);
    if recovered > 0 {
        let ranges = if recovered == 1 { "range" } else { "ranges" };
        eprintln!("recovered {recovered} {ranges}; the remaining nodes restart");
    }
    check_complete(&done)?;
    ensure!(
        recovered > 0,
        "the ranges have a majority again; nothing was recovered"
    );
    wait_for_restart(node, &cluster)?;
    writeln!(
        io::stdout(),
        "the cluster serves clients again; replace the lost nodes by nodes with empty data folders"
    )?;
    Ok(ExitCode::SUCCESS)
}

fn confirm() -> anyhow::Result<()> {
    ensure!(
        io::stdin().is_terminal(),
        "nothing was changed; add --yes to give up these nodes"
    );
    eprint!("Give up these nodes for good? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    let agrees = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(agrees, "nothing was changed");
    Ok(())
}

/// Waits until the node has started again since it gave the answer `before`, and is ready, and all ranges have a
/// majority.
fn wait_for_restart(node: &Client, before: &Cluster) -> anyhow::Result<()> {
    let start_of = |cluster: &Cluster| Some(member(cluster, &cluster.node)?.incarnation);
    let is_ready = || {
        let has_restarted = start_of(&node.get("cluster", &[]).ok()?)? > start_of(before)?;
        let nodes: NodeList = has_restarted.then(|| node.get("nodes", &[]).ok())??;
        let own = nodes.items.into_iter().find(|it| it.is_this_node)?;
        // The other nodes restart too, and ranges have no majority meanwhile.
        let left: Recovery = node.get("cluster/recovery", &[]).ok()?;
        Some(own.state?.readiness == "ready" && left.ranges.is_empty())
    };
    let deadline = Instant::now() + READY_WITHIN;
    while is_ready() != Some(true) {
        ensure!(
            Instant::now() < deadline,
            "ranges were recovered, but the cluster does not serve all data after {} s; `bifrust cluster status` says what \
             it waits for; if ranges still lack a majority, run this command again",
            READY_WITHIN.as_secs()
        );
        std::thread::sleep(ASK_EVERY);
    }
    Ok(())
}

fn member<'a>(cluster: &'a Cluster, id: &str) -> Option<&'a Node> {
    cluster.nodes.iter().find(|node| node.id == id)
}

/// What the ranges of a service contain.
fn contents(service: &str) -> &str {
    match service {
        "registry" => "tenants and users",
        "dist" => "subscriptions",
        "retain" => "retained messages",
        "inbox" => "sessions and queues",
        other => other,
    }
}

/// What the ranges of several services contain, as a list in a sentence.
pub(crate) fn contents_of(services: &[impl AsRef<str>]) -> String {
    let all = services.iter().map(|service| contents(service.as_ref()));
    all.collect::<Vec<_>>().join(", ")
}

fn recoverable(recovery: &Recovery) -> usize {
    (recovery
        .ranges
        .iter()
        .filter(|range| range.refusal.is_none()))
    .count()
}

/// What a recovery does not repair, one line for each.
fn problems(recovery: &Recovery) -> Vec<String> {
    let refused = recovery.ranges.iter().filter_map(|range| {
        Some(format!(
            "range {} ({}) cannot be recovered; node {} says: {}",
            range.id,
            contents(&range.service),
            range.node,
            range.refusal.as_ref()?
        ))
    });
    let missing = recovery
        .missing_nodes
        .iter()
        .map(|MissingNode { node, reason }| {
            format!("node {node} {reason}, so it takes no part; restart it after a recovery")
        });
    let incomplete = (!recovery.incomplete_services.is_empty()).then(|| {
            format!(
                "some ranges ({}) have no replica on the nodes that answer; start a node that has one, or restore a backup",
                contents_of(&recovery.incomplete_services)
            )
        });
    refused.chain(missing).chain(incomplete).collect()
}

fn check_complete(recovery: &Recovery) -> anyhow::Result<()> {
    match problems(recovery).as_slice() {
        [] => Ok(()),
        problems => bail!("{}", with_names(&problems.join("\n"))),
    }
}

/// `cluster` has the addresses of the nodes that were seen.
fn in_words(recovery: &Recovery, cluster: &Cluster) -> String {
    let mut text = String::new();
    let groups = [
        (
            "These nodes do not answer, and would be given up:",
            &recovery.lost,
        ),
        ("These nodes would restart and go on:", &recovery.survivors),
    ];
    for (title, nodes) in groups {
        let _ = writeln!(text, "{title}");
        for id in nodes {
            let address = member(cluster, id).map(|node| node.address.to_string());
            let _ = writeln!(
                text,
                "  {id}  {}",
                address.as_deref().unwrap_or("address unknown")
            );
        }
    }
    if recoverable(recovery) > 0 {
        text.push_str("These ranges have lost their majority, and would go on from their most complete replica:\n");
        for range in recovery
            .ranges
            .iter()
            .filter(|range| range.refusal.is_none())
        {
            let _ = writeln!(text, "  {}", range_in_words(range));
        }
        text.push_str(
                "Lost for good: all that the given-up nodes acknowledged and these replicas lack. That is every write \
                 since a replica last had a leader, and earlier ones if it lagged behind.\n",
            );
    }
    for problem in problems(recovery) {
        let _ = writeln!(text, "warning: {problem}");
    }
    text
}

fn range_in_words(range: &RangeWithoutMajority) -> String {
    let leader = match range.seconds_without_leader {
        Some(seconds) => format!("last had a leader {seconds} s ago"),
        None => "has had no leader since its node started".to_owned(),
    };
    format!(
        "{}  {:19}  on node {}, up to log entry {}, {leader}",
        range.id,
        contents(&range.service),
        short_label(&range.node),
        range.last_entry
    )
}
