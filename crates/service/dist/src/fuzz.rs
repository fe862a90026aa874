//! Checks for the fuzzer, which must hold for any input.

use bifrust_kv::Wire as _;
use bifrust_kv::fuzz::check_command;
use bifrust_lease::Roster;
use bifrust_model::fuzz::check_record;
use bifrust_model::{ClientId, Hlc, SubscriptionOptions, TenantNumber, Topic, TopicFilter};
use bifrust_storage::{Engine as _, WriteBatch, open_memory};
use bytes::Bytes;

use crate::schema::command::Command;
use crate::schema::inbox_route::InboxRoute;
use crate::schema::live_route::LiveRoute;
use crate::schema::removal::Removal;
use crate::schema::reply::Reply;
use crate::schema::route_key::{self, ReceiverKey};
use crate::store::{Answer, Query, ROUTES, targets};

/// Any bytes decode to a key, row, command, reply, query or answer that is the same after encoding
/// and decoding, or are rejected.
pub fn check_records(bytes: &[u8]) {
    if let Some(key) = route_key::decode(bytes) {
        assert_eq!(
            route_key::encode(key.tenant, &key.filter, &key.receiver),
            bytes
        );
    }
    let bytes = Bytes::copy_from_slice(bytes);
    check_command::<Command>(&bytes);
    crate::leases::check(&bytes);
    crate::share::online_members::check(&bytes);
    check_record(&bytes, Reply::decode, Reply::encode);
    check_record(&bytes, Query::decode, Query::encode);
    check_record(&bytes, Answer::decode, Answer::encode);
    check_record(&bytes, InboxRoute::decode, InboxRoute::encode);
    check_record(&bytes, LiveRoute::decode, LiveRoute::encode);
    check_record(&bytes, Removal::decode, Removal::encode);
    check_record(&bytes, Roster::decode, Roster::encode);
}

/// The indexes of the filters that match the topic, found by a scan of stored routes. Takes no
/// shared filters.
pub fn matching(filters: &[TopicFilter], topic: &Topic) -> Vec<usize> {
    let engine = open_memory(crate::keyspaces());
    let tenant = TenantNumber(1);
    let mut batch = WriteBatch::new();
    for (number, filter) in (0u64..).zip(filters) {
        let client = ClientId::new("c").expect("a client id");
        let receiver = ReceiverKey::Inbox {
            client,
            incarnation: number,
        };
        let route = InboxRoute {
            options: SubscriptionOptions::default(),
            stamp: Hlc(1),
        };
        let key = route_key::encode(tenant, filter, &receiver);
        batch.put(ROUTES, key, route.encode());
    }
    engine.write(batch).expect("memory takes rows of this size");
    let found = targets(&engine, tenant, topic.as_str()).expect("memory can be read");
    let mut numbers: Vec<_> = found
        .inboxes
        .iter()
        .map(|inbox| inbox.incarnation as usize)
        .collect();
    numbers.sort_unstable();
    numbers
}
