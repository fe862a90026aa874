//! The options of `bifrust group declare`.

use bifrust_api::types::{GroupFields, GroupOrder};
use clap::Args;

use crate::manage::{bytes, seconds};

#[derive(Args, Debug)]
pub(super) struct Flags {
    /// A user that may join; repeat the flag for each. A new group needs --user, --role or --anyone, except with --dev
    #[arg(long, value_name = "NAME")]
    pub(super) user: Vec<String>,
    /// A topic role whose clients may join; repeat the flag for each
    #[arg(long, value_name = "NAME")]
    pub(super) role: Vec<String>,
    /// Let every client join whose topic rules allow the filter
    #[arg(long, conflicts_with_all = ["user", "role"])]
    anyone: bool,
    /// Messages that the queue holds [default: as many as the disk has room for]
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Bytes that the queue holds, such as 65536 or 4GB [default: as many as the disk has room for]
    #[arg(long, value_name = "N", value_parser = bytes)]
    max_bytes: Option<u64>,
    /// While the queue is full, refuse publishers instead of dropping their messages [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    refuse_publishers: Option<bool>,
    /// While the queue is full, drop its oldest message instead of the new one; =false turns this off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    drop_oldest: Option<bool>,
    /// While the queue is full, drop new messages for this group
    #[arg(long, conflicts_with_all = ["refuse_publishers", "drop_oldest"])]
    drop_new: bool,
    /// Which messages stay in order; cannot be changed [default: none for $share, publisher for $oshare]
    #[arg(long, value_parser = ["none", "publisher", "topic"])]
    order: Option<String>,
    /// Parts of the queue that different nodes can lead; can only grow, and only without an order [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    partitions: Option<u8>,
    /// Unacknowledged messages of one member; 0 leaves this to its Receive Maximum [default: 0]
    #[arg(long, value_name = "N")]
    max_inflight: Option<u16>,
    /// Set a QoS 1 message aside once this many members have failed on it, the last with no other message; 0 means never [default: 0]
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    /// Disconnect a member that leaves its oldest message unacknowledged for this long, such as 5m; 0 means never [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = seconds::<u32>)]
    ack_timeout: Option<u32>,
    /// Keep finished and purged messages for a rewind, such as 24h, beginning with the next message; 0 deletes the history [default: 0]
    #[arg(long, value_name = "TIME", value_parser = seconds::<u32>)]
    keep: Option<u32>,
    /// Bytes that the history holds; 0 means as many as --max-bytes [default: 0]
    #[arg(long, value_name = "N", value_parser = bytes)]
    keep_bytes: Option<u64>,
}

impl Flags {
    pub(super) fn fields(&self) -> serde_json::Result<GroupFields> {
        Ok(GroupFields {
            max_messages: self.max_messages,
            max_bytes: self.max_bytes,
            refuse_publishers: self
                .refuse_publishers
                .or_else(|| self.drop_new.then_some(false)),
            order: serde_json::from_value::<Option<GroupOrder>>(self.order.clone().into())?,
            partitions: self.partitions,
            max_inflight: self.max_inflight,
            max_deliveries: self.max_deliveries,
            drop_oldest: self.drop_oldest.or_else(|| self.drop_new.then_some(false)),
            set_aside_refused: None,
            ack_timeout_seconds: self.ack_timeout,
            keep_seconds: self.keep,
            keep_bytes: self.keep_bytes,
            anyone: self.anyone,
        })
    }
}
