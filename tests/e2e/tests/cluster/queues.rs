//! Nothing that was acknowledged is dropped while the disk has room. Each test runs on one node and on three.

use crate::sizes::start;

mod connects;
mod full_disk;
mod groups;
mod growth;
mod libraries;
mod marks;
mod order;
mod packet_ids;
mod rewind;
mod small_disk;
mod transient;
