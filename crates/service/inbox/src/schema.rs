//! Formats of the rows that store persistent sessions and wills. Each kind of record has its own source file.
//!
//! `incarnation` tells consecutive sessions of a client apart, and `epoch` consecutive connections of a session. `seq` is
//! the number of a message in the session's queue.
//!
//! | Keyspace | Key after (tenant, client, 0) | Record |
//! |---|---|---|
//! | `inbox_meta` | 1 | [`Meta`]: user, connection, expiry and [`LossMark`] of the session, and how its last connection ended |
//! | `inbox_meta` | 2, incarnation | [`Cursor`]: lower bounds for the numbers of queued entries, of the next entry and of the next inbound publish |
//! | `inbox_meta` | 3, incarnation, seq | PUBREC was received, and the message is deleted |
//! | `inbox_meta` | 4, incarnation, packet id | [`Inbound`]: a QoS 2 publish from the client, not released yet |
//! | `inbox_meta` | 5, incarnation, publisher | [`Seen`]: QoS 2 publishes already accepted from this publisher |
//! | `inbox_meta` | 5, incarnation, publisher, 0 | [`SeenWills`]: wills already accepted from this publisher |
//! | `inbox_meta` | 6, epoch | [`WillRow`]: the will of a connection |
//! | `inbox_meta` | 7, incarnation, block | [`Block`]: which of 64 entries are held, and when the first one expires. In a long queue, a [`QueuePage`] |
//! | `inbox_meta` | 7, incarnation, block, level | [`TreeNode`]: a summary of the pages up to this block |
//! | `inbox_sub` | incarnation, filter | [`SubscriptionRow`] |
//! | `inbox_body` | incarnation, seq | [`EntryRow`]: a queued message |
//! | `inbox_payload` | incarnation, seq | the [payload](encode_payload) that the entry with this key shares with others |
//! | `inbox_payload` | incarnation, seq, 0 | the [keys](encode_holder_keys) of the entries that were written with this payload |
//! | `inbox_holders` | incarnation, seq | [`Holders`]: how many entries still share this payload |
//! | `inbox_deadline` | 1 | [`SessionDeadline`] |
//! | `inbox_deadline` | 2, epoch | [`WillDeadline`] |
//! | `inbox_deadline` | 3, incarnation | an ended session whose rows have to be deleted |
//! | `inbox_deadline` | 4 | [`IndexRoot`], with the [`Totals`] of a long queue |
//!
//! The rows of declared groups have keyspaces of their own; `group_key.rs` lists them.

mod body;
mod connection;
mod cursor;
mod deadline;
mod ended_connection;
mod entry;
mod field;
mod group_key;
mod inbound;
mod index;
mod key;
mod meta;
mod pages;
mod payload;
mod seen;
mod seen_wills;
mod subscription;
mod will;

pub(crate) use body::{decode_message, message_len, put_message};
pub(crate) use cursor::Cursor;
pub(crate) use deadline::{SessionDeadline, WillDeadline};
pub(crate) use ended_connection::{
    put_address, put_ended, put_reason, take_address, take_ended, take_reason,
};
pub(crate) use entry::{Entry, EntryHeader, EntryRow, SharedPayload};
pub(crate) use field::{Reader, put_byte, put_bytes, put_varint, varint_len};
pub(crate) use group_key::{EntryId, GROUP, GROUP_ENTRY, GroupPrefix, lane_at_end};
pub(crate) use inbound::Inbound;
pub(crate) use index::{Block, IndexRoot};
pub(crate) use key::{
    BODY, DEADLINE, DeadlineKey, HOLDERS, KeyRange, META, PAYLOAD, Prefix, SUB, align_split,
    client_of_meta, number_at_end, parse_deadline, tenant_prefix,
};
pub(crate) use meta::{LossMark, Meta};
pub(crate) use pages::{Branch, QueuePage, Totals, TreeNode};
pub(crate) use payload::{
    Holders, decode_holder_keys, decode_payload, encode_holder_keys, encode_payload,
    holder_keys_row,
};
pub(crate) use seen::Seen;
pub(crate) use seen_wills::SeenWills;
pub(crate) use subscription::SubscriptionRow;
pub(crate) use will::WillRow;

/// Value of rows whose key has all the information: only a version.
pub(crate) const MARK: &[u8] = &[1];

#[cfg(test)]
pub(crate) use body::tests::any_message;
pub(crate) use connection::{
    connection_from_record, connection_record, node_from_record, node_record,
};
#[cfg(test)]
pub(crate) use ended_connection::tests::{any_address, any_ended};
