//! The host name in `cluster.advertise`, whose address can change while the node runs.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};

/// `HOST:PORT` from `cluster.advertise`.
#[derive(Clone, Debug)]
pub struct AdvertisedName {
    pub(crate) name: String,
    pub(crate) bind: SocketAddr,
}

impl AdvertisedName {
    /// The addresses at which other nodes could reach this one, the best first. This blocks.
    pub fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let bind = self.bind;
        // Debian gives the machine's own name a loopback address, which is useless to other machines.
        let is_usable = |address: &SocketAddr| {
            address.ip().is_loopback() == bind.ip().is_loopback()
                && (bind.is_ipv6() || address.is_ipv4())
        };
        let mut usable = Vec::from_iter(self.name.to_socket_addrs()?.filter(is_usable));
        // The order must not depend on the name server, which may rotate its answers.
        usable.sort_by_cached_key(|it| {
            (
                it.is_ipv4() != bind.is_ipv4(),
                !is_of_this_machine(*it),
                *it,
            )
        });
        usable.dedup();
        Ok(usable)
    }
}

/// Whether an interface of this machine has the address. Behind NAT, the advertised address is not such a one.
pub fn is_of_this_machine(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}
