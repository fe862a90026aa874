//! Asks the kernel which user owns a TCP socket on this machine.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::tcp::TcpSocket;

/// The user id that owns the socket that listens at exactly this address.
pub fn owner_of_listener(address: SocketAddr) -> Option<u32> {
    let no_peer: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    owner_of_connection(address, SocketAddr::new(no_peer, 0))
}

/// The user id that owns the socket at `from` that is connected to `to`. Where the kernel cannot be asked for one
/// socket, as in some sandboxes, this reads the table of all of them, which can take 100 ms and more.
pub fn owner_of_connection(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let user = TcpSocket::find(from, to).map(|found| found.map(|socket| socket.user));
    user.unwrap_or_else(|_| {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().map(read);
        tables.find_map(|table| user_of(&table, from, to))
    })
}

/// The user id that owns the socket at `from` that is connected to `to`, according to a table in
/// `/proc/net`. A socket that its process has closed has the inode 0 and is listed as root's, so
/// its owner is unknown.
fn user_of(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let ends = [in_table(from), in_table(to)];
    let mut lines = table.lines().skip(1).map(str::split_ascii_whitespace);
    lines.find_map(|mut fields| {
        let is_it = fields
            .nth(1)
            .is_some_and(|end| ends[0].iter().any(|it| it == end))
            && fields
                .next()
                .is_some_and(|end| ends[1].iter().any(|it| it == end));
        // The columns for state, queues, timer and retransmissions come before the user.
        let user = fields.nth(4).filter(|_| is_it)?;
        let inode = fields.nth(1)?;
        (inode != "0").then(|| user.parse().ok()).flatten()
    })
}

/// The address in the format of these tables: 32-bit words in the machine's byte order, in hex.
/// IPv4 addresses can belong to IPv4 and IPv6 sockets.
fn in_table(address: SocketAddr) -> Vec<String> {
    let written = |octets: &[u8]| -> String {
        let words = octets.as_chunks().0.iter().copied().map(u32::from_ne_bytes);
        let words: String = words.map(|word| format!("{word:08X}")).collect();
        format!("{words}:{:04X}", address.port())
    };
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => vec![
            written(&ip.octets()),
            written(&ip.to_ipv6_mapped().octets()),
        ],
        IpAddr::V6(ip) => vec![written(&ip.octets())],
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Not every machine has IPv6, so `tests/e2e/tests/node/sockets.rs` tests that.
    #[test]
    fn the_system_knows_whose_socket_it_is() {
        let own = Some(rustix::process::geteuid().as_raw());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bound = listener.local_addr().unwrap();
        assert_eq!(owner_of_listener(bound), own);
        let client = TcpStream::connect(bound).unwrap();
        let (stream, remote) = listener.accept().unwrap();
        let local = stream.local_addr().unwrap();
        assert_eq!(owner_of_connection(remote, local), own);
        // The listener must not pass for a connection from its port.
        assert_eq!(owner_of_connection(local, local), None);
        drop(client);
        assert_eq!(owner_of_connection(remote, local), None);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn a_line_names_the_user() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            0: 0100007F:1F9B 0100007F:C000 01 00000000:00000000 00:00000000 00000000     7        0 1 1\n\
            1: 0100007F:C000 0100007F:1F9B 01 00000000:00000000 00:00000000 00000000  1000        0 2 1\n\
            2: 0100007F:C001 0100007F:1F9B 04 00000000:00000000 00:00000000 00000000     0        0 0 1\n";
        let (client, server) = (
            ([127, 0, 0, 1], 0xC000).into(),
            ([127, 0, 0, 1], 0x1F9B).into(),
        );
        assert_eq!(user_of(table, client, server), Some(1000));
        assert_eq!(user_of(table, server, client), Some(7));
        assert_eq!(user_of(table, client, client), None);
        let closed = ([127, 0, 0, 1], 0xC001).into();
        assert_eq!(user_of(table, closed, server), None);
    }
}
