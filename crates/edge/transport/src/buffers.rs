//! Measures and limits the memory that the kernel holds for sockets. Cgroup v2 counts it against the process.

use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

pub use bifrust_os::{Buffers, bytes_of_process, limit_unsent};
use bifrust_os::{Direction, unlock_buffer};
use socket2::SockRef;

/// The unsent bytes from which a socket counts as full. The kernel would take megabytes, which keep the next packet from a slow
/// client for minutes. A listener sets this limit, and its sockets inherit it.
pub const SHORT_QUEUE_BYTES: u32 = 128 << 10;

/// Bytes of output that a closed socket may leave to the kernel, such as a last packet that is still in flight.
const LEFT_BEHIND_MAX: usize = 4 << 10;

/// The size from which a send buffer grows again after its limit.
const OUTPUT_RESTORED: usize = 256 << 10;

/// The socket of a connection that has ended, while it sends its last bytes. If it were closed, the kernel would keep
/// them for minutes, where the process can neither count nor free them.
pub struct ClosedSocket(TcpStream);

impl ClosedSocket {
    /// Whether a plain close would leave much in the kernel, which resets a socket that is closed with unread input.
    pub(crate) fn is_needed(socket: &TcpStream) -> bool {
        Buffers::of(socket).is_some_and(|it| it.output > LEFT_BEHIND_MAX && it.input == 0)
    }

    /// `None` if the connection has failed.
    pub(crate) fn keep(socket: TcpStream) -> Option<Self> {
        socket.shutdown(Shutdown::Both).ok()?;
        Some(Self(socket))
    }

    /// What the kernel still holds.
    pub fn buffers(&self) -> Option<Buffers> {
        Buffers::of(&self.0)
    }

    /// Makes dropping the socket reset it.
    pub fn discard_output(&self) {
        reset_on_close(&self.0);
    }
}

/// Makes the closing of a TCP socket discard its output, which a plain close would keep.
pub fn reset_on_close(socket: &impl AsFd) {
    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO)); // The socket closes in any case.
}

/// Fixes the size of the receive buffer.
pub(crate) fn limit_input(socket: &TcpStream, bytes: usize) {
    let socket = SockRef::from(socket);
    // TCP almost stands still with room for fewer than two segments, and a segment on loopback has 64 KiB.
    let segment = socket.tcp_mss().unwrap_or(0) as usize;
    // The kernel doubles the value.
    let _ = socket.set_recv_buffer_size(segment.max(bytes / 2)); // This fails only for a file that is no socket.
}

/// Gives the receive buffer its earlier size, and lets the kernel adjust it again.
pub(crate) fn restore_input(socket: &TcpStream, bytes: usize) {
    limit_input(socket, bytes);
    unlock_buffer(socket, Direction::Input);
}

/// Fixes the size of the send buffer, which also has the bytes in flight.
pub(crate) fn limit_output(socket: &TcpStream, bytes: usize) {
    // The kernel doubles the value.
    let _ = SockRef::from(socket).set_send_buffer_size(bytes / 2); // This fails only for a file that is no socket.
}

/// Lets the kernel adjust the send buffer again.
pub(crate) fn restore_output(socket: &TcpStream) {
    limit_output(socket, OUTPUT_RESTORED);
    unlock_buffer(socket, Direction::Output);
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read as _, Write as _};
    use std::net::TcpListener;
    use std::os::fd::AsRawFd as _;

    use super::*;

    /// A full socket, the bytes that it has taken, and its peer.
    fn full_socket() -> (TcpStream, usize, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut socket = listener.accept().unwrap().0;
        socket.set_nonblocking(true).unwrap();
        let written = std::iter::from_fn(|| socket.write(&[0; 1 << 16]).ok()).sum();
        (socket, written, peer)
    }

    #[test]
    fn the_kernel_tells_what_a_socket_holds_and_whether_it_moves() {
        let (socket, written, mut peer) = full_socket();
        let before = Buffers::of(&socket).unwrap();
        assert!(before.output > written / 2, "{before:?} of {written}");
        assert!(bytes_of_process(socket.as_raw_fd() + 1) > written as u64 / 2);
        assert!(Buffers::of(&peer).unwrap().input > 0);
        peer.read_exact(&mut vec![0; written / 2]).unwrap();
        assert_ne!(Buffers::of(&socket).unwrap().progress, before.progress);
    }

    #[test]
    fn a_limited_receive_buffer_has_room_for_two_segments() {
        let (socket, ..) = full_socket();
        limit_input(&socket, 4 << 10);
        let segment = SockRef::from(&socket).tcp_mss().unwrap() as usize;
        assert!(Buffers::of(&socket).unwrap().input_max >= 2 * segment);
    }

    #[test]
    fn a_closed_socket_sends_its_last_bytes_unless_it_is_reset() {
        let (socket, written, mut peer) = full_socket();
        let _closed = ClosedSocket::keep(socket).unwrap();
        assert_eq!(peer.read_to_end(&mut Vec::new()).unwrap(), written);

        let (socket, _, mut peer) = full_socket();
        ClosedSocket::keep(socket).unwrap().discard_output();
        let error = peer.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}
