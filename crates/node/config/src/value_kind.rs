//! The kinds of values that keys accept: their descriptions, parsing and checks.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use bifrust_model::TenantName;
use bifrust_mqtt::Network;
use bifrust_plugin_api::AuthMethod;
use bifrust_text::units::Unit;

use crate::assemble::cluster::STORES;
use crate::values::Value;
use crate::{Advertised, suggest};

pub(crate) const GIB: u64 = 1 << 30;

/// Maximum number of methods in a chain.
const CHAIN_MAX: usize = 32;

/// The values that a key accepts.
#[derive(Clone, Debug)]
pub(crate) enum ValueKind {
    Switch,
    Number(RangeInclusive<u64>),
    /// A number of bytes, with or without a unit.
    Bytes(RangeInclusive<u64>),
    /// A number of seconds or milliseconds, or a duration with its own unit.
    Duration(Unit, RangeInclusive<u64>),
    /// A number of this kind, or "none".
    Limit(Box<Self>),
    Word(&'static [&'static str]),
    /// An address or "off".
    AddressOrOff,
    Address,
    /// An address, or a host name with a port.
    Node,
    /// A text that is not empty, with its description. Its section checks it.
    Text(&'static str),
    /// The same for texts in a list or with commas between them.
    List(&'static str),
    /// A path that is not empty.
    Path,
    Tenant,
    /// The name of a zone. It may be empty, as a label of Kubernetes is if the pod lacks it.
    Zone,
    /// The name of a node. If it is empty, the default applies.
    NodeName,
    /// A host name.
    Host,
    /// A host name whose first label may be `*`.
    HostPattern,
    /// A host name or address, with or without a port.
    Server,
    /// Networks, in a list or with commas between them.
    Networks,
    /// Origins of web pages, in the same form.
    Origins,
    /// Authentication methods, in the same form.
    AuthMethods,
    /// Addresses of other nodes, in the same form.
    Nodes,
    /// Host names, in the same form.
    Hosts,
    /// Roles of a node, in the same form.
    Roles,
    /// Names of tenants, in the same form.
    Tenants,
    /// Names of claims, in the same form; there may be none.
    Claims,
    /// Topic rules, in the same form; there may be none.
    Rules,
    /// A text that is never displayed.
    Secret,
}

impl fmt::Display for ValueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Switch => f.write_str("true or false"),
            Self::Number(range) => {
                write!(
                    f,
                    "a whole number from {} to {}",
                    range.start(),
                    range.end()
                )
            }
            Self::Bytes(range) => {
                let (least, most) = (*range.start(), *range.end());
                // People copy the example, so it has to be in the range, and large for a whole disk or memory.
                let example = if least > 4 << 20 || *range == (0..=1 << 50) {
                    "1GB"
                } else if most < 4 << 20 {
                    "4KB"
                } else {
                    "4MB"
                };
                write!(f, "bytes from {least} to {most}, or a size such as \"{example}\"")
            }
            Self::Duration(unit, range) => {
                let (least, most) = (*range.start(), *range.end());
                let is_short = *unit == Unit::Milliseconds && most < 5000;
                let (unit, example) = (unit.name(), if is_short { "50ms" } else { "5s" });
                write!(f, "{unit} from {least} to {most}, or a duration such as \"{example}\"")
            }
            Self::Limit(number) => write!(f, "{number}, or \"none\""),
            Self::Word(words) => {
                for (index, word) in words.iter().enumerate() {
                    let joint = match index {
                        0 => "",
                        index if index + 1 == words.len() => " or ",
                        _ => ", ",
                    };
                    write!(f, "{joint}\"{word}\"")?;
                }
                Ok(())
            }
            Self::AddressOrOff => f.write_str("\"ADDRESS:PORT\" or \"off\""),
            Self::Address => f.write_str("\"ADDRESS:PORT\""),
            Self::Node => f.write_str("\"ADDRESS:PORT\" or \"HOST:PORT\""),
            Self::Text(description) | Self::List(description) => f.write_str(description),
            Self::Path => f.write_str("a path in quotes"),
            Self::Tenant => f.write_str("a tenant name in quotes"),
            Self::Zone => f.write_str(
                "a name in quotes, of up to 63 ASCII letters, digits, dots, dashes and underscores",
            ),
            Self::NodeName => f.write_str(
                "a name in quotes, of up to 64 ASCII letters, digits, dots, dashes and underscores, that begins with a letter or digit",
            ),
            Self::Host => f.write_str("a host name in quotes"),
            Self::HostPattern => f.write_str("a host name in quotes, or \"*.DOMAIN\""),
            Self::Server => f.write_str("\"HOST\" or \"HOST:PORT\""),
            Self::Networks => f.write_str("a list of networks, as [\"10.0.0.0/8\", \"::1\"]"),
            Self::AuthMethods => f.write_str(
                "a list of \"certificate\", \"password\", \"anonymous\" and names of authenticators",
            ),
            Self::Tenants => f.write_str("a list of tenants, as [\"acme\", \"beta\"]"),
            Self::Claims => f.write_str("a list of claims, as [\"exp\", \"tenant\"]"),
            Self::Rules => {
                f.write_str("a list of topic rules without commas, as [\"devices/%u/#\"]")
            }
            Self::Origins => f.write_str("a list of origins, as [\"https://app.example.com\"]"),
            Self::Nodes => {
                f.write_str("a list of nodes, as [\"10.0.0.2:8092\", \"nodes.example:8092\"]")
            }
            Self::Hosts => f.write_str("a list of host names, as [\"mqtt.example.com\"]"),
            Self::Roles => f.write_str(
                "a list of \"mqtt\", \"store\", \"sessions\", \"retained\" and \"routes\"",
            ),
            Self::Secret => f.write_str("a secret in quotes"),
        }
    }
}

impl ValueKind {
    /// Lets a number take a unit, if the name of its key says that it is a size or a duration.
    pub(crate) fn with_unit_of(self, name: &str) -> Self {
        match (self, Unit::of_name(name)) {
            (Self::Number(range), Some(Unit::Bytes)) => Self::Bytes(range),
            (Self::Number(range), Some(unit)) => Self::Duration(unit, range),
            (other, _) => other,
        }
    }

    /// Parses a value from the environment or a flag, without TOML's quotes.
    pub(crate) fn parse(&self, text: &str) -> Result<Value, String> {
        match self {
            Self::Switch => match text {
                "true" => Ok(Value::Switch(true)),
                "false" => Ok(Value::Switch(false)),
                other => Err(format!("{other:?} is not {self}")),
            },
            Self::Number(_) => match text.parse() {
                Ok(number) => self.number(number),
                Err(_) => Err(format!("{text:?} is not {self}")),
            },
            Self::Bytes(_) | Self::Duration(..) | Self::Limit(_) => match text.parse() {
                Ok(number) => self.number(number),
                Err(_) => self.text(text),
            },
            // An empty variable must not switch the required claims off.
            Self::Claims if text.is_empty() => Err(format!("is empty; expected {self}")),
            _ => self.text(text),
        }
    }

    /// Whether the value may be a list of texts.
    pub(crate) fn is_list(&self) -> bool {
        matches!(
            self,
            Self::Networks
                | Self::List(_)
                | Self::Origins
                | Self::AuthMethods
                | Self::Nodes
                | Self::Hosts
                | Self::Roles
                | Self::Tenants
                | Self::Claims
                | Self::Rules
        )
    }

    /// Checks a number.
    pub(crate) fn number(&self, number: i128) -> Result<Value, String> {
        if matches!(self, Self::Secret) {
            return Err(format!("is a number; expected {self}"));
        }
        let kind = if let Self::Limit(kind) = self {
            kind
        } else {
            self
        };
        let (Self::Number(range) | Self::Bytes(range) | Self::Duration(_, range)) = kind else {
            return Err(format!("{number} is a number; expected {self}"));
        };
        u64::try_from(number)
            .ok()
            .filter(|number| range.contains(number))
            .map(Value::Number)
            .ok_or_else(|| format!("{number} is out of range; expected {self}"))
    }

    /// Checks a size or a duration that is written with a unit.
    fn amount(&self, unit: Unit, text: &str) -> Result<Value, String> {
        let number = (unit.parse(text)).map_err(|error| format!("{text:?} {error}"))?;
        self.number(number.into()).map_err(|_| {
            let unit = unit.name();
            format!("{text:?} is {number} {unit}, which is out of range; expected {self}")
        })
    }

    /// Checks a text.
    pub(crate) fn text(&self, text: &str) -> Result<Value, String> {
        let taken = || Ok(Value::Text(text.to_owned()));
        match self {
            Self::Number(_) if text.ends_with(char::is_alphabetic) => {
                Err(format!("{text:?} is not {self}; this key takes no unit"))
            }
            Self::Switch | Self::Number(_) => Err(format!(
                "{text:?} is a text; expected {self}, without quotes"
            )),
            Self::Bytes(_) => self.amount(Unit::Bytes, text),
            Self::Duration(unit, _) => self.amount(*unit, text),
            Self::Limit(_) if text == "none" => taken(),
            Self::Limit(kind) => {
                (kind.text(text)).map_err(|_| format!("{text:?} is not valid; expected {self}"))
            }
            Self::Word(words) if words.contains(&text) => taken(),
            Self::Word(words) => {
                let meant = suggest::nearest(text, words.iter().copied())
                    .map(|word| format!("; did you mean \"{word}\"?"))
                    .unwrap_or_default();
                Err(format!("{text:?} is not valid; expected {self}{meant}"))
            }
            Self::AddressOrOff if text == "off" => Ok(Value::Address(None)),
            Self::Node if is_node(text) && text.parse::<SocketAddr>().is_err() => taken(),
            Self::Address | Self::AddressOrOff | Self::Node => address(text)
                .ok_or_else(|| format!("{text:?} is not an address; {}", address_hint(text, self))),
            Self::Path | Self::Text(_) | Self::List(_) if text.is_empty() => {
                Err(format!("is empty; expected {self}"))
            }
            Self::Path | Self::Text(_) | Self::List(_) => taken(),
            Self::Tenant => match TenantName::new(text) {
                Ok(_) => taken(),
                Err(error) => Err(error.to_string()),
            },
            Self::Tenants => (items(text).iter())
                .try_for_each(|name| Self::Tenant.text(name).map(drop))
                .and_then(|()| taken()),
            Self::Zone if is_zone(text) => taken(),
            Self::Zone => Err(format!("{text:?} is not a zone; expected {self}")),
            Self::NodeName if text.is_empty() || bifrust_api::node_names::is_valid(text) => taken(),
            Self::NodeName => Err(format!(
                "{text:?} is not a name for a node; expected {self}"
            )),
            Self::Host if is_host(text) => taken(),
            Self::HostPattern if is_host(text) || is_wildcard(text) => taken(),
            Self::Host | Self::HostPattern => {
                Err(format!("{text:?} is not a host name; expected {self}"))
            }
            Self::Server if Advertised::parse(text).is_some() => taken(),
            Self::Server => Err(format!("{text:?} is not a server; expected {self}")),
            Self::Networks => {
                for network in text.split(',') {
                    let parsed: Result<Network, _> = network.trim().parse();
                    parsed.map_err(|error| error.to_string())?;
                }
                taken()
            }
            Self::AuthMethods if text.split(',').count() > CHAIN_MAX => {
                Err(format!("has more than {CHAIN_MAX} authenticators"))
            }
            Self::AuthMethods => match text.split(',').find(|name| !is_method_name(name.trim())) {
                None => taken(),
                Some(method) => Err(format!("{method:?} is not valid; expected {self}")),
            },
            Self::Claims => taken(),
            Self::Rules => {
                bifrust_providers::Rules::new(Some(&items(text)), None).and_then(|_| taken())
            }
            Self::Origins => match text.split(',').find(|origin| !is_origin(origin.trim())) {
                None => taken(),
                Some(origin) => Err(format!("{origin:?} is not an origin; expected {self}")),
            },
            Self::Nodes | Self::Hosts if text.is_empty() => taken(),
            Self::Hosts => match text.split(',').map(str::trim).find(|host| !is_host(host)) {
                None => taken(),
                Some(host) => Err(format!(
                    "{host:?} is not a host name without a port; expected {self}"
                )),
            },
            Self::Nodes => match text.split(',').map(str::trim).find(|node| !is_node(node)) {
                None => taken(),
                Some(node) => Err(format!("{node:?} has no port or no host; expected {self}")),
            },
            Self::Roles => {
                let stores = STORES.iter().map(|(role, _)| *role);
                let roles: Vec<_> = stores.chain(["mqtt", "store"]).collect();
                let is_role = |role: &&str| roles.contains(&role.trim());
                match text.split(',').find(|role| !is_role(role)) {
                    None => taken(),
                    Some(role) => Err(format!("{role:?} is not a role; expected {self}")),
                }
            }
            Self::Secret if text.is_empty() => Err(format!("is empty; expected {self}")),
            Self::Secret => taken(),
        }
    }
}

fn is_zone(text: &str) -> bool {
    text.len() <= 63
        && (text.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// The items of a list.
pub(crate) fn items(list: &str) -> Vec<String> {
    let items = list.split(',').map(str::trim);
    items
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

pub(crate) fn is_method_name(name: &str) -> bool {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=64).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The built-in authentication method with this name.
pub fn auth_method(name: &str) -> Option<AuthMethod> {
    match name.trim() {
        "certificate" => Some(AuthMethod::Certificate),
        "password" => Some(AuthMethod::Password),
        "anonymous" => Some(AuthMethod::Anonymous),
        _ => None,
    }
}

pub(crate) fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// `*.` and a domain without an empty label.
fn is_wildcard(text: &str) -> bool {
    let domain = text.strip_prefix("*.");
    domain.is_some_and(|domain| domain.split('.').all(is_host))
}

/// An origin as browsers send it: scheme and host, with an optional port. `*` stands for all.
fn is_origin(text: &str) -> bool {
    let host = text.split_once("://").map(|(_, host)| host);
    text == "*" || host.is_some_and(|host| !host.is_empty() && !host.contains('/'))
}

/// A host name or address, and a port.
fn is_node(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    is_port && (is_host(host) || text.parse::<SocketAddr>().is_ok())
}

/// An IP address or `localhost`, with a port.
fn address(text: &str) -> Option<Value> {
    match text.strip_prefix("localhost:") {
        Some(port) => port.parse().ok().map(Value::Localhost),
        None => text
            .parse()
            .ok()
            .map(|address| Value::Address(Some(address))),
    }
}

/// Suggests the address that was probably meant.
fn address_hint(text: &str, value_kind: &ValueKind) -> String {
    let port = text.strip_prefix("*:").or_else(|| text.strip_prefix(':'));
    let host_and_port = format!("0.0.0.0:{}", port.unwrap_or(text));
    match host_and_port.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() && !text.starts_with('*') => format!(
            "did you mean \"{address}\", or \"127.0.0.1:{}\" for this machine only?",
            address.port()
        ),
        Ok(address) => format!("did you mean \"{address}\"?"),
        Err(_) => format!("expected {value_kind}, for example \"0.0.0.0:1883\""),
    }
}
