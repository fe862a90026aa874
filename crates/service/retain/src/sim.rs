//! Retained messages for simulated clients: each topic has a number as its message, or none.

use std::sync::Arc;

use bifrust_kv::testing::Simulated;
use bifrust_kv::{Node, Stamped, Wire as _};
use bifrust_model::{ClientId, Hlc, Message, Qos, TenantNumber, Topic, TopicFilter};
use bifrust_plugin_api::{NoMeters, Unlimited};
use bifrust_registry::Registry;
use bifrust_storage::{Read, StorageError};
use bifrust_usage::Usage;
use bytes::Bytes;

use crate::client::quotas::Gate;
use crate::schema::command::Command;
use crate::schema::reply::Reply;
use crate::schema::{self, body};
use crate::store::{Last, Scan, page};
use crate::{OpenError, PageLimit, Retain};

const TENANT: TenantNumber = TenantNumber(1);

impl Simulated for Last {
    fn begin() -> Self {
        Self::default()
    }

    fn reply_numbers(_: Reply) -> Option<[u64; 2]> {
        Some([0; 2])
    }
}

/// Opens the retained messages of a simulated node, without a thread.
pub fn open(node: &Node, registry: Registry) -> Result<Retain, OpenError> {
    open_counted(node, registry, None)
}

/// Like [`open`]. With `usage`, the rows in the node's store are counted whenever a leadership begins.
pub fn open_counted(
    node: &Node,
    registry: Registry,
    usage: Option<Usage>,
) -> Result<Retain, OpenError> {
    let gate = usage.map(|usage| Gate::new(usage, Arc::new(Unlimited), node.fullest_disk()));
    Retain::open_unswept(node, registry, gate, &NoMeters)
}

/// Removes the expired messages of one page, as the sweeper's thread does each second.
pub fn sweep(retain: &Retain, now_ms: u64) {
    retain.sweep(now_ms, Box::new(|()| {}));
}

/// The coprocessor.
pub fn coprocessor() -> impl Simulated {
    Last::begin()
}

/// The key of a topic's rows.
pub fn key(topic: u8) -> Bytes {
    schema::key(TENANT, &name(topic))
}

/// The command that retains a number as the topic's message, or clears the topic.
pub fn set(topic: u8, number: Option<u32>, stamp: Hlc) -> Bytes {
    let stamped = Stamped {
        key: key(topic),
        stamp,
    };
    let command = match number {
        None => Command::Clear(stamped),
        Some(number) => Command::Keep {
            topic: stamped,
            body: body::encode(&message(topic, number, stamp)),
            expires_ms: 0,
            is_inline: number.is_multiple_of(2),
        },
    };
    command.encode()
}

/// The number in the topic's retained message, if there is one.
pub fn find(read: &dyn Read, topic: u8) -> Result<Option<u32>, StorageError> {
    let query = Scan {
        tenant: TENANT,
        filter: TopicFilter::new(name(topic).into()).expect("a filter"),
        from: None,
        limit: PageLimit {
            messages: 1,
            bytes: usize::MAX,
        },
        now_ms: 0,
        reads_inline: true,
    };
    let found = page(read, &query)?.messages.pop();
    Ok(found.map(|message| {
        let number = message.payload[..].try_into();
        u32::from_be_bytes(number.expect("a number was retained"))
    }))
}

fn name(topic: u8) -> String {
    format!("site/{topic}/state")
}

fn message(topic: u8, number: u32, stamp: Hlc) -> Message {
    Message {
        topic: Topic::new(name(topic).into()).expect("a topic"),
        payload: Bytes::copy_from_slice(&number.to_be_bytes()),
        qos: Qos::AtLeastOnce,
        retain: true,
        stamp,
        expiry_seconds: None,
        properties: Bytes::new(),
        publisher: ClientId::new("p").expect("a client id"),
    }
}
