//! The calls that differ between Linux and macOS.
//!
//! The module `linux` uses what only Linux has. The module `portable` has items of the same names for other systems, where
//! the broker is for development only: it does without the kernel's statistics and tuning. The compiler takes one of the
//! two modules, so Linux pays nothing for the other. The feature `portable` takes the second one on Linux too, for tests.

mod buffers;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod listen;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
mod portable;
mod tcp;

pub use buffers::{Buffers, Direction};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
pub use listen::{has_ipv6_loopback, listen};
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub use portable::*;
pub use tcp::{Segments, TcpSocket, Traffic};

/// The name of this machine.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
