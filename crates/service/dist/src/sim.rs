//! Routes for simulated clients: a subscription per filter, with or without a subscription
//! identifier.

use std::num::NonZeroU32;

use bifrust_kv::Wire as _;
use bifrust_kv::testing::Simulated;
use bifrust_model::{ClientId, Hlc, SubscriptionOptions, TenantNumber, TopicFilter};
use bifrust_storage::{Read, StorageError};
use bytes::Bytes;

use crate::leases::Question;
use crate::schema::command::Command;
use crate::schema::reply::Reply;
use crate::schema::route_key::{self, ReceiverKey};
use crate::store::{Routes, targets};

const TENANT: TenantNumber = TenantNumber(1);

impl Simulated for Routes {
    fn begin() -> Self {
        Self::default()
    }

    fn reply_numbers(_reply: Reply) -> Option<[u64; 2]> {
        Some([0; 2])
    }
}

/// The coprocessor.
pub fn coprocessor() -> impl Simulated {
    Routes::begin()
}

/// Whether a question to the leader of a range asks for a lease.
pub fn is_renewal(question: &Bytes) -> bool {
    matches!(Question::decode(question.clone()), Ok(Question::Lease(_)))
}

/// The key of a route.
pub fn key(filter: u8) -> Bytes {
    let filter = TopicFilter::new(format!("site/{filter}/+").into()).expect("a filter");
    let receiver = ReceiverKey::Inbox {
        client: ClientId::new("c").expect("a client id"),
        incarnation: 1,
    };
    route_key::encode(TENANT, &filter, &receiver)
}

/// The command that adds or replaces a route with this subscription identifier, or removes it if
/// `None`.
pub fn set(filter: u8, id: Option<u32>, stamp: Hlc) -> Bytes {
    let key = key(filter);
    let command = match id {
        None => Command::DropInbox { key, stamp },
        Some(id) => Command::PutInbox {
            key,
            options: SubscriptionOptions {
                id: NonZeroU32::new(id),
                ..SubscriptionOptions::default()
            },
            stamp,
        },
    };
    command.encode()
}

/// The subscription identifier of the route that matches the filter's messages, if there is one.
pub fn find(read: &dyn Read, filter: u8) -> Result<Option<u32>, StorageError> {
    let found = targets(read, TENANT, &format!("site/{filter}/state"))?;
    let mut subscriptions = found.inboxes.iter().flat_map(|one| &one.subscriptions);
    let id = subscriptions.next().and_then(|options| options.id);
    Ok(id.map(NonZeroU32::get))
}
