//! Persistent sessions for simulated clients: queues of numbered messages.

mod service;

use std::ops::Bound::Unbounded;
use std::sync::Arc;

use bifrust_dist::RoutingKey;
use bifrust_kv::Wire as _;
use bifrust_kv::testing::Simulated;
use bifrust_model::{
    ClientId, Hlc, Incarnation, Message, NodeId, NodeRef, Qos, SessionKey, TenantNumber, Topic,
};
use bifrust_session_dict::ConnectionRef;
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;
use smallvec::SmallVec;

use crate::PageLimit;
use crate::schema::{DEADLINE, DeadlineKey, EntryHeader, IndexRoot, Prefix, parse_deadline};
use crate::store::{
    Answer, Attach, Bounds, Command, Detach, Insert, Keyed, Page, Query, Reply, Settle, Store,
    Target, WillFate,
};

pub use crate::store::group::audit::audit_groups;
pub use service::Service;

const TENANT: TenantNumber = TenantNumber(1);

/// A session with its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    /// Number of the client.
    pub client: u8,
    /// The session's incarnation, which tells consecutive sessions of a client apart.
    pub incarnation: u64,
    /// The connection's epoch, which tells consecutive connections of a session apart.
    pub epoch: u64,
}

/// A message, identified by its publisher and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Published {
    /// Number of the publisher.
    pub publisher: u8,
    /// Number of the message, starting at 1 for each publisher.
    pub number: u32,
}

impl Published {
    /// The QoS of the publish. It depends on the number, so that publishers use all of them.
    pub fn qos(self) -> Qos {
        match self.number % 4 {
            0 => Qos::AtMostOnce,
            1 => Qos::AtLeastOnce,
            _ => Qos::ExactlyOnce,
        }
    }

    /// The QoS of the delivery, which is lower for some messages.
    pub fn granted(self) -> Qos {
        match self.number % 4 {
            2 => Qos::AtMostOnce,
            _ => self.qos(),
        }
    }
}

impl Simulated for Store {
    fn begin() -> Self {
        Self::default()
    }

    /// The epoch and the incarnation of a session that was given to a connection.
    fn reply_numbers(reply: Reply) -> Option<[u64; 2]> {
        match reply {
            Reply::Attached(attached) => Some([attached.epoch, attached.incarnation]),
            Reply::Done => Some([0; 2]),
            _ => None,
        }
    }
}

/// The coprocessor.
pub fn coprocessor() -> impl Simulated {
    Store::begin()
}

/// The common prefix of the keys of a client's session.
pub fn key(client: u8) -> Bytes {
    Bytes::copy_from_slice(Prefix::new(&session(client)).as_bytes())
}

/// The command that connects the client to its session, which never expires.
pub fn attach(client: u8, stamp: Hlc) -> Bytes {
    let node = NodeRef {
        id: NodeId(1),
        incarnation: Incarnation(1),
    };
    let attach = Attach {
        mode: crate::store::AttachMode::Plain,
        session: session(client),
        stamp,
        user: None,
        owner: ConnectionRef {
            node,
            shard: 0,
            slot: client.into(),
            generation: 0,
        },
        clean_start: false,
        expiry_seconds: u32::MAX,
        window: 8,
        will: None,
        certificates: Default::default(),
        address: None,
        begins_untold: false,
    };
    Command::Attach(Box::new(attach)).encode()
}

/// The command that ends the connection.
pub fn detach(of: Session, stamp: Hlc) -> Bytes {
    let detach = Detach {
        session: session(of.client),
        epoch: of.epoch,
        stamp,
        will: WillFate::Dropped,
        expiry_seconds: None,
        sent_before: None,
        routed: Vec::new(),
        report: Default::default(),
    };
    Command::Detach(Box::new(detach)).encode()
}

/// The command that queues a message for the session. All earlier messages of its publisher are
/// released.
pub fn insert(to: Session, message: Published, stamp: Hlc) -> Bytes {
    let number = u64::from(message.number);
    let (qos, granted) = (message.qos(), message.granted());
    let publisher = name(message.publisher);
    let key = RoutingKey {
        session: message.publisher.into(),
        packet_id: 1,
        generation: number,
    };
    let message = Message {
        topic: Topic::new("t".into()).expect("a topic"),
        payload: Bytes::copy_from_slice(&message.number.to_be_bytes()),
        qos,
        retain: false,
        stamp,
        expiry_seconds: None,
        properties: Bytes::new(),
        publisher,
    };
    let header = EntryHeader {
        qos: granted,
        retain: false,
        was_retained: false,
        ids: SmallVec::new(),
        group: None,
        has_reserve: false,
    };
    let insert = Insert {
        tenant: TENANT,
        message: Arc::new(message),
        key: (qos == Qos::ExactlyOnce).then_some(Keyed { key, floor: number }),
        bounds: Bounds {
            messages: u32::MAX,
            bytes: u64::MAX,
            queues_qos0: true,
            drops_oldest_qos0: false,
            drops_held: true,
            now_ms: Some(stamp.millis()),
            long_from: Some(4),
            room: Some(crate::store::Room::AMPLE.into()),
        },
        targets: vec![Target {
            client: name(to.client),
            incarnation: to.incarnation,
            header,
        }],
        is_stored_once: Default::default(),
    };
    Command::Insert(insert).encode()
}

/// The command that settles the messages with these numbers in the queue.
pub fn settle(of: Session, done: Vec<u64>) -> Bytes {
    let settle = Settle {
        session: session(of.client),
        epoch: of.epoch,
        received: Vec::new(),
        done,
        mode: Default::default(),
    };
    Command::Settle(settle).encode()
}

/// The queued messages with their numbers in the queue.
pub fn queue(read: &dyn Read, of: Session) -> Result<Vec<(u64, Published)>, StorageError> {
    let page = Page {
        session: session(of.client),
        incarnation: of.incarnation,
        from: 0,
        before: u64::MAX,
        sent_before: 0,
        limit: PageLimit {
            messages: usize::MAX,
            bytes: usize::MAX,
        },
        now_ms: 0,
    };
    let Answer::Entries { deliveries, .. } = crate::store::answer(read, Query::Entries(page))?
    else {
        unreachable!("entries were asked for");
    };
    let queued = deliveries.into_iter().map(|delivery| {
        let message = delivery.message;
        let number = message.payload[..].try_into();
        let publisher = message.publisher.as_str().parse();
        let published = Published {
            publisher: publisher.expect("a publisher is named by its number"),
            number: u32::from_be_bytes(number.expect("a number was published")),
        };
        (delivery.seq, published)
    });
    Ok(queued.collect())
}

/// Checks the shared payloads in the rows of one range: none is missing, and none is left over. Returns their number.
pub fn check_payloads(read: &dyn Read) -> Result<usize, String> {
    crate::store::check_payloads(read)
}

/// Number of queues in these rows that have messages in pages.
pub fn long_queues(read: &dyn Read) -> usize {
    let rows = read.range(DEADLINE, Unbounded, Unbounded, Direction::Forward);
    let roots = rows
        .flatten()
        .filter(|(key, _)| matches!(parse_deadline(key), Some((_, DeadlineKey::Purge))));
    let totals = roots.filter_map(|(_, value)| IndexRoot::decode(value).ok()?.totals);
    totals.filter(|it| it.messages > 0).count()
}

fn session(client: u8) -> SessionKey {
    SessionKey {
        tenant: TENANT,
        client: name(client),
    }
}

fn name(client: u8) -> ClientId {
    ClientId::new(&client.to_string()).expect("a client id")
}
