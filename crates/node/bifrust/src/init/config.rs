//! The text of the config file that `bifrust init` writes for one node.

use std::net::Ipv6Addr;
use std::path::{self, Path};

use anyhow::Context as _;
use toml::Value;

use super::host::{CLUSTER_PORT, Host, TLS_PORT, WSS_PORT};
use super::{Arguments, CLUSTER_KEY, Node, USERS};

const SETTINGS: &str = r#"
# These settings apply to every tenant. The values in comments are the defaults.
[settings]
# The largest MQTT packet.
# MaxUserPayloadBytes = "1MB"
# How long a persistent session waits for its client at most.
# MaxSessionExpirySeconds = "365d"
"#;

/// `cert` and `key` are absolute, or relative to the folder of the node.
pub(super) fn text(
    arguments: &Arguments,
    node: &Node<'_>,
    cert: &Path,
    key: &Path,
) -> anyhow::Result<String> {
    let data = arguments.data.as_deref().map(path::absolute).transpose()?;
    // Only the volume of a container outlives it.
    let data = data.or_else(|| {
        std::env::var_os("BIFRUST_VOLUME")
            .filter(|it| !it.is_empty())
            .map(Into::into)
    });
    let data = quoted(data.as_deref().unwrap_or_else(|| Path::new("data")))?;
    let (cert, key, host) = (quoted(cert)?, quoted(key)?, node.host);
    let (name, api) = (&host.name, host.api());
    let (tls, wss) = (host.for_clients(TLS_PORT), host.for_clients(WSS_PORT));
    let (advertise, cluster) = if arguments.is_cluster() {
        (advertise(node), cluster(host, &arguments.host))
    } else {
        Default::default()
    };
    Ok(format!(
        r#"# The config of the BifRust node {name}, written by `bifrust init`.
# `bifrust config keys` lists all keys, and `bifrust config check FILE` finds mistakes.
# Relative paths start at the folder of this file. Keep secrets in files of their own, because others can read this one.

# The folder for sessions, retained messages and tenants. The systemd service can write only to /var/lib/bifrust.
data = {data}

[listen]
# MQTT over TLS, and MQTT over WebSocket with TLS. [::] is all addresses of IPv4 and IPv6, and localhost is this machine.
tls = "{tls}"
wss = "{wss}"
# The ports without TLS are off, because passwords would cross the network in clear text.
tcp = "off"
ws = "off"
# The node reads these two files again when they change, so a renewal needs no restart.
cert = {cert}
key = {key}
# Each client needs a user name and a password.
auth = ["password"]
{advertise}
[auth]
# This file has the first user, who may use all topics of its tenant. `bifrust user add` adds users to a running broker.
file = "{USERS}"

[api]
# The management API, the web console and the metrics answer only on this machine. Set cert, key, hosts and
# metrics_token_file in this section before you open the port to the network.
address = "{api}"
{cluster}{SETTINGS}"#
    ))
}

fn advertise(node: &Node<'_>) -> String {
    let name = node.name_for_clients;
    let server =
        (name.parse::<Ipv6Addr>()).map_or_else(|_| name.to_owned(), |ip| format!("[{ip}]"));
    format!(
        "# Another node that is being drained sends its clients here.\nadvertise = \"{server}\"\n"
    )
}

fn cluster(host: &Host, all: &[Host]) -> String {
    let (bind, advertise) = (host.listening(CLUSTER_PORT), host.for_nodes());
    let seeds = Value::from(Vec::from_iter(all.iter().map(Host::for_nodes)));
    let expect = all.len();
    // An empty name stands for the machine's host name.
    let name = Some(host.name.as_str()).filter(|name| bifrust_api::node_names::is_valid(name));
    let name = name.unwrap_or_default();
    format!(
        r#"
[cluster]
# The name of this node in commands, the log and the console.
name = "{name}"
# The nodes talk to each other on this port, over both UDP and TCP. Clients do not need it.
bind = "{bind}"
# The address at which the other nodes reach this one. A host name must not resolve to a loopback address here.
advertise = "{advertise}"
seeds = {seeds}
# The cluster forms when this many new nodes see each other. Further nodes can join it later.
expect = {expect}
# All nodes share this secret, with which they prove that they belong to the cluster.
key_file = "{CLUSTER_KEY}"
# The links between nodes are encrypted.
tls = "always"
"#
    )
}

/// A path as a string of TOML.
fn quoted(path: &Path) -> anyhow::Result<Value> {
    let not_text = || {
        format!(
            "a config cannot name {}, because that path is not UTF-8",
            path.display()
        )
    };
    Ok(path.to_str().with_context(not_text)?.into())
}
