//! Replicated ranges in three processes, with one kind of fault in each test.

mod disks;
mod kills;
mod losses;
mod majority;
mod rules;
mod sizes;
mod sockets;
mod splits;
