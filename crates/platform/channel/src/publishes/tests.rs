//! Round trips of live publishes.

use bifrust_model::{ClientId, Hlc, Message, Qos, TenantNumber, Topic};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::{Batch, PARCEL_BYTES, Packed, Plain, Publish, Writer, read};

fn messages() -> impl Strategy<Value = (TenantNumber, Publish)> {
    let payload = prop_oneof![0..100_usize, Just(PARCEL_BYTES)];
    let properties = prop_oneof![Just(&b""[..]), Just(&b"\x01\x01"[..])];
    let expiry = any::<(Option<u32>, Option<super::Key>)>();
    let whole = (any::<u64>(), any::<u64>(), 0..3_u8, any::<bool>());
    let texts = ("[a-c/]{1,9}", "[ab]", 0..3_u64);
    (whole, texts, payload, properties, expiry).prop_map(
        |(
            (shards, stamp, qos, retain),
            (topic, client, tenant),
            payload,
            properties,
            (expiry, key),
        )| {
            let message = Message {
                topic: Topic::new(topic.into()).unwrap(),
                payload: vec![7; payload].into(),
                qos: Qos::from_level(qos).unwrap(),
                retain,
                stamp: Hlc(stamp),
                expiry_seconds: expiry,
                properties: Bytes::from_static(properties),
                publisher: ClientId::new(&client).unwrap(),
            };
            (
                TenantNumber(tenant),
                Publish {
                    shards,
                    message,
                    key,
                },
            )
        },
    )
}

#[test]
fn only_a_large_message_that_fills_its_parcel_shares_its_memory() {
    let shared = |sizes: &[usize]| {
        let mut writer = Writer::behind(TenantNumber(1), BytesMut::new());
        for size in sizes {
            let plain = Plain {
                stamp: Hlc(1),
                publisher: &ClientId::new("a").unwrap(),
                topic: "t",
                payload: &vec![7; *size],
            };
            writer.begin(0, 1, &plain, 0);
            writer.end(&plain, &[]);
        }
        let body = writer.finish().parcel.body;
        let payloads = read(&body).map(|it| it.unwrap().message.payload);
        payloads
            .map(|it| body.as_ptr_range().contains(&it.as_ptr()))
            .collect::<Vec<_>>()
    };
    assert_eq!(shared(&[1_000]), [false]);
    assert_eq!(shared(&[1_000, 100_000]), [false, true]);
    assert_eq!(shared(&[30_000, 100_000]), [false, false]);
}

proptest! {
    #[test]
    fn each_tenant_gets_its_messages_in_order(sent in proptest::collection::vec(messages(), 0..40)) {
        let mut turn = Batch::default();
        for (tenant, publish) in &sent {
            turn.add(*tenant, publish.shards, &publish.message, publish.key);
        }
        let mut received = Vec::new();
        for Packed { parcel, has_qos } in turn.take() {
            let messages = read(&parcel.body).map(Result::unwrap);
            let before = received.len();
            received.extend(messages.map(|publish| (TenantNumber(parcel.tenant), publish)));
            prop_assert_eq!(parcel.messages as usize, received.len() - before);
            let mut levels = received[before..].iter().map(|(_, publish)| publish.message.qos);
            prop_assert_eq!(has_qos, levels.any(|qos| qos != Qos::AtMostOnce));
        }
        let of = |list: &[(TenantNumber, Publish)], tenant| -> Vec<Publish> {
            let own = list.iter().filter(|(of, _)| of.0 == tenant);
            own.map(|(_, publish)| publish.clone()).collect()
        };
        for tenant in 0..3 {
            prop_assert_eq!(of(&sent, tenant), of(&received, tenant));
        }
        prop_assert!(turn.is_empty());
    }
}

#[test]
fn parcels_that_were_cut_are_malformed() {
    let message = Message {
        topic: Topic::new("a/b".into()).unwrap(),
        payload: Bytes::from_static(b"payload"),
        qos: Qos::AtLeastOnce,
        retain: false,
        stamp: Hlc(1),
        expiry_seconds: Some(1),
        properties: Bytes::from_static(b"\x01\x01"),
        publisher: ClientId::new("c").unwrap(),
    };
    let mut turn = Batch::default();
    turn.add(TenantNumber(1), 1, &message, Some((1, 2, 3)));
    let parcel = turn.take().next().unwrap().parcel;
    for len in 1..parcel.body.len() {
        let cut = parcel.body.slice(..len);
        let mut messages = read(&cut);
        assert!(messages.next().unwrap().is_err(), "{len}");
        assert!(messages.next().is_none());
    }
}
