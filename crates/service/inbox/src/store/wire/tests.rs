//! Generators that the tests of several formats use.

use std::sync::Arc;

use bifrust_model::{
    ClientId, ClientInfo, Incarnation, NodeId, NodeRef, Protocol, Qos, SessionKey, TenantName,
    TenantNumber, TopicFilter,
};
use bifrust_session_dict::ConnectionRef;
use proptest::prelude::*;

use crate::schema::{EntryHeader, any_message};
use crate::{Delivery, Will};

pub(super) fn session() -> SessionKey {
    SessionKey {
        tenant: TenantNumber(7),
        client: ClientId::new("c").unwrap(),
    }
}

pub(super) fn any_session() -> impl Strategy<Value = SessionKey> {
    (any::<u64>(), "[a-z]{1,8}").prop_map(|(tenant, client)| SessionKey {
        tenant: TenantNumber(tenant),
        client: ClientId::new(&client).unwrap(),
    })
}

pub(super) fn any_header() -> impl Strategy<Value = EntryHeader> {
    let group = proptest::option::of("\\$share/[a-z]{1,4}/[a-z]{1,4}");
    (0u8..3, any::<bool>(), any::<Vec<u32>>(), group).prop_map(|(level, retain, ids, group)| {
        EntryHeader {
            qos: Qos::from_level(level).unwrap(),
            retain,
            was_retained: !retain,
            has_reserve: retain && group.is_some(),
            ids: ids.into(),
            group: group.map(|group| TopicFilter::new(group.into()).unwrap()),
        }
    })
}

pub(super) fn any_delivery() -> impl Strategy<Value = Delivery> {
    (
        any::<u64>(),
        any_header(),
        any_message(),
        any::<(bool, bool)>(),
    )
        .prop_map(
            |(seq, header, message, (possibly_sent, has_own_limits))| Delivery {
                seq,
                qos: header.qos,
                retain: header.retain,
                source: header.source(),
                subscription_ids: header.ids,
                message: Arc::new(message),
                possibly_sent,
                has_own_limits,
                is_held: seq.is_multiple_of(2),
            },
        )
}

pub(super) fn any_node() -> impl Strategy<Value = NodeRef> {
    any::<(u128, u64)>().prop_map(|(id, incarnation)| NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
    })
}

pub(super) fn any_connection() -> impl Strategy<Value = ConnectionRef> {
    (any_node(), any::<(u16, u32, u32)>()).prop_map(|(node, (shard, slot, generation))| {
        ConnectionRef {
            node,
            shard,
            slot,
            generation,
        }
    })
}

pub(super) fn any_filters() -> impl Strategy<Value = Vec<TopicFilter>> {
    proptest::collection::vec("[a-z]{1,4}(/[a-z+]|/#)?", 0..4).prop_map(|texts| {
        let filters = texts.into_iter();
        filters
            .map(|text| TopicFilter::new(text.into()).unwrap())
            .collect()
    })
}

pub(super) fn any_will() -> impl Strategy<Value = Will> {
    (any_message(), any::<u32>()).prop_map(|(message, delay_seconds)| Will {
        message,
        delay_seconds,
        client: Arc::new(ClientInfo::new(
            TenantName::new("acme").unwrap(),
            Some("u".into()),
            ClientId::new("c").unwrap(),
            None,
            Protocol::V5,
        )),
        is_permitted: false,
        certificates: Vec::new(),
    })
}
