//! The conditions that limit an ordered rule to some clients or messages, such as `user=alice`.

use std::str::FromStr;

use bifrust_egress::{IpNet, network};
use bifrust_model::ClientInfo;
use bifrust_plugin_api::Action;

#[derive(Debug)]
pub(super) enum Condition {
    User(Box<str>),
    UserPrefix(Box<str>),
    ClientId(Box<str>),
    ClientIdPrefix(Box<str>),
    Network(IpNet),
    /// For each QoS, whether the condition holds.
    Qos([bool; 3]),
    /// Holds for every subscription.
    Retain(bool),
}

impl Condition {
    /// `None` if the condition is about an address, and the client's address is unknown.
    pub(super) fn holds(&self, client: &ClientInfo, action: Action<'_>) -> Option<bool> {
        let (user, id) = (client.user.as_deref(), client.client.as_str());
        Some(match (self, action) {
            (Self::User(name), _) => user == Some(&**name),
            (Self::UserPrefix(prefix), _) => user.is_some_and(|it| it.starts_with(&**prefix)),
            (Self::ClientId(name), _) => id == &**name,
            (Self::ClientIdPrefix(prefix), _) => id.starts_with(&**prefix),
            (Self::Network(network), _) => network.contains(&client.peer?.ip().to_canonical()),
            (Self::Qos(levels), Action::Publish { qos, .. } | Action::Subscribe { qos, .. }) => {
                levels[usize::from(qos.level())]
            }
            (Self::Retain(wanted), Action::Publish { retain, .. }) => retain == *wanted,
            (Self::Qos(_) | Self::Retain(_), _) => true,
        })
    }
}

impl FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').unwrap_or_default();
        let (condition, expected) = match name {
            "user" => (Some(Self::User(value.into())), "a user name"),
            "user_prefix" => (
                Some(Self::UserPrefix(value.into())),
                "the beginning of user names",
            ),
            "client_id" => (Some(Self::ClientId(value.into())), "a client id"),
            "client_id_prefix" => (
                Some(Self::ClientIdPrefix(value.into())),
                "the beginning of client ids",
            ),
            "network" => (
                network(value).map(Self::Network),
                "an address, or a network such as 10.0.0.0/8",
            ),
            "qos" => (
                qos_levels(value).map(Self::Qos),
                "0, 1 or 2, or several of them with commas",
            ),
            "retain" => (value.parse().ok().map(Self::Retain), "true or false"),
            _ => {
                return Err(format!(
                    "{text:?} is not a condition; after the topic filter come only exact, user=, user_prefix=, client_id=, \
                     client_id_prefix=, network=, qos= and retain=. A filter with spaces needs double quotes"
                ));
            }
        };
        (condition.filter(|_| !value.is_empty()))
            .ok_or_else(|| format!("{text:?}: after {name}= comes {expected}"))
    }
}

fn qos_levels(text: &str) -> Option<[bool; 3]> {
    let mut levels = [false; 3];
    for level in text.split(',') {
        *levels.get_mut(level.parse::<usize>().ok()?)? = true;
    }
    Some(levels)
}
