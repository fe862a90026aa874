//! `bifrust cluster`: queries and commands for a running node.

mod check;
mod drain;
pub(crate) mod repair;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;

use std::process::ExitCode;

use anyhow::anyhow;
use bifrust_api::types::{Cluster, Copies, Node, RefusedLink, StuckReplica};
use ureq::http::Method;

use crate::arguments::{ClusterArguments, ClusterCommand};
use crate::escape;
use crate::manage::{Client, Unread};

pub(crate) fn run(arguments: &ClusterArguments) -> anyhow::Result<ExitCode> {
    let node = arguments.remote.client_of_own_node()?;
    let told = match &arguments.command {
        ClusterCommand::Status { json: true } => {
            format!(
                "{}\n",
                escape::json(&serde_json::to_string(
                    &node.get::<Unread>("cluster", &[])?
                )?)
            )
        }
        ClusterCommand::Status { json: false } => in_words(&status(&node)?),
        ClusterCommand::Drain {
            node: named,
            rate,
            timeout,
            force,
        } => {
            let (node, path, subject) = locate(node, named.as_deref())?;
            drain::run(&node, &path, *rate, *timeout, *force)?.replace("this node", &subject)
        }
        ClusterCommand::Check { json } => return check::run(&node.with_v1(), *json),
        ClusterCommand::Repair(repair) => return repair::run(&node.with_v1(), repair),
        ClusterCommand::Copies { copies } => {
            let body = Copies { copies: *copies };
            (node.with_v1()).send::<Unread>(Method::PUT, "cluster/copies", &[], &body)?;
            format!(
                "the cluster keeps {copies} copies of the data from now on; `bifrust cluster status` shows the progress\n"
            )
        }
        ClusterCommand::Resume { node: named } => {
            let (node, path, subject) = locate(node, named.as_deref())?;
            node.post::<Unread>(&format!("{path}/resume"), &())?;
            format!("{subject} accepts clients\n")
        }
        ClusterCommand::Leave { force } => {
            node.send::<Unread>(Method::POST, "cluster/leave", &forced(*force), &())?;
            "the node has left its cluster and is stopping; if it is started again, it joins \
             again\n"
                .to_owned()
        }
        ClusterCommand::Recover(arguments) => return crate::recover::run(&node, arguments),
        ClusterCommand::Share => {
            node.post::<Unread>("cluster/share", &())?;
            "this node shares its data with the cluster from its next start on: restart it, then let the others \
             join it as docs/operating/cluster.md describes\n"
                .to_owned()
        }
        ClusterCommand::Evict { node: named, force } => {
            let cluster = status(&node)?;
            let id = meant(&cluster, named)?;
            node.delete::<Unread>(&format!("cluster/nodes/{id}"), &forced(*force))?;
            format!(
                "node {id} was removed from the cluster; if it is started again, it joins again\n"
            )
        }
    };
    std::io::stdout().write_all(told.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn status(node: &Client) -> anyhow::Result<Cluster> {
    node.get("cluster", &[])
}

/// The client and the beginning of the paths for the node with this id, or else for the one that is asked, and how
/// messages name that node.
fn locate(node: Client, named: Option<&str>) -> anyhow::Result<(Client, String, String)> {
    let Some(named) = named else {
        return Ok((node, "cluster".to_owned(), "this node".to_owned()));
    };
    let cluster = status(&node)?;
    let id = meant(&cluster, named)?;
    Ok((
        node.with_v1(),
        format!("cluster/nodes/{id}"),
        format!("node {id}"),
    ))
}

/// The query of a command with `--force`. Older nodes know no such parameter, so it is sent only if needed.
fn forced(force: bool) -> [(&'static str, Option<&'static str>); 1] {
    [("force", force.then_some("true"))]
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

fn in_words(cluster: &Cluster) -> String {
    let mut text = match (&cluster.cluster, &cluster.waiting) {
        (Some(cluster), None) => format!("cluster {cluster}\n"),
        (Some(cluster), Some(waiting)) => {
            format!("cluster {cluster}\nthis node serves no clients yet: {waiting}\n")
        }
        (None, Some(waiting)) => format!("no cluster yet: {waiting}\n"),
        (None, None) => "no cluster yet\n".to_owned(),
    };
    if cluster.nodes.iter().any(|node| node.ranges > 0) {
        text.push_str(&redundancy(cluster));
    }
    if cluster.replicas_differ {
        text.push_str("replicas of the data differ: `bifrust cluster check` shows them\n");
    }
    let width = |node: &Node| node.address.to_string().len();
    let width = cluster.nodes.iter().map(width).max().unwrap_or_default();
    for node in &cluster.nodes {
        let own = if node.id == cluster.node {
            "  (this node)"
        } else {
            ""
        };
        let data = match (node.shares_data, node.stores_data) {
            (false, _) => "  (has data of its own)",
            (true, false) if node.ranges > 0 => "  (stores data without a role for it)",
            (true, false) => "  (only serves clients)",
            (true, _) => "",
        };
        let ranges = if node.ranges > 0 {
            format!("  leads {} of {} ranges", node.leads, node.ranges)
        } else {
            String::new()
        };
        let draining = if node.draining { "  (draining)" } else { "" };
        let zone = (node.zone.as_ref()).map_or_else(String::new, |zone| format!("  zone {zone}"));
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
    text.extend(cluster.nodes.iter().filter_map(link_fault));
    text.push_str(&stuck_replicas(&cluster.stuck_replicas));
    for RefusedLink { address, reason } in &cluster.refused {
        let _ = writeln!(text, "link with {address} {}", escape::printable(reason));
    }
    escape::lines(&text)
}

/// The line that says what is wrong with the link to a node.
fn link_fault(node: &Node) -> Option<String> {
    let fault = match node.link.as_deref()? {
        "silent" => "does not answer",
        "lossy" => "loses packets",
        "large_packets_lost" => "carries small packets and loses large ones; check the MTU",
        other => other,
    };
    Some(format!("the link to node {} {fault}\n", node.id))
}

/// A line for each node and reason.
fn stuck_replicas(stuck: &[StuckReplica]) -> String {
    let mut ranges: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for replica in stuck {
        let key = (&replica.node, &replica.explanation);
        ranges.entry(key).or_default().push(&replica.range);
    }
    let mut text = String::new();
    for ((node, explanation), ranges) in ranges {
        let each = if ranges.len() > 1 {
            "each of the ranges"
        } else {
            "range"
        };
        let ranges = ranges.join(", ");
        let _ = writeln!(
            text,
            "the replica of {each} {ranges} on node {node} cannot follow the log: {explanation}"
        );
    }
    text
}

/// The lines that say which failures the data survives.
fn redundancy(cluster: &Cluster) -> String {
    let mut text = match cluster.may_fail {
        0 => "if a node fails, data may be unavailable until it is back\n".to_owned(),
        1 => "any node may fail: the others have its data\n".to_owned(),
        count => format!("any {count} nodes may fail: the others have their data\n"),
    };
    text.push_str(match cluster.zone_may_fail {
        None => "",
        Some(false) => "if a zone fails, data may be unavailable until it is back\n",
        Some(true) => "any zone may fail: the others have its data\n",
    });
    // Without a leader, no node reports copies.
    if let (Some(wanted), fewest @ 1..) = (cluster.copies, cluster.fewest_copies) {
        let _ = if fewest == wanted as usize {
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
fn meant<'a>(cluster: &'a Cluster, named: &str) -> anyhow::Result<&'a str> {
    let named = named.to_ascii_lowercase();
    let mut found = cluster
        .nodes
        .iter()
        .filter(|node| node.id.starts_with(&named));
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(&node.id),
        (None, _) => Err(anyhow!("no node's id begins with {named:?}")),
        (Some(_), Some(_)) => Err(anyhow!(
            "the ids of several nodes begin with {named:?}: use more characters"
        )),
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
                "stores_data": true,
                "differs": if state == "down" { vec!["users", "settings"] } else { vec![] },
                "ranges": if state == "alive" { 4 } else { 0 }, "leads": 3,
                "link": (state == "suspect").then_some("large_packets_lost"),
            })
        };
        serde_json::from_value(serde_json::json!({
            "cluster": "c1", "waiting": null, "node": "ab1", "may_fail": 1,
            "nodes": [node("ab1", "alive"), node("ab2", "suspect"), node("c", "down")],
            "stuck_replicas": [{"range": "03", "node": "ab2", "reason": "stalled", "explanation": "why"}],
            "refused": [{"address": "10.0.0.2:8092", "reason": "refused by this node: the keys differ"}],
        }))
        .unwrap()
    }

    #[test]
    fn a_cluster_is_shown_a_line_a_node() {
        assert_eq!(
            in_words(&cluster()),
            "cluster c1\n\
             any node may fail: the others have its data\n\
             ab1  10.0.0.1:8092  alive    start 2  leads 3 of 4 ranges  (this node)\n\
             ab2  10.0.0.1:8092  suspect  start 2  (has data of its own)\n\
             c  10.0.0.1:8092  down     start 2  (has other users and settings)\n\
             the link to node ab2 carries small packets and loses large ones; check the MTU\n\
             the replica of range 03 on node ab2 cannot follow the log: why\n\
             link with 10.0.0.2:8092 refused by this node: the keys differ\n"
        );
    }

    #[test]
    fn a_node_is_named_by_the_beginning_of_its_id() {
        let cluster = cluster();
        assert_eq!(meant(&cluster, "C").unwrap(), "c");
        assert_eq!(meant(&cluster, "ab2").unwrap(), "ab2");
        assert!(
            meant(&cluster, "ab")
                .unwrap_err()
                .to_string()
                .contains("use more")
        );
        assert!(
            meant(&cluster, "x")
                .unwrap_err()
                .to_string()
                .contains("begins with")
        );
    }
}
