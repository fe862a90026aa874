//! Turns the config of one node into the config of a further node. Only the name and the addresses change, because the
//! nodes of a cluster must agree on the rest, which the operator may have edited since `bifrust init`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use toml::{Spanned, Value};

use crate::init::host::Host;

/// A string with its place in the file.
type Text = Spanned<String>;

/// The keys that matter here, in any section.
#[derive(Default, Deserialize)]
struct Section {
    tcp: Option<Text>,
    tls: Option<Text>,
    ws: Option<Text>,
    wss: Option<Text>,
    address: Option<Text>,
    tenant_address: Option<Text>,
    bind: Option<Text>,
    advertise: Option<Text>,
    name: Option<Text>,
    file: Option<String>,
    key_file: Option<String>,
    second_key_file: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Sections {
    listen: Section,
    listeners: Vec<Section>,
    auth: Section,
    api: Section,
    cluster: Section,
}

/// The config of a node of a cluster.
pub(super) struct NodeConfig {
    text: String,
    sections: Sections,
    /// The host and the port at which the other nodes reach this one.
    for_nodes: (String, u16),
}

impl NodeConfig {
    pub(super) fn parse(text: String) -> anyhow::Result<Self> {
        let sections: Sections = toml::from_str(&text)?;
        let cluster = &sections.cluster;
        let address = cluster.advertise.as_ref().or(cluster.bind.as_ref());
        let for_nodes = address.and_then(|it| {
            let (host, port) = it.get_ref().rsplit_once(':')?;
            let port: u16 = port.parse().ok()?;
            Some((host.trim_matches(['[', ']']).to_owned(), port))
        });
        let for_nodes = for_nodes.context(
            "this node has no cluster; first give it a [cluster] section, as in docs/operating/cluster.md",
        )?;
        Ok(Self {
            text,
            sections,
            for_nodes,
        })
    }

    pub(super) fn host_for_nodes(&self) -> &str {
        &self.for_nodes.0
    }

    /// The names of the files beside the config that all nodes share.
    pub(super) fn shared_files(&self) -> BTreeSet<&str> {
        let Sections { auth, cluster, .. } = &self.sections;
        let named = [&auth.file, &cluster.key_file, &cluster.second_key_file];
        let names = named.into_iter().filter_map(Option::as_deref);
        names.filter(|name| !name.contains('/')).collect()
    }

    /// The text of the config for `host`. Clients know the node of the present config as `old_name`.
    pub(super) fn for_host(&self, host: &Host, old_name: &str) -> anyhow::Result<String> {
        let mut edits = self.edits(host, old_name)?;
        // From the end, so that the places of the remaining edits stay valid.
        edits.sort_by_key(|(old, _)| Reverse(old.span().start));
        let mut text = self.text.clone();
        for (old, new) in edits {
            text.replace_range(old.span(), &Value::from(new).to_string());
        }
        let title = |name: &str| format!("# The config of the BifRust node {name},");
        Ok(text.replacen(&title(old_name), &title(&host.name), 1))
    }

    fn edits(&self, host: &Host, old_name: &str) -> anyhow::Result<Vec<(&Text, String)>> {
        let (sections, cluster) = (&self.sections, &self.sections.cluster);
        let (old_host, port) = &self.for_nodes;
        let is_loopback = old_host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        ensure!(
            is_loopback == host.is_loopback(),
            "only one of {old_host} and {} has a loopback address, so they could not reach each other",
            host.name
        );
        let own = host
            .ip
            .map_or_else(|| host.name.clone(), |ip| ip.to_string());
        // An empty name stands for the machine's host name.
        let name = Some(host.name.as_str()).filter(|it| bifrust_api::node_names::is_valid(it));
        let mut edits = Vec::new();
        if let Some(old) = &cluster.advertise {
            edits.push((old, format!("{}:{port}", bracketed(&own))));
        }
        if let Some(old) = &cluster.name {
            edits.push((old, name.unwrap_or_default().to_owned()));
        }
        let listen = &sections.listen;
        let mut addresses = vec![&listen.tcp, &listen.tls, &listen.ws, &listen.wss];
        addresses.extend([&sections.api.address, &sections.api.tenant_address]);
        addresses.push(&cluster.bind);
        addresses.extend(sections.listeners.iter().map(|it| &it.address));
        for old in addresses.into_iter().flatten() {
            if let Ok(address) = old.get_ref().parse::<SocketAddr>() {
                edits.push((old, moved(address, host)?.to_string()));
            } else if let Some(port) = old.get_ref().strip_prefix("localhost:")
                && host.is_loopback()
            {
                // The two nodes share a machine.
                edits.push((old, host.for_clients(port.parse()?)));
            }
        }
        let listeners = sections.listeners.iter().chain([listen]);
        for old in listeners.filter_map(|it| it.advertise.as_ref()) {
            // Any other name belongs to a load balancer.
            let rest = old.get_ref().strip_prefix(bracketed(old_name).as_str());
            if let Some(port) = rest.filter(|it| it.is_empty() || it.starts_with(':')) {
                edits.push((old, format!("{}{port}", bracketed(&host.name))));
            }
        }
        Ok(edits)
    }
}

/// Where `host` listens instead of `old`. A port that is open to one network only must not open to all.
fn moved(old: SocketAddr, host: &Host) -> anyhow::Result<SocketAddr> {
    if old.ip().is_unspecified() {
        let needs_v6 = host.ip.is_some_and(|ip| ip.is_ipv6());
        return Ok(if needs_v6 {
            host.listening(old.port())
        } else {
            old
        });
    }
    if old.ip().is_loopback() && !host.is_loopback() {
        return Ok(old);
    }
    let ip = host.ip.with_context(|| {
        format!(
            "this node listens on its own address {old}, so give the address of the new node too: --host {}=IP",
            host.name
        )
    })?;
    Ok(SocketAddr::new(ip, old.port()))
}

/// A host as it is written before a port.
fn bracketed(host: &str) -> String {
    (host.parse::<Ipv6Addr>()).map_or_else(|_| host.to_owned(), |ip| format!("[{ip}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `init` writes it, with fewer comments and a setting of the operator.
    const OF_INIT: &str = r#"# The config of the BifRust node a.test, written by `bifrust init`.
data = "data"

[listen]
tls = "0.0.0.0:8883"
wss = "0.0.0.0:8084"
tcp = "off"
ws = "off"
cert = "server.pem"
key = "server.key"
auth = ["password"]
advertise = "a.test"

[auth]
file = "users.toml"

[api]
address = "127.0.0.1:8091"

[cluster]
name = "a.test"
bind = "0.0.0.0:8092"
advertise = "10.0.0.1:8092"
seeds = ["10.0.0.1:8092", "b.test:8092", "c.test:8092"]
expect = 3
key_file = "cluster.key"
tls = "always"

[settings]
SessionInboxSize = 5 # Ours.
"#;

    fn for_host(text: &str, host: &str) -> anyhow::Result<String> {
        let host: Host = host.parse().unwrap();
        NodeConfig::parse(text.to_owned())?.for_host(&host, "a.test")
    }

    #[test]
    fn only_the_name_and_the_addresses_change() {
        let renamed = OF_INIT.replace("a.test", "d.test");
        let at = |address: &str| renamed.replace("= \"10.0.0.1:", &format!("= \"{address}:"));
        assert_eq!(for_host(OF_INIT, "d.test").unwrap(), at("d.test"));
        assert_eq!(
            for_host(OF_INIT, "d.test=2001:db8::4").unwrap(),
            at("[2001:db8::4]").replace("\"0.0.0.0:", "\"[::]:")
        );
        let config = NodeConfig::parse(OF_INIT.to_owned()).unwrap();
        assert_eq!(
            Vec::from_iter(config.shared_files()),
            ["cluster.key", "users.toml"]
        );
    }

    #[test]
    fn a_private_port_stays_private_and_a_load_balancer_stays() {
        let edited = OF_INIT
            .replace("127.0.0.1:8091", "10.0.0.1:9091")
            .replace("advertise = \"a.test\"", "advertise = 'a.test.example:443'");
        let text = for_host(&edited, "d.test=10.0.0.4").unwrap();
        assert!(
            text.contains("\"10.0.0.4:9091\"") && text.contains("'a.test.example:443'"),
            "{text}"
        );
        let error = for_host(&edited, "d.test").unwrap_err().to_string();
        assert!(error.contains("--host d.test=IP"), "{error}");
    }

    #[test]
    fn a_node_that_could_not_join_is_refused() {
        let single = OF_INIT.split("[cluster]").next().unwrap();
        for (text, host, expected) in [
            (single, "d.test", "has no cluster"),
            (OF_INIT, "localhost", "loopback"),
        ] {
            let error = for_host(text, host).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
