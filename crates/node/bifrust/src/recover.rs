//! `bifrust cluster recover`: lets a cluster go on after it has lost the majority of some ranges for good.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::escape;
use crate::manage::Client;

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
    let cluster = node.get("cluster", &[])?;
    let plan = Recovery::read(node.get("cluster/recovery", &[]))?;
    if plan.ranges.is_empty() {
        plan.check_complete()?;
        writeln!(
            io::stdout(),
            "no range has lost its majority, so there is nothing to recover"
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    io::stdout().write_all(escape::lines(&plan.in_words(&cluster)).as_bytes())?;
    ensure!(
        plan.recoverable() > 0,
        "no range can be recovered at present; nothing was changed"
    );
    if arguments.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    if !arguments.yes {
        confirm()?;
    }
    let lost = json!({"lost": plan.lost});
    let done = Recovery::read(node.post("cluster/recovery", Some(&lost)))?;
    let recovered = done.recoverable();
    if recovered > 0 {
        eprintln!("recovered {recovered} ranges; the remaining nodes restart");
    }
    done.check_complete()?;
    ensure!(
        recovered > 0,
        "the ranges have a majority again; nothing was changed"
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
fn wait_for_restart(node: &Client, before: &Value) -> anyhow::Result<()> {
    let start_of =
        |cluster: &Value| member(cluster, cluster["node"].as_str()?)?["incarnation"].as_u64();
    let is_ready = || {
        let has_restarted = start_of(&node.get("cluster", &[]).ok()?)? > start_of(before)?;
        let nodes = has_restarted.then(|| node.get("nodes", &[]).ok())??;
        let own = (nodes["items"].as_array()?.iter()).find(|it| it["is_this_node"] == true)?;
        // The other nodes restart too, and ranges have no majority meanwhile.
        let left = Recovery::read(node.get("cluster/recovery", &[])).ok()?;
        Some(own["state"]["readiness"] == "ready" && left.ranges.is_empty())
    };
    let deadline = Instant::now() + READY_WITHIN;
    while is_ready() != Some(true) {
        ensure!(
            Instant::now() < deadline,
            "ranges were recovered, but the cluster does not serve all data after {} s; read the node's log, and run this \
             command again",
            READY_WITHIN.as_secs()
        );
        std::thread::sleep(ASK_EVERY);
    }
    Ok(())
}

/// A node in the answer to `GET /v1/cluster`.
fn member<'a>(cluster: &'a Value, id: &str) -> Option<&'a Value> {
    (cluster["nodes"].as_array()?.iter()).find(|node| node["id"] == id)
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

#[derive(Deserialize)]
struct Recovery {
    lost: Vec<String>,
    survivors: Vec<String>,
    ranges: Vec<Range>,
    incomplete_services: Vec<String>,
    missing_nodes: Vec<MissingNode>,
}

#[derive(Deserialize)]
struct Range {
    id: String,
    service: String,
    node: String,
    last_entry: u64,
    seconds_without_leader: Option<u64>,
    refusal: Option<String>,
}

#[derive(Deserialize)]
struct MissingNode {
    node: String,
    reason: String,
}

impl Recovery {
    fn read(answer: anyhow::Result<Value>) -> anyhow::Result<Self> {
        serde_json::from_value(answer?).context("could not read the node's answer")
    }

    fn recoverable(&self) -> usize {
        (self.ranges.iter().filter(|range| range.refusal.is_none())).count()
    }

    /// What a recovery does not repair, one line for each.
    fn problems(&self) -> Vec<String> {
        let refused = self.ranges.iter().filter_map(|range| {
            Some(format!(
                "range {} ({}) cannot be recovered; node {} says: {}",
                range.id,
                contents(&range.service),
                range.node,
                range.refusal.as_ref()?
            ))
        });
        let missing = self
            .missing_nodes
            .iter()
            .map(|MissingNode { node, reason }| {
                format!("node {node} {reason}, so it takes no part; restart it after a recovery")
            });
        let incomplete = (!self.incomplete_services.is_empty()).then(|| {
            format!(
                "some ranges ({}) have no copy on the nodes that answer; start a node that has one, or restore a backup",
                contents_of(&self.incomplete_services)
            )
        });
        refused.chain(missing).chain(incomplete).collect()
    }

    fn check_complete(&self) -> anyhow::Result<()> {
        match self.problems().as_slice() {
            [] => Ok(()),
            problems => bail!("{}", problems.join("\n")),
        }
    }

    /// `cluster` is the answer to `GET /v1/cluster`, which has the addresses of the nodes that were seen.
    fn in_words(&self, cluster: &Value) -> String {
        let mut text = String::new();
        let groups = [
            (
                "These nodes do not answer, and would be given up:",
                &self.lost,
            ),
            ("These nodes would restart and go on:", &self.survivors),
        ];
        for (title, nodes) in groups {
            let _ = writeln!(text, "{title}");
            for id in nodes {
                let address = member(cluster, id).and_then(|node| node["address"].as_str());
                let _ = writeln!(text, "  {id}  {}", address.unwrap_or("address unknown"));
            }
        }
        if self.recoverable() > 0 {
            text.push_str("These ranges have lost their majority, and would go on from their most complete copy:\n");
            for range in self.ranges.iter().filter(|range| range.refusal.is_none()) {
                let _ = writeln!(text, "  {}", range.in_words());
            }
            text.push_str(
                "Lost for good: all that the given-up nodes acknowledged and these copies lack. That is every write \
                 since a copy last had a leader, and earlier ones if it lagged behind.\n",
            );
        }
        for problem in self.problems() {
            let _ = writeln!(text, "warning: {problem}");
        }
        text
    }
}

impl Range {
    fn in_words(&self) -> String {
        let leader = match self.seconds_without_leader {
            Some(seconds) => format!("last had a leader {seconds} s ago"),
            None => "has had no leader since its node started".to_owned(),
        };
        format!(
            "{}  {:19}  on node {:.8}, up to log entry {}, {leader}",
            self.id,
            contents(&self.service),
            self.node,
            self.last_entry
        )
    }
}
