//! The hosts that `bifrust init` is given, and the addresses at which their nodes listen.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

pub(super) const TLS_PORT: u16 = 8883;
pub(super) const WSS_PORT: u16 = 8084;
pub(super) const CLUSTER_PORT: u16 = 8092;
const API_PORT: u16 = 8091;

/// The addresses of the API that commands reach without `--api`.
pub(super) const DEFAULT_APIS: [&str; 2] = ["localhost:8091", "127.0.0.1:8091"];

/// The machine of one node.
#[derive(Clone, Debug)]
pub(super) struct Host {
    /// A host name in lower case, or an IP address.
    pub(super) name: String,
    /// Its IP address, if that is known without a name server.
    pub(super) ip: Option<IpAddr>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, given) = match text.split_once('=') {
            Some((name, ip)) => (checked_name(name)?, Some(checked_name(ip)?)),
            None => (checked_name(text)?, None),
        };
        let ip = match given {
            Some(ip) => Some(
                ip.parse()
                    .map_err(|_| format!("{ip:?} is not an IP address"))?,
            ),
            None if name == "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            None => name.parse().ok(),
        };
        Ok(Self { name, ip })
    }
}

impl Host {
    /// Whether the node serves only its own machine.
    pub(super) fn is_loopback(&self) -> bool {
        self.ip.is_some_and(|ip| ip.is_loopback())
    }

    /// Whether the node is reached as `localhost`, which stands for 127.0.0.1 and ::1.
    pub(super) fn is_localhost(&self) -> bool {
        self.name == "localhost" && self.ip == Some(Ipv4Addr::LOCALHOST.into())
    }

    /// The address at which the node listens for clients, as a config has it. `[::]` includes IPv4.
    pub(super) fn for_clients(&self, port: u16) -> String {
        if self.is_localhost() {
            format!("localhost:{port}")
        } else if self.is_loopback() {
            self.listening(port).to_string()
        } else {
            format!("[::]:{port}")
        }
    }

    /// The address to listen on in the host's own family. It is not the host's own address, because behind NAT the
    /// machine does not have that one.
    pub(super) fn listening(&self, port: u16) -> SocketAddr {
        let ip = match self.ip {
            Some(ip) if ip.is_loopback() => ip,
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, port)
    }

    /// The address of the API as a config has it, which is always a loopback address.
    pub(super) fn api(&self) -> String {
        if self.is_loopback() {
            self.for_clients(API_PORT)
        } else {
            format!("localhost:{API_PORT}")
        }
    }

    /// `HOST:PORT`, at which the other nodes reach this one.
    pub(super) fn for_nodes(&self) -> String {
        match self.ip {
            Some(ip) => SocketAddr::new(ip, CLUSTER_PORT).to_string(),
            None => format!("{}:{CLUSTER_PORT}", self.name),
        }
    }
}

/// Checks a host name or an IP address, and returns it in its usual spelling. Names become folders, so this also keeps out
/// `..` and `/`.
pub(super) fn checked_name(text: &str) -> Result<String, String> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return if ip.is_unspecified() || ip.is_multicast() {
            Err(format!(
                "clients cannot connect to {ip}; give the name or the address of the machine"
            ))
        } else {
            Ok(ip.to_string())
        };
    }
    let is_label = |label: &str| {
        let is_plain = (label.bytes()).all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain && (1..=63).contains(&label.len()) && label.trim_matches('-') == label
    };
    // A name that ends with a number is a mistyped address.
    let last = text.rsplit('.').next().unwrap_or(text);
    if text.len() <= 253 && text.split('.').all(is_label) && last.parse::<u64>().is_err() {
        Ok(text.to_ascii_lowercase())
    } else {
        Err(
            "expected a host name such as mqtt.example.com or an IP address, without a port"
                .to_owned(),
        )
    }
}

/// Checks that the hosts can be one broker.
pub(super) fn check_together(hosts: &[Host]) -> Result<(), String> {
    if !matches!(hosts.len(), 1 | 3) {
        return Err(format!(
            "give one host, or three for a cluster, instead of {}; further nodes can join a cluster later",
            hosts.len()
        ));
    }
    for (at, host) in hosts.iter().enumerate() {
        for earlier in &hosts[..at] {
            let (first, second) = (&earlier.name, &host.name);
            if first == second || earlier.for_nodes() == host.for_nodes() {
                return Err(format!(
                    "{first} and {second} are the same host; for three nodes on this machine, give \
                     127.0.1.1,127.0.1.2,127.0.1.3"
                ));
            }
            if earlier.is_loopback() != host.is_loopback() {
                return Err(format!(
                    "only one of {first} and {second} has a loopback address, so they could not reach each other"
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_host_listens_on_its_own_address() {
        for (text, listening, for_nodes) in [
            ("localhost", "127.0.0.1:1", "127.0.0.1:8092"),
            ("MQTT.example.com", "0.0.0.0:1", "mqtt.example.com:8092"),
            ("mqtt-1=10.0.0.1", "0.0.0.0:1", "10.0.0.1:8092"),
            ("2001:db8::1", "[::]:1", "[2001:db8::1]:8092"),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!(host.listening(1).to_string(), listening);
            assert_eq!(host.for_nodes(), for_nodes);
        }
        for (text, for_clients, api) in [
            ("localhost", "localhost:1", "localhost:8091"),
            ("127.0.1.2", "127.0.1.2:1", "127.0.1.2:8091"),
            ("[::1]", "[::1]:1", "[::1]:8091"),
            ("mqtt.example.com", "[::]:1", "localhost:8091"),
            ("10.0.0.1", "[::]:1", "localhost:8091"),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!([host.for_clients(1), host.api()], [for_clients, api]);
        }
        for text in [
            "",
            "..",
            "a/b",
            "a:8883",
            "mqtts://a",
            "0.0.0.0",
            "10.0.0.256",
            "a=b",
            "-a",
        ] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
