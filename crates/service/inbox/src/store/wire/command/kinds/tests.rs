//! The bytes here are those of release 0.5.0, and must never change.

use bifrust_kv::Wire;
use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, Qos, TopicFilter};
use bifrust_session_dict::ConnectionRef;
use bytes::Bytes;

use super::*;
use crate::store::InboundContent;
use crate::store::wire::tests::session;

const SESSION: &[u8] = &[7, 1, b'c'];
const FILTERS: &[u8] = &[1, 1, b'f'];
const BOUNDS: &[u8] = &[6, 100, 1, 0b1110, 9, 10];
const NODE_BYTES: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 2];
const NODE: NodeRef = NodeRef {
    id: NodeId(9),
    incarnation: Incarnation(2),
};

fn entry(kind: u8, fields: &[&[u8]]) -> Bytes {
    [vec![1, kind], fields.concat()].concat().into()
}

fn filters() -> Vec<TopicFilter> {
    vec![TopicFilter::new("f".into()).unwrap()]
}

#[track_caller]
fn assert_bytes(command: Command, kind: u8, fields: &[&[u8]]) {
    let bytes = entry(kind, fields);
    assert_eq!(command.encode(), bytes, "{command:?}");
    assert_eq!(Command::decode(bytes).unwrap(), command);
}

#[test]
fn each_mode_of_an_attach_keeps_its_number() {
    for (kind, mode) in [
        (1, AttachMode::Plain),
        (22, AttachMode::TakeOver),
        (24, AttachMode::Repeat),
        (43, AttachMode::Resume),
    ] {
        let attach = Attach {
            mode,
            session: session(),
            stamp: Hlc(4),
            user: Some("u".into()),
            owner: ConnectionRef {
                node: NODE,
                shard: 1,
                slot: 2,
                generation: 3,
            },
            clean_start: true,
            expiry_seconds: 60,
            window: 8,
            will: None,
            certificates: Default::default(),
            address: None,
            begins_untold: false,
        };
        let fields = [
            SESSION,
            &[4, 1, 1, b'u'],
            NODE_BYTES,
            &[1, 2, 3, 1, 60, 8, 0],
        ];
        assert_bytes(Command::Attach(Box::new(attach)), kind, &fields);
    }
}

#[test]
fn each_mode_of_a_settle_keeps_its_number() {
    let expired = vec![300];
    for (kind, mode, end) in [
        (8, SettleMode::default(), &[][..]),
        (30, SettleMode::Stored, &[][..]),
        (32, SettleMode::Connected { expired }, &[1, 216, 4][..]),
    ] {
        let settle = Settle {
            session: session(),
            epoch: 3,
            received: vec![5, 6],
            done: vec![300, 299],
            mode,
        };
        let fields = [SESSION, &[3, 2, 10, 2, 2, 216, 4, 1], end];
        assert_bytes(Command::Settle(settle), kind, &fields);
    }
}

#[test]
fn changes_of_subscriptions_keep_their_numbers_with_and_without_a_connection() {
    for (adds, removes, is_connected) in [(3, 4, true), (19, 20, false)] {
        let subscribe = Subscribe {
            session: session(),
            epoch: 3,
            is_connected,
            stamp: Hlc(4),
            subscriptions: Vec::new(),
            max_filters: 5,
        };
        assert_bytes(
            Command::Subscribe(subscribe),
            adds,
            &[SESSION, &[3, 4, 0, 5]],
        );
        let unsubscribe = Unsubscribe {
            session: session(),
            epoch: 3,
            is_connected,
            stamp: Hlc(4),
            filters: filters(),
        };
        assert_bytes(
            Command::Unsubscribe(unsubscribe),
            removes,
            &[SESSION, &[3, 4], FILTERS],
        );
    }
}

#[test]
fn commands_that_have_gained_an_option_keep_both_numbers() {
    for (kind, resumes) in [(13, false), (38, true)] {
        let sweep = Sweep {
            session: session(),
            incarnation: 3,
            filters: filters(),
            limit: 5,
            resumes,
        };
        assert_bytes(Command::Sweep(sweep), kind, &[SESSION, &[3], FILTERS, &[5]]);
    }
    for (kind, is_lasting) in [(17, false), (23, true)] {
        let claim = ClaimWill {
            session: session(),
            epoch: 3,
            node: NODE,
            ended: None,
            is_lasting,
        };
        assert_bytes(
            Command::ClaimWill(claim),
            kind,
            &[SESSION, &[3], NODE_BYTES, &[0]],
        );
    }
    let content = InboundContent {
        is_repeated: true,
        hash: 6,
    };
    for (kind, content, end) in [(9, None, &[][..]), (27, Some(content), &[1, 6][..])] {
        let begin = BeginInbound {
            session: session(),
            epoch: 3,
            stamp: Hlc(4),
            packet_id: 5,
            content,
        };
        assert_bytes(
            Command::BeginInbound(begin),
            kind,
            &[SESSION, &[3, 4, 5], end],
        );
    }
}

#[test]
fn an_old_check_of_a_member_is_applied_as_a_check_of_room() {
    let [room, member] = [26, 31].map(|kind| entry(kind, &[SESSION, &[3], BOUNDS]));
    assert_eq!(Command::decode(member).unwrap().encode(), room);
}

#[test]
fn commands_with_one_number_keep_it() {
    let mut message = BytesMut::new();
    crate::store::tests::message("m", Qos::AtLeastOnce).put(&mut message);
    let all: &[(u8, &str, &[&[u8]])] = &[
        (2, "Detach", &[SESSION, &[3, 4, 1, 0, 1, 5, 1, 6]]),
        (5, "ConfirmRoutes", &[SESSION, &[3, 4], FILTERS]),
        (6, "Insert", &[&[7], &message[..], &[0], BOUNDS, &[0, 1]]),
        (7, "InsertRetained", &[SESSION, &[3], BOUNDS, &[0]]),
        (10, "ReleaseInbound", &[SESSION, &[3, 4, 5]]),
        (11, "Expire", &[SESSION, &[3, 4]]),
        (12, "WillSent", &[SESSION, &[3]]),
        (14, "Tidy", &[SESSION, &[3, 1, 1, b'p']]),
        (15, "StorePicks", &[SESSION, &[3, 5, 6, 1, 9]]),
        (16, "EndRetained", &[SESSION, FILTERS, &[4]]),
        (18, "ReleaseWill", &[SESSION, &[4, 0, 1], NODE_BYTES, &[5]]),
        (21, "End", &[SESSION, &[3, 4]]),
        (25, "SetLimits", &[SESSION, &[3, 1, 5, 0, 1]]),
        (26, "CheckRoom", &[SESSION, &[3], BOUNDS]),
        (28, "Reconcile", &[SESSION, &[3, 4]]),
        (29, "InsertMoved", &[SESSION, &[3], BOUNDS, &[0]]),
        (33, "Purge", &[SESSION, &[9]]),
        (34, "SetDormant", &[SESSION, &[3], FILTERS, &[0]]),
        (35, "Hold", &[SESSION, &[3, 4, 1, 5, 1]]),
        (36, "Forget", &[SESSION, &[3, 1, 1, b'p', 0, 1, 9]]),
        (37, "IndexQueue", &[SESSION, &[10]]),
        (39, "Group", &[b"\x07\x0a$share/g/t", &[0, 5, 6, 14, 4, 1]]),
        (40, "MarkSeated", &[SESSION, &[3, 1, b'f', 1]]),
        (41, "Extend", &[SESSION, &[3, 60]]),
        (42, "MarkMember", &[SESSION, &[3, 1, b'f']]),
        (44, "Told", &[SESSION, &[3]]),
        (46, "EndMarked", &[SESSION, &[3, 4]]),
        (47, "ReserveId", &[SESSION, &[3, 4, 5]]),
    ];
    for (kind, name, fields) in all {
        let bytes = entry(*kind, fields);
        let command = Command::decode(bytes.clone()).expect(name);
        assert_eq!(format!("{command:?}").split('(').next(), Some(*name));
        assert_eq!(command.encode(), bytes, "{name}");
    }
}
