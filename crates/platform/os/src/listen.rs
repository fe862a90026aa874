//! Opens the sockets of a listen address, for the address families that this machine has.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use rustix::io::Errno;

/// Maximum number of free ports of 127.0.0.1 that are tried on ::1.
const PORT_ATTEMPTS: u32 = 16;

/// Whether this machine has the address ::1.
pub fn has_ipv6_loopback() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Opens `address` with `bind`, and with `is_localhost` also the same port of ::1, which is then the second socket.
///
/// A machine without IPv6 gets no socket for ::1, and `0.0.0.0` in place of `[::]`. An error comes with its address.
pub fn listen(
    address: SocketAddr,
    is_localhost: bool,
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> Result<Vec<TcpListener>, (SocketAddr, io::Error)> {
    let mut attempts = 0;
    loop {
        let first = bind(address).or_else(|error| {
            if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6(&error) {
                bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
            } else {
                Err(error)
            }
        });
        let first = first.map_err(|error| (address, error))?;
        if !is_localhost {
            return Ok(vec![first]);
        }
        let bound = first.local_addr().map_err(|error| (address, error))?;
        let second = SocketAddr::from((Ipv6Addr::LOCALHOST, bound.port()));
        attempts += 1;
        match bind(second) {
            Ok(socket) => return Ok(vec![first, socket]),
            Err(error) if lacks_ipv6(&error) => return Ok(vec![first]),
            Err(_) if address.port() == 0 && attempts < PORT_ATTEMPTS => {}
            // Clients of `localhost` would send their passwords to the program that has this port.
            Err(error) => return Err((second, error)),
        }
    }
}

/// Whether the kernel has no IPv6, or has it turned off for the interface.
fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT | Errno::ADDRNOTAVAIL)
    )
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The addresses that were opened on a machine where IPv6 fails with `error`, or the one that has failed.
    fn opened(address: &str, is_localhost: bool, error: Errno) -> Result<Vec<String>, String> {
        let opened = RefCell::new(Vec::new());
        let bind = |address: SocketAddr| {
            if address.is_ipv6() {
                return Err(io::Error::from(error));
            }
            opened.borrow_mut().push(address.to_string());
            TcpListener::bind("127.0.0.1:0")
        };
        match listen(address.parse().unwrap(), is_localhost, bind) {
            Ok(_) => Ok(opened.take()),
            Err((address, _)) => Err(address.ip().to_string()),
        }
    }

    #[test]
    fn a_machine_without_ipv6_listens_on_ipv4_unless_an_ipv6_address_is_named() {
        for error in [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL] {
            assert_eq!(opened("127.0.0.1:1", true, error).unwrap(), ["127.0.0.1:1"]);
            assert_eq!(opened("[::]:1", false, error).unwrap(), ["0.0.0.0:1"]);
            assert_eq!(opened("[::1]:1", false, error).unwrap_err(), "::1");
        }
    }

    #[test]
    fn a_port_that_is_taken_in_one_family_is_an_error() {
        for address in ["127.0.0.1:1", "127.0.0.1:0"] {
            assert_eq!(opened(address, true, Errno::ADDRINUSE).unwrap_err(), "::1");
        }
        assert_eq!(opened("[::]:1", false, Errno::ADDRINUSE).unwrap_err(), "::");
    }
}
