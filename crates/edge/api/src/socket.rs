//! The Unix socket for commands on the node's machine, on which the kernel tells each side the other's user.
//!
//! It has an abstract name, made of the address of the HTTP port. So commands find it with the address that they have
//! anyway, and no file is left after a crash. Any user can take such a name first, so commands check whose socket it is.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixListener, UnixStream};

use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;

use crate::owner;

fn name(port: SocketAddr) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("bifrust-api-{port}"))
}

/// Opens the socket that belongs to the HTTP port at this address.
pub(crate) fn bind(port: SocketAddr) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&name(port)?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Connects to the node on this machine that has its HTTP port at `address`. `None` if there is no such node, or if it
/// runs as another user and this process is not root: then the socket would grant nothing.
pub fn connect_locally(address: SocketAddr) -> Option<UnixStream> {
    let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let any = any.map(|ip| SocketAddr::new(ip, address.port()));
    let any = any.into_iter().filter(|_| address.ip().is_loopback());
    [address].into_iter().chain(any).find_map(|port| {
        let stream = UnixStream::connect_addr(&name(port).ok()?).ok()?;
        let (node, own) = (socket_peercred(&stream).ok()?.uid, geteuid());
        let owns_port = || owner::of_listener(port) == Some(node.as_raw());
        (node == own || (own.is_root() && owns_port())).then_some(stream)
    })
}
