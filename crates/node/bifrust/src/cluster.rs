//! `bifrust cluster`: queries and commands for a running node.

mod check;
mod drain;
pub(crate) mod rebalance;
pub(crate) mod repair;
pub(crate) mod split;
mod status;

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::bail;
use bifrust_api::types::{Cluster, Copies, Node};
use hyper::Method;

use crate::arguments::{ClusterArguments, ClusterCommand};
use crate::escape;
use crate::manage::{Client, Unread};
use crate::node_names::{self, with_names};

pub(crate) fn run(arguments: &ClusterArguments) -> anyhow::Result<ExitCode> {
    let node = arguments.remote.client_of_own_node()?;
    let told = match &arguments.command {
        ClusterCommand::Status { json, check } => return status::run(&node, *json, *check),
        ClusterCommand::Drain {
            node: named,
            rate,
            timeout,
            force,
        } => {
            let (path, subject) = locate(&node, named.as_deref())?;
            drain::run(&node, &path, *rate, *timeout, *force)?.replace("this node", &subject)
        }
        ClusterCommand::Rebalance(arguments) => return rebalance::run(&node, arguments),
        ClusterCommand::Check { json } => return check::run(&node, *json),
        ClusterCommand::Repair(repair) => return repair::run(&node, repair),
        ClusterCommand::Copies { copies } => {
            let body = Copies { copies: *copies };
            node.send::<Unread>(Method::PUT, "cluster/copies", &[], &body)?;
            format!(
                "the cluster keeps {copies} replicas of the data from now on; `bifrust cluster status` shows the progress\n"
            )
        }
        ClusterCommand::Resume { node: named } => {
            let (path, subject) = locate(&node, named.as_deref())?;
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
        ClusterCommand::Split(arguments) => split::run(&node, arguments)?,
        ClusterCommand::Evict { node: named, force } => {
            let cluster = status(&node)?;
            let id = meant(&cluster.nodes, named)?;
            node.delete::<Unread>(&format!("cluster/nodes/{id}"), &forced(*force))?;
            with_names(&format!(
                "node {id} was removed from the cluster; if it is started again, it joins again\n"
            ))
        }
    };
    std::io::stdout().write_all(told.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn status(node: &Client) -> anyhow::Result<Cluster> {
    node.get("cluster", &[]).inspect(node_names::learn_all)
}

/// The beginning of the paths for the node with this name or id, or else for the one that is asked, and how
/// messages name that node.
fn locate(node: &Client, named: Option<&str>) -> anyhow::Result<(String, String)> {
    let Some(named) = named else {
        return Ok(("cluster".to_owned(), "this node".to_owned()));
    };
    let mut nodes = status(node)?.nodes;
    // Only a running node can obey, and a pod that has come back empty shares its name with its former self.
    let runs = |node: &Node| matches!(&*node.state, "alive" | "suspect");
    if nodes.iter().any(|node| runs(node) && has_name(node, named)) {
        nodes.retain(|node| runs(node) || !has_name(node, named));
    }
    let id = meant(&nodes, named)?;
    Ok((
        format!("cluster/nodes/{id}"),
        with_names(&format!("node {id}")),
    ))
}

/// The query of a command with `--force`.
fn forced(force: bool) -> [(&'static str, Option<&'static str>); 1] {
    [("force", force.then_some("true"))]
}

/// A number with its noun, as in "1 range" and "2 ranges".
fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn has_name(node: &Node, named: &str) -> bool {
    (node.name.as_ref()).is_some_and(|name| name.eq_ignore_ascii_case(named))
}

/// The id of the only node that has the name `named`, or an id that starts with it.
fn meant<'a>(nodes: &'a [Node], named: &str) -> anyhow::Result<&'a str> {
    let whole_id = nodes
        .iter()
        .find(|node| node.id.eq_ignore_ascii_case(named));
    let start = named.to_ascii_lowercase();
    let fits = |node: &&Node| has_name(node, named) || node.id.starts_with(&start);
    let found: Vec<_> = nodes.iter().filter(fits).collect();
    match (whole_id, &found[..]) {
        (Some(node), _) | (None, &[node]) => Ok(&node.id),
        (None, []) => bail!(
            "no node has the name {named:?} or an id that begins with it; `bifrust cluster status` lists the nodes"
        ),
        (None, several) => {
            let line = |node: &&Node| {
                let name = node.name.as_deref().unwrap_or("-");
                escape::printable(&format!(
                    "  {}  {name}  {}  {}",
                    node.id, node.address, node.state
                ))
            };
            let lines: Vec<_> = several.iter().map(line).collect();
            bail!(
                "{named:?} may mean several nodes; use more characters of one id:\n{}",
                lines.join("\n")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The JSON of a running node without ranges, changed by these fields.
    pub(super) fn node_with(fields: Value) -> Value {
        let mut node = json!({
            "services": {}, "incarnation": 1, "address": "10.0.0.1:1", "state": "alive", "clock_ahead_seconds": 0,
            "shares_data": true, "stores_data": true, "ranges": 0, "leads": 0, "draining": false, "differs": [],
        });
        let Value::Object(fields) = fields else {
            panic!("{fields} is no object");
        };
        node.as_object_mut().unwrap().extend(fields);
        node
    }

    #[test]
    fn a_node_is_meant_by_its_name_or_the_beginning_of_its_id_unless_another_one_fits() {
        let nodes = [
            ("ab1", "pod-0"),
            ("ab2", "pod-1"),
            ("cc", "pod-1"),
            ("d", "c"),
        ]
        .map(|(id, name)| {
            let fields = json!({"id": id, "name": name, "state": "down"});
            serde_json::from_value(node_with(fields)).unwrap()
        });
        for (named, id) in [("CC", "cc"), ("ab2", "ab2"), ("Pod-0", "ab1")] {
            assert_eq!(meant(&nodes, named).unwrap(), id);
        }
        for (named, told) in [
            ("ab", "use more"),
            ("pod-1", "\n  ab2  pod-1  10.0.0.1:1  down\n  cc  pod-1  "),
            ("c", "several"),
            ("pod", "no node has the name"),
        ] {
            let error = meant(&nodes, named).unwrap_err().to_string();
            assert!(error.contains(told), "{error}");
        }
    }
}
