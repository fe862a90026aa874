//! `bifrust status`: the nodes or ranges of a running broker.

use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::{Client, Column, Common, Output};

/// Number of hex digits that tables show of a node's id.
const ID_DIGITS: usize = 8;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// List the ranges of stored data with their leaders and replicas, instead of the nodes
    #[arg(long)]
    ranges: bool,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (client, output) = (arguments.common.remote.client()?, &arguments.common.output);
    let is_well = if arguments.ranges {
        ranges(&client, output)?
    } else {
        nodes(&client, output)?
    };
    Ok(if is_well {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn items(mut list: Value) -> Vec<Value> {
    serde_json::from_value(list["items"].take()).unwrap_or_default()
}

/// Returns whether all nodes are ready.
fn nodes(client: &Client, output: &Output) -> anyhow::Result<bool> {
    let mut nodes = items(client.get("nodes", &[])?);
    let is_well = nodes
        .iter()
        .all(|node| node["state"]["readiness"] == "ready");
    if !output.is_json() {
        for node in &mut nodes {
            shorten(&mut node["id"]);
            node["readiness"] = match &node["error"] {
                Value::Null => node["state"]["readiness"].clone(),
                error => error.clone(),
            };
            node["memory"] = mebibytes(&node["state"]["memory_bytes"]);
        }
    }
    let columns: &[Column] = &[
        ("NODE", "id"),
        ("STATE", "readiness"),
        ("VERSION", "state/version"),
        ("STARTED", "state/started_at"),
        ("CONNECTIONS", "state/connections"),
        ("MEMORY", "memory"),
        ("THIS NODE", "is_this_node"),
    ];
    output.table(&nodes, columns, "no nodes")?;
    Ok(is_well)
}

/// Returns whether all ranges have a leader.
fn ranges(client: &Client, output: &Output) -> anyhow::Result<bool> {
    let list = client.get("ranges", &[])?;
    super::warn_of_missing(&list["missing_nodes"]);
    let mut ranges = items(list);
    let is_well = ranges.iter().all(|range| range["leader"].is_string());
    if !output.is_json() {
        for range in &mut ranges {
            for member in ["leader", "voters", "learners"] {
                shorten(&mut range[member]);
            }
            range["size"] = mebibytes(&range["bytes"]);
        }
    }
    let columns: &[Column] = &[
        ("SERVICE", "service"),
        ("RANGE", "id"),
        ("LEADER", "leader"),
        ("VOTERS", "voters"),
        ("LEARNERS", "learners"),
        ("SIZE", "size"),
    ];
    output.table(&ranges, columns, "no ranges")?;
    Ok(is_well)
}

/// Shortens the id of a node, or a list of them.
pub(super) fn shorten(ids: &mut Value) {
    match ids {
        Value::String(id) => *id = id.chars().take(ID_DIGITS).collect(),
        Value::Array(ids) => ids.iter_mut().for_each(shorten),
        _ => {}
    }
}

fn mebibytes(bytes: &Value) -> Value {
    json!(
        bytes
            .as_f64()
            .map(|bytes| format!("{:.1} MiB", bytes / f64::from(1 << 20)))
    )
}
