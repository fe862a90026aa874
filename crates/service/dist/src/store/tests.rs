use bifrust_kv::testing::Bed;
use bifrust_model::{ClientId, NodeRef, Qos, TopicFilter};

use super::*;
use crate::{LiveMember, LiveTarget};

mod apply;
mod ended;
mod lead;
mod matches;
mod room;

const TENANT: TenantNumber = TenantNumber(7);

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text.to_owned().into()).unwrap()
}

fn node(id: u128, incarnation: u64) -> NodeRef {
    NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
    }
}

fn live_key(tenant: TenantNumber, text: &str, node: NodeRef) -> Bytes {
    route_key::encode(tenant, &filter(text), &ReceiverKey::Live(node))
}

fn inbox_key(text: &str, client: &str, incarnation: u64) -> Bytes {
    let client = ClientId::new(client).unwrap();
    let receiver = ReceiverKey::Inbox {
        client,
        incarnation,
    };
    route_key::encode(TENANT, &filter(text), &receiver)
}

fn set(text: &str, node: NodeRef, shard: u16, stamp: u64) -> Command {
    Command::SetShard {
        key: live_key(TENANT, text, node),
        shard,
        stamp: Hlc(stamp),
    }
}

fn clear(text: &str, node: NodeRef, shard: u16, stamp: u64) -> Command {
    Command::ClearShard {
        key: live_key(TENANT, text, node),
        shard,
        stamp: Hlc(stamp),
    }
}

fn options(qos: Qos) -> SubscriptionOptions {
    SubscriptionOptions {
        qos,
        ..SubscriptionOptions::default()
    }
}

fn put(text: &str, client: &str, incarnation: u64, qos: Qos, stamp: u64) -> Command {
    Command::PutInbox {
        key: inbox_key(text, client, incarnation),
        options: options(qos),
        stamp: Hlc(stamp),
    }
}

fn drop_route(text: &str, client: &str, incarnation: u64, stamp: u64) -> Command {
    Command::DropInbox {
        key: inbox_key(text, client, incarnation),
        stamp: Hlc(stamp),
    }
}

fn matched(bed: &Bed<Routes>, tenant: TenantNumber, topic: &str) -> Targets {
    targets(bed.read(), tenant, topic).unwrap()
}

fn live(bed: &Bed<Routes>, topic: &str) -> Vec<LiveTarget> {
    matched(bed, TENANT, topic).live.into_vec()
}

fn clients(bed: &Bed<Routes>, topic: &str) -> Vec<String> {
    let inboxes = matched(bed, TENANT, topic).inboxes;
    let names = inboxes.iter().map(|inbox| inbox.client.as_str().to_owned());
    names.collect()
}

fn removal(text: &str, client: &str, stamp: u64) -> Stamped {
    Stamped {
        key: inbox_key(text, client, 1),
        stamp: Hlc(stamp),
    }
}

fn session(incarnation: u64, slot: u32) -> LiveMember {
    LiveMember {
        node: node(1, incarnation),
        shard: 2,
        slot,
        generation: 9,
    }
}

fn member_key(text: &str, session: LiveMember) -> Bytes {
    route_key::encode(TENANT, &filter(text), &ReceiverKey::Member(session))
}

fn join(text: &str, session: LiveMember, qos: Qos, stamp: u64) -> Command {
    Command::PutInbox {
        key: member_key(text, session),
        options: options(qos),
        stamp: Hlc(stamp),
    }
}

#[test]
fn backups_have_no_routes_of_live_sessions() {
    let member = ReceiverKey::Member(LiveMember {
        node: node(1, 1),
        shard: 0,
        slot: 0,
        generation: 0,
    });
    let member = route_key::encode(TENANT, &filter("$share/g/a"), &member);
    let is_left_out = |key: &[u8]| Routes::is_of_connection(ROUTES, key);
    assert!(is_left_out(&member));
    assert!(is_left_out(&live_key(TENANT, "a", node(1, 1))));
    assert!(!is_left_out(&inbox_key("a", "c", 1)));
}
