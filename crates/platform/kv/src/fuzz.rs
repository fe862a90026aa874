//! Checks that hold for any input bytes; the fuzz targets call them.

use std::fmt::Debug;

use bifrust_model::fuzz::check_record;
use bytes::Bytes;

use crate::rows::{log, meta, streams};
use crate::shell::router::{frames, wire};
use crate::{Wire, backup, check, descriptor, group};

/// Checks the encoding of a service's commands.
pub fn check_command<C: Wire + Debug + PartialEq>(bytes: &Bytes) {
    check_record(bytes, C::decode, C::encode);
}

/// Checks the encoding of stored records and of messages between replicas and routers.
pub fn check_records(bytes: &[u8]) {
    group::check_messages(bytes);
    let bytes = Bytes::copy_from_slice(bytes);
    log::check_entry(&bytes);
    descriptor::check_descriptor(&bytes);
    meta::check_rows(&bytes);
    check::check_records(&bytes);
    streams::check_row(&bytes);
    wire::check_headers(&bytes);
    frames::check(&bytes);
    backup::exports::check(&bytes);
}

/// Checks the encoding of backups; `bytes` holds their parts without checksums.
pub fn check_backup(bytes: &[u8]) {
    backup::check_parts(bytes);
}
