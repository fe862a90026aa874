//! Checks for the fuzzer, which must hold for any input.

use bifrust_kv::Wire as _;
use bifrust_kv::fuzz::check_command;
use bifrust_model::fuzz::check_record;
use bytes::Bytes;

use crate::schema::history::{self, Head};
use crate::schema::{command::Command, item, maintenance, sequence, tenant};
use crate::store::{Answer, Query, Reply};

/// Any bytes decode to a key or record that encodes to the same bytes, or are rejected.
pub fn check_records(bytes: &[u8]) {
    if let Some(name) = tenant::name(bytes) {
        assert_eq!(tenant::key(&name), bytes);
    }
    if let Ok(id) = item::Id::of_key(bytes) {
        assert_eq!(id.key(), bytes);
    }
    let bytes = Bytes::copy_from_slice(bytes);
    check_command::<Command>(&bytes);
    check_record(&bytes, Reply::decode, Reply::encode);
    check_record(&bytes, Query::decode, Query::encode);
    check_record(&bytes, Answer::decode, Answer::encode);
    check_record(&bytes, item::decode, item::encode);
    check_record(&bytes, maintenance::decode, maintenance::encode);
    check_record(&bytes, history::decode, history::encode);
    check_record(&bytes, Head::read, Head::write);
    check_record(&bytes, sequence::decode, |last| sequence::encode(*last));
    check_record(&bytes, tenant::decode, |number| tenant::encode(*number));
}
