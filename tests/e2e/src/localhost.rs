//! Ports of 127.0.0.1, for programs that have to listen there and cannot choose a port themselves.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

/// The kernel gives these to no socket that asks for any port: Linux takes those from 32768 on.
const PORTS: Range<u16> = 20_000..32_768;

/// A TCP address that is free, and that no other test takes until this process ends.
pub fn reserve() -> SocketAddr {
    for _ in PORTS {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, fastrand::u16(PORTS)));
        if let Some(reservation) = try_reserve(address) {
            std::mem::forget(reservation);
            return address;
        }
    }
    panic!("found no free port of 127.0.0.1 in {PORTS:?}");
}

/// The UDP port with the same number is the lock between tests.
fn try_reserve(address: SocketAddr) -> Option<UdpSocket> {
    let reservation = UdpSocket::bind(address).ok()?;
    TcpListener::bind(address).is_ok().then_some(reservation)
}

#[test]
fn a_reserved_address_is_free_for_tcp_and_is_not_reserved_twice() {
    let address = reserve();
    assert!(try_reserve(address).is_none());
    assert!(TcpListener::bind(address).is_ok());
}
