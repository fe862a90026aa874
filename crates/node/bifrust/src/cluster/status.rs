//! `bifrust cluster status`: the cluster in words, a line for each node, and each node's part of the services.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use bifrust_api::types::{
    Cluster, HealthState, Node, RefusedLink, RunningCopy, ServiceShare, StuckReplica,
};
use bifrust_text::time::format_duration;

use super::counted;
use crate::manage::{Answer, Client};
use crate::node_names::{self, short_id, with_names};
use crate::{cluster_health, escape};

/// The services in the order of their columns.
const SERVICES: [&str; 4] = ["sessions", "retained", "routes", "registry"];

pub(super) fn run(node: &Client, is_json: bool, is_check: bool) -> anyhow::Result<ExitCode> {
    let cluster: Answer<Cluster> = node.get("cluster", &[])?;
    node_names::learn_all(&cluster);
    let text = if is_json {
        format!("{}\n", escape::json(&serde_json::to_string(&cluster)?))
    } else {
        in_words(&cluster)
    };
    let written = std::io::stdout().write_all(text.as_bytes());
    if !is_check {
        written?;
        return Ok(ExitCode::SUCCESS);
    }
    // A closed standard output must not turn an outage into exit code 0, so its error is ignored.
    let health = cluster.health.as_ref();
    let health = health.context("the node has reported no health")?;
    Ok(cluster_health::exit_code(health))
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
    text = with_names(&text);
    let health = cluster.health.as_ref();
    text.extend(health.map(cluster_health::in_words));
    // In an outage, it would mislead to speak of what a further failure may do.
    let is_down = health.is_some_and(|health| health.state == HealthState::Down);
    if !is_down && cluster.nodes.iter().any(|node| node.ranges > 0) {
        text.push_str(&redundancy(cluster));
    }
    if cluster.replicas_differ {
        text.push_str("replicas of the data differ: `bifrust cluster check` shows them\n");
    }
    let mut nodes: Vec<_> = cluster.nodes.iter().collect();
    nodes.sort_by_key(|node| order(node));
    text.push_str(&aligned(
        nodes.iter().map(|node| cells(node, cluster)).collect(),
    ));
    text.push_str(&services(cluster, &nodes));
    let faults: String = cluster.nodes.iter().filter_map(link_fault).collect();
    text.push_str(&with_names(
        &(faults + &stuck_replicas(&cluster.stuck_replicas)),
    ));
    let copies: String = cluster.running_copies.iter().map(running_copy).collect();
    text.push_str(&with_names(&copies));
    for RefusedLink { address, reason } in &cluster.refused {
        let _ = writeln!(
            text,
            "link with {address} {}",
            with_names(&escape::printable(reason))
        );
    }
    escape::lines(&text)
}

/// Keeps the nodes of a sub-cluster together, and puts `mqtt-2` before `mqtt-10`.
fn order(node: &Node) -> (Option<&[String]>, &str, usize, &str) {
    let name = node.name.as_deref().unwrap_or_default();
    let stem = name.trim_end_matches(|char: char| char.is_ascii_digit());
    (node.roles.as_deref(), stem, name.len(), name)
}

/// A line for each row, with two spaces between the columns. Leaves out a column whose cells are all empty.
fn aligned(mut rows: Vec<Vec<String>>) -> String {
    let mut widths = Vec::new();
    for row in &mut rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (cell, width) in row.iter_mut().zip(&mut widths) {
            *cell = escape::printable(cell);
            *width = cell.chars().count().max(*width);
        }
    }
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).filter(|(_, width)| **width > 0);
        let padded: Vec<_> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        format!("{}\n", padded.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

fn cells(node: &Node, cluster: &Cluster) -> Vec<String> {
    // With a dash, the columns of a node whose name is not known yet keep their numbers.
    let has_names = cluster.nodes.iter().any(|node| node.name.is_some());
    let or_unknown = |text: Option<String>| text.or_else(|| has_names.then(|| "-".to_owned()));
    let leads = || {
        format!(
            "leads {} of {}",
            node.leads,
            counted(node.ranges as usize, "range")
        )
    };
    let cells = [
        Some(node.id.clone()),
        or_unknown(node.name.clone()),
        Some(node.address.to_string()),
        Some(node.state.clone()),
        or_unknown(node.roles.as_ref().map(|roles| roles.join(","))),
        Some(format!("start {}", node.incarnation)),
        (node.ranges > 0).then(leads),
        node.zone.as_ref().map(|zone| format!("zone {zone}")),
        Some(remarks(node, cluster).trim_start().to_owned()),
    ];
    cells.map(Option::unwrap_or_default).into()
}

fn remarks(node: &Node, cluster: &Cluster) -> String {
    let own = if node.id == cluster.node {
        "  (this node)"
    } else {
        ""
    };
    let data = match node.stores_data {
        false if node.ranges > 0 => "  (stores data without a role for it)",
        false if node.roles.is_none() => "  (only serves clients)",
        _ => "",
    };
    let draining = if node.draining { "  (draining)" } else { "" };
    let unfit = (node.unfit.as_ref()).map_or_else(String::new, |why| {
        format!("  (unfit: {})", why.replace('_', " "))
    });
    let (clock, differs) = (clock(node.clock_ahead_seconds), differs(&node.differs));
    format!("{own}{data}{draining}{unfit}{clock}{differs}")
}

/// A table with a column for each service, and a line for each node that stores data.
fn services(cluster: &Cluster, nodes: &[&Node]) -> String {
    if cluster.services.is_empty() {
        return String::new();
    }
    let row = |id: &str, name: &str, cell: &dyn Fn(&str) -> Option<String>| {
        let cells = SERVICES.map(|service| cell(service).unwrap_or_else(|| "-".to_owned()));
        [&[id.to_owned(), name.to_owned()][..], &cells].concat()
    };
    let mut rows = vec![row("NODE", "NAME", &|service| Some(service.to_uppercase()))];
    for node in nodes.iter().filter(|node| !node.services.is_empty()) {
        let name = node.name.as_deref().unwrap_or("-");
        rows.push(row(&short_id(&node.id), name, &|service| {
            node.services.get(service).map(share)
        }));
    }
    rows.push(row("ranges", "", &|service| {
        Some(cluster.services.get(service)?.ranges.to_string())
    }));
    rows.push(row("work/s", "", &|service| {
        Some(cluster.services.get(service)?.work_per_second.to_string())
    }));
    format!(
        "\nranges that each node leads/stores, and its share of the service's work:\n{}",
        aligned(rows)
    )
}

fn share(share: &ServiceShare) -> String {
    let ranges = format!("{}/{}", share.leads, share.ranges);
    match share.work_share {
        Some(part) => format!("{ranges:5} {:3.0}%", 100.0 * part),
        None => ranges,
    }
}

/// How far a system clock is from those of the other nodes, if that is worth a word.
fn clock(ahead_seconds: i64) -> String {
    let by = format_duration(std::time::Duration::from_secs(ahead_seconds.unsigned_abs()));
    match ahead_seconds {
        0 => String::new(),
        1.. => format!("  (system clock {by} ahead)"),
        _ => format!("  (system clock {by} behind)"),
    }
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

fn running_copy(copy: &RunningCopy) -> String {
    let estimate = match copy.percent.zip(copy.seconds_left) {
        Some((percent, seconds @ ..120)) => format!(", {percent} % done, about {seconds} s left"),
        Some((percent, seconds)) => format!(", {percent} % done, about {} min left", seconds / 60),
        None => String::new(),
    };
    let (node, range, mib) = (&copy.node, &copy.range, copy.fetched_bytes >> 20);
    format!("node {node} copies range {range}: {mib} MiB fetched{estimate}\n")
}

/// A line for each node and reason.
pub(super) fn stuck_replicas(stuck: &[StuckReplica]) -> String {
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
            writeln!(text, "replicas of the data: {wanted}")
        } else {
            writeln!(
                text,
                "replicas of the data: at least {fewest}, {wanted} wanted"
            )
        };
    }
    text
}

fn differs(what: &[String]) -> String {
    if what.is_empty() {
        return String::new();
    }
    format!("  (has other {})", what.join(" and "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::tests::node_with;

    fn cluster() -> Cluster {
        let node = |id: &str, state: &str| {
            node_with(json!({
                "id": id, "incarnation": 2, "address": "10.0.0.1:8092", "state": state,
                "stores_data": state != "suspect",
                "differs": if state == "down" { vec!["users", "settings"] } else { vec![] },
                "ranges": if state == "alive" { 4 } else { 0 }, "leads": 3,
                "link": (state == "suspect").then_some("large_packets_lost"),
            }))
        };
        serde_json::from_value(json!({
            "cluster": "c1", "waiting": null, "node": "ab1", "may_fail": 1, "fewest_copies": 0,
            "announces_drain": false, "replicas_differ": false, "services": {},
            "nodes": [node("ab1", "alive"), node("ab2", "suspect"), node("c", "down")],
            "stuck_replicas": [{"range": "03", "node": "ab2", "reason": "stalled", "explanation": "why"}],
            "running_copies": [{"range": "04", "node": "ab2", "fetched_bytes": 3_145_728, "percent": 7, "seconds_left": 200}],
            "refused": [{"address": "10.0.0.2:8092", "reason": "refused by this node: the keys differ"}],
        }))
        .unwrap()
    }

    #[test]
    fn a_cluster_of_nodes_without_names_is_shown_a_line_a_node() {
        assert_eq!(
            in_words(&cluster()),
            "cluster c1\n\
             any node may fail: the others have its data\n\
             ab1  10.0.0.1:8092  alive    start 2  leads 3 of 4 ranges  (this node)\n\
             ab2  10.0.0.1:8092  suspect  start 2                       (only serves clients)\n\
             c    10.0.0.1:8092  down     start 2                       (has other users and settings)\n\
             the link to node ab2 carries small packets and loses large ones; check the MTU\n\
             the replica of range 03 on node ab2 cannot follow the log: why\n\
             node ab2 copies range 04: 3 MiB fetched, 7 % done, about 3 min left\n\
             link with 10.0.0.2:8092 refused by this node: the keys differ\n"
        );
    }

    #[test]
    fn nodes_are_grouped_by_roles_and_those_with_data_show_their_shares() {
        let node = |id: &str, name: Option<&str>, role: &str, services| {
            node_with(json!({
                "id": id, "name": name, "roles": name.map(|_| [role]), "services": services, "stores_data": role != "mqtt",
            }))
        };
        let part = |leads: u32, share: Option<f64>| json!({"ranges": 3, "leads": leads, "work_per_second": 0, "work_share": share});
        let cluster = json!({
            "cluster": "c1", "node": "x", "may_fail": 0, "fewest_copies": 0, "announces_drain": false,
            "replicas_differ": false, "stuck_replicas": [], "running_copies": [], "refused": [],
            "services": {"sessions": {"ranges": 3, "work_per_second": 400}, "routes": {"ranges": 1, "work_per_second": 0}},
            "nodes": [
                node("a", Some("db-10"), "store", json!({"sessions": part(2, Some(0.75))})),
                node("b", Some("web\n"), "mqtt", json!({})),
                node("c", Some("db-9"), "store", json!({"sessions": part(1, Some(0.25)), "routes": part(1, None)})),
                node("d", None, "store", json!({})),
            ],
        });
        assert_eq!(
            in_words(&serde_json::from_value(cluster).unwrap()),
            r"cluster c1
d  -      10.0.0.1:1  alive  -      start 1
b  web\n  10.0.0.1:1  alive  mqtt   start 1
c  db-9   10.0.0.1:1  alive  store  start 1
a  db-10  10.0.0.1:1  alive  store  start 1

ranges that each node leads/stores, and its share of the service's work:
NODE    NAME   SESSIONS    RETAINED  ROUTES  REGISTRY
c       db-9   1/3    25%  -         1/3     -
a       db-10  2/3    75%  -         -       -
ranges         3           -         1       -
work/s         400         -         0       -
"
        );
    }
}
