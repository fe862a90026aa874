//! Which clients a list or an action is about.

use std::net::SocketAddr;
use std::str::FromStr;

use bifrust_model::TenantNumber;
use bifrust_text::search::Search;
use bifrust_transport::{Network, NetworkError};

use crate::session::Session;

/// Selects clients. The default selects all.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Only the clients of this tenant.
    pub tenant: Option<TenantNumber>,
    /// Only the clients of this user.
    pub user: Option<String>,
    /// Only those whose client identifier starts with this text.
    pub prefix: String,
    /// Only those whose client identifier matches this search.
    pub search: Search,
    /// Only those that are connected from one of these addresses.
    pub addresses: Option<Addresses>,
}

impl Selection {
    pub(super) fn has(&self, session: &Session) -> bool {
        let client = &session.client;
        self.has_tenant_of(session)
            && (self.user.as_deref()).is_none_or(|user| Some(user) == client.user.as_deref())
            && client.client.as_str().starts_with(&self.prefix)
            && self.finds(client.client.as_str(), client.peer)
    }

    /// Whether a client passes [`Self::search`] and [`Self::addresses`].
    pub fn finds(&self, client: &str, peer: Option<SocketAddr>) -> bool {
        let has_peer = |addresses: &Addresses| peer.is_some_and(|peer| addresses.contains(peer));
        self.addresses.as_ref().is_none_or(has_peer) && self.search.matches(client)
    }

    /// The work of [`Self::has`], counted in slots.
    pub(super) fn work(&self, session: &Session) -> usize {
        if self.has_tenant_of(session) {
            self.search.work(session.client.client.as_str())
        } else {
            0
        }
    }

    fn has_tenant_of(&self, session: &Session) -> bool {
        (self.tenant).is_none_or(|tenant| tenant == session.tenant.number)
    }
}

/// An IP address, an IP address with a port, or a network such as `10.1.0.0/16`.
#[derive(Clone, Debug)]
pub struct Addresses {
    network: Network,
    port: Option<u16>,
}

impl Addresses {
    fn contains(&self, peer: SocketAddr) -> bool {
        self.network.contains(peer.ip()) && self.port.is_none_or(|port| port == peer.port())
    }
}

impl FromStr for Addresses {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let (network, port) = match text.parse::<SocketAddr>() {
            Ok(one) => (
                one.ip().to_canonical().to_string().parse()?,
                Some(one.port()),
            ),
            Err(_) => (text.parse()?, None),
        };
        Ok(Self { network, port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_compared_as_numbers_and_not_as_text() {
        for (addresses, peer, expected) in [
            ("10.0.0.1", "10.0.0.1:5", true),
            ("10.0.0.1", "10.0.0.15:5", false),
            ("10.0.0.1:5", "10.0.0.1:5", true),
            ("10.0.0.1:5", "10.0.0.1:50", false),
            ("10.0.0.0/8", "[::ffff:10.2.3.4]:5", true),
            ("2001:DB8::/32", "[2001:db8::1]:5", true),
            ("[2001:db8::1]:5", "[2001:db8::2]:5", false),
        ] {
            let parsed: Addresses = addresses.parse().unwrap();
            let found = parsed.contains(peer.parse().unwrap());
            assert_eq!(found, expected, "{peer} in {addresses}");
        }
    }
}
