//! `bifrust cluster`: queries and commands for a running node.

mod check;
mod drain;
pub(crate) mod repair;

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use serde::Deserialize;
use ureq::http::Method;

use crate::arguments::{ClusterArguments, ClusterCommand};
use crate::escape;
use crate::manage::Client;

pub(crate) fn run(arguments: &ClusterArguments) -> anyhow::Result<ExitCode> {
    let node = arguments.remote.client_of_own_node()?;
    let told = match &arguments.command {
        ClusterCommand::Status { json: true } => {
            format!("{}\n", escape::json(&node.get("cluster", &[])?.to_string()))
        }
        ClusterCommand::Status { json: false } => status(&node)?.in_words(),
        ClusterCommand::Drain {
            rate,
            timeout,
            force,
        } => drain::run(&node, *rate, *timeout, *force)?.to_owned(),
        ClusterCommand::Check { json } => return check::run(&node.with_v1(), *json),
        ClusterCommand::Repair(repair) => return repair::run(&node.with_v1(), repair),
        ClusterCommand::Copies { copies } => {
            let body = serde_json::json!({ "copies": copies });
            (node.with_v1()).send(Method::PUT, "cluster/copies", &[], Some(&body))?;
            format!(
                "the cluster keeps {copies} copies of the data from now on; `bifrust cluster status` shows the progress\n"
            )
        }
        ClusterCommand::Resume => {
            node.post("cluster/resume", None)?;
            "this node accepts clients\n".to_owned()
        }
        ClusterCommand::Leave { force } => {
            node.send(Method::POST, "cluster/leave", &forced(*force), None)?;
            "the node has left its cluster and is stopping; if it is started again, it joins \
             again\n"
                .to_owned()
        }
        ClusterCommand::Recover(arguments) => return crate::recover::run(&node, arguments),
        ClusterCommand::Share => {
            node.post("cluster/share", None)?;
            "this node shares its data with the cluster from its next start on: restart it, then let the others \
             join it as docs/operating/cluster.md describes\n"
                .to_owned()
        }
        ClusterCommand::Evict { node: named, force } => {
            let cluster = status(&node)?;
            let id = cluster.meant(named)?;
            node.delete(&format!("cluster/nodes/{id}"), &forced(*force))?;
            format!(
                "node {id} was removed from the cluster; if it is started again, it joins again\n"
            )
        }
    };
    std::io::stdout().write_all(told.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn status(node: &Client) -> anyhow::Result<Cluster> {
    serde_json::from_value(node.get("cluster", &[])?).context("could not read the node's answer")
}

/// The query of a command with `--force`. Older nodes know no such parameter, so it is sent only if needed.
fn forced(force: bool) -> [(&'static str, Option<&'static str>); 1] {
    [("force", force.then_some("true"))]
}

#[derive(Deserialize)]
struct Cluster {
    cluster: Option<String>,
    waiting: Option<String>,
    node: String,
    /// Missing in answers of older nodes.
    may_fail: Option<usize>,
    version: Option<u16>,
    zone_may_fail: Option<bool>,
    copies: Option<usize>,
    fewest_copies: Option<usize>,
    /// Missing in answers of older nodes.
    clients: Option<usize>,
    /// Missing in answers of older nodes.
    #[serde(default)]
    replicas_differ: bool,
    nodes: Vec<Node>,
    /// Missing in answers of older nodes.
    #[serde(default)]
    refused: Vec<Refused>,
}

#[derive(Deserialize)]
struct Refused {
    address: SocketAddr,
    reason: String,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    incarnation: u64,
    address: SocketAddr,
    state: String,
    zone: Option<String>,
    unfit: Option<String>,
    /// Missing in answers of older nodes.
    #[serde(default)]
    clock_ahead_seconds: i64,
    /// Missing in answers of older nodes.
    #[serde(default)]
    shares_data: bool,
    /// Missing in answers of older nodes, like the next one.
    #[serde(default)]
    ranges: u32,
    #[serde(default)]
    leads: u32,
    #[serde(default)]
    draining: bool,
    /// Missing in answers of older nodes.
    stores_data: Option<bool>,
    /// What differs from the answering node. Missing in answers of older nodes.
    #[serde(default)]
    differs: Vec<String>,
}

/// How far a system clock is from those of the other nodes, if that is worth a word.
fn clock(ahead_seconds: i64) -> String {
    let by =
        humantime::format_duration(std::time::Duration::from_secs(ahead_seconds.unsigned_abs()));
    match ahead_seconds {
        0 => String::new(),
        1.. => format!("  (system clock {by} ahead)"),
        _ => format!("  (system clock {by} behind)"),
    }
}

impl Cluster {
    fn in_words(&self) -> String {
        let mut text = match (&self.cluster, &self.waiting) {
            (Some(cluster), None) => format!("cluster {cluster}\n"),
            (Some(cluster), Some(waiting)) => {
                format!("cluster {cluster}\nthis node serves no clients yet: {waiting}\n")
            }
            (None, Some(waiting)) => format!("no cluster yet: {waiting}\n"),
            (None, None) => "no cluster yet\n".to_owned(),
        };
        if self.nodes.iter().any(|node| node.ranges > 0) {
            text.push_str(&self.redundancy());
        }
        if self.replicas_differ {
            text.push_str("replicas of the data differ: `bifrust cluster check` shows them\n");
        }
        let width = |node: &Node| node.address.to_string().len();
        let width = self.nodes.iter().map(width).max().unwrap_or_default();
        for node in &self.nodes {
            let own = if node.id == self.node {
                "  (this node)"
            } else {
                ""
            };
            let data = match (node.shares_data, node.stores_data) {
                (false, _) => "  (has data of its own)",
                (true, Some(false)) => "  (only serves clients)",
                (true, _) => "",
            };
            let ranges = if node.ranges > 0 {
                format!("  leads {} of {} ranges", node.leads, node.ranges)
            } else {
                String::new()
            };
            let draining = if node.draining { "  (draining)" } else { "" };
            let zone =
                (node.zone.as_ref()).map_or_else(String::new, |zone| format!("  zone {zone}"));
            let unfit = (node.unfit.as_ref()).map_or_else(String::new, |why| {
                format!("  (unfit: {})", why.replace('_', " "))
            });
            let address = node.address.to_string();
            let _ = writeln!(
                text,
                "{}  {address:width$}  {:7}  start {}{ranges}{zone}{own}{data}{draining}{unfit}{}{}",
                node.id,
                node.state,
                node.incarnation,
                clock(node.clock_ahead_seconds),
                differs(&node.differs)
            );
        }
        for Refused { address, reason } in &self.refused {
            let _ = writeln!(text, "link with {address} {}", escape::printable(reason));
        }
        escape::lines(&text)
    }

    /// The lines that say which failures the data survives.
    fn redundancy(&self) -> String {
        let mut text = match self.may_fail {
            None => String::new(),
            Some(0) => "if a node fails, data may be unavailable until it is back\n".to_owned(),
            Some(1) => "any node may fail: the others have its data\n".to_owned(),
            Some(count) => format!("any {count} nodes may fail: the others have their data\n"),
        };
        text.push_str(match self.zone_may_fail {
            None => "",
            Some(false) => "if a zone fails, data may be unavailable until it is back\n",
            Some(true) => "any zone may fail: the others have its data\n",
        });
        // Without a leader, no node reports copies.
        if let (Some(wanted), Some(fewest @ 1..)) = (self.copies, self.fewest_copies) {
            let _ = if fewest == wanted {
                writeln!(text, "copies of the data: {wanted}")
            } else {
                writeln!(
                    text,
                    "copies of the data: at least {fewest}, {wanted} wanted"
                )
            };
        }
        text
    }

    /// The node whose id starts with `named`.
    fn meant(&self, named: &str) -> anyhow::Result<&str> {
        let named = named.to_ascii_lowercase();
        let mut found = self.nodes.iter().filter(|node| node.id.starts_with(&named));
        match (found.next(), found.next()) {
            (Some(node), None) => Ok(&node.id),
            (None, _) => Err(anyhow!("no node's id begins with {named:?}")),
            (Some(_), Some(_)) => Err(anyhow!(
                "the ids of several nodes begin with {named:?}: use more characters"
            )),
        }
    }
}

fn differs(what: &[String]) -> String {
    if what.is_empty() {
        return String::new();
    }
    format!("  (has other {})", what.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> Cluster {
        let node = |id: &str, state: &str| {
            let shares_data = state != "suspect";
            serde_json::json!({
                "id": id, "incarnation": 2, "address": "10.0.0.1:8092", "state": state, "shares_data": shares_data,
                "differs": if state == "down" { vec!["users", "settings"] } else { vec![] },
                "ranges": if state == "alive" { 4 } else { 0 }, "leads": 3,
            })
        };
        serde_json::from_value(serde_json::json!({
            "cluster": "c1", "waiting": null, "node": "ab1", "may_fail": 1,
            "nodes": [node("ab1", "alive"), node("ab2", "suspect"), node("c", "down")],
            "refused": [{"address": "10.0.0.2:8092", "reason": "refused by this node: the keys differ"}],
        }))
        .unwrap()
    }

    #[test]
    fn a_cluster_is_shown_a_line_a_node() {
        assert_eq!(
            cluster().in_words(),
            "cluster c1\n\
             any node may fail: the others have its data\n\
             ab1  10.0.0.1:8092  alive    start 2  leads 3 of 4 ranges  (this node)\n\
             ab2  10.0.0.1:8092  suspect  start 2  (has data of its own)\n\
             c  10.0.0.1:8092  down     start 2  (has other users and settings)\n\
             link with 10.0.0.2:8092 refused by this node: the keys differ\n"
        );
    }

    #[test]
    fn a_node_is_named_by_the_beginning_of_its_id() {
        let cluster = cluster();
        assert_eq!(cluster.meant("C").unwrap(), "c");
        assert_eq!(cluster.meant("ab2").unwrap(), "ab2");
        assert!(
            cluster
                .meant("ab")
                .unwrap_err()
                .to_string()
                .contains("use more")
        );
        assert!(
            cluster
                .meant("x")
                .unwrap_err()
                .to_string()
                .contains("begins with")
        );
    }
}
