//! Checks for the fuzzer, which must hold for any input.

use bifrust_kv::Wire;
use bifrust_kv::fuzz::check_command;
use bifrust_model::fuzz::check_record;
use bytes::Bytes;

use crate::schema::{
    Block, Cursor, DeadlineKey, Entry, EntryRow, Holders, Inbound, IndexRoot, Meta, Prefix,
    QueuePage, Seen, SeenWills, SessionDeadline, SubscriptionRow, TreeNode, WillDeadline, WillRow,
    align_split, decode_holder_keys, encode_holder_keys, number_at_end, parse_deadline,
};
use crate::store::{Answer, Command, Pushed, Query, Reply, decode_pushes, encode_pushes};

/// Any bytes decode to a key, row, command or message between nodes that encodes to the same bytes,
/// or are rejected.
pub fn check_records(bytes: &[u8]) {
    check_keys(bytes);
    let bytes = Bytes::copy_from_slice(bytes);
    check_command::<Command>(&bytes);
    check_record(&bytes, Reply::decode, Reply::encode);
    check_record(&bytes, Query::decode, Query::encode);
    check_record(&bytes, Answer::decode, Answer::encode);
    check_record(&bytes, decode_pushes, |pushes: &Vec<Pushed>| {
        encode_pushes(pushes)
    });
    check_record(
        &bytes,
        EntryRow::decode,
        |EntryRow { entry, shared }| match shared {
            Some(shared) => EntryRow::sharing(&entry.header, &entry.message, shared),
            None => entry.header.value(&entry.message),
        },
    );
    if let Ok(row) = EntryRow::decode(bytes.clone()) {
        assert_eq!(Entry::peek_qos(&bytes), Some(row.entry.header.qos));
    }
    check_record(&bytes, Holders::decode, Holders::encode);
    check_record(&bytes, decode_holder_keys, |keys| encode_holder_keys(keys));
    check_record(&bytes, Cursor::decode, Cursor::encode);
    check_record(&bytes, Block::decode, Block::encode);
    check_record(&bytes, QueuePage::decode, QueuePage::encode);
    check_record(&bytes, TreeNode::decode, TreeNode::encode);
    check_record(&bytes, IndexRoot::decode, IndexRoot::encode);
    check_record(&bytes, Inbound::decode, Inbound::encode);
    check_record(&bytes, Meta::decode, Meta::encode);
    check_record(&bytes, Seen::decode, Seen::encode);
    check_record(&bytes, SeenWills::decode, SeenWills::encode);
    check_record(&bytes, SessionDeadline::decode, SessionDeadline::encode);
    check_record(&bytes, WillDeadline::decode, WillDeadline::encode);
    check_record(&bytes, SubscriptionRow::decode, SubscriptionRow::encode);
    check_record(&bytes, WillRow::decode, WillRow::encode);
}

fn check_keys(key: &[u8]) {
    let _ = number_at_end(key); // no panic
    assert!(align_split(key)[..] <= *key);
    let Some((session, what)) = parse_deadline(key) else {
        return;
    };
    let prefix = Prefix::new(&session);
    assert!(key.starts_with(prefix.as_bytes()));
    let again = match what {
        // Further bytes after the key are ignored.
        DeadlineKey::Session => prefix.due_session(),
        DeadlineKey::Purge => prefix.due_purge(),
        DeadlineKey::Will { epoch } => prefix.due_will(epoch),
        DeadlineKey::Sweep { incarnation } => prefix.due_sweep(incarnation),
    };
    assert!(key.starts_with(&again));
}
