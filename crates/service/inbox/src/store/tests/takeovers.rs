//! What a new connection does to the wills of earlier ones.

use super::wills::{will, will_times};
use super::*;

fn on_node(id: u128, attach: Attach) -> Attach {
    let mut owner = attach.owner;
    owner.node.id = NodeId(id);
    Attach { owner, ..attach }
}

fn with_will(ms: u64, expiry_seconds: u32, delay: u32) -> Attach {
    Attach {
        will: Some(will(delay)),
        expiry_seconds,
        ..attach_at(ms)
    }
}

fn take_over(attach: Attach) -> Command {
    with_mode(AttachMode::TakeOver, attach)
}

fn with_mode(mode: AttachMode, attach: Attach) -> Command {
    Command::Attach(Box::new(Attach { mode, ..attach }))
}

/// The epochs of the wills that a reply names.
fn named(reply: &Reply) -> Vec<u64> {
    match reply {
        Reply::TakenOver { wills, .. } => wills.iter().map(|will| will.epoch).collect(),
        Reply::Attached(_) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_will_of_a_connection_whose_node_is_silent_is_due_at_the_next_connect() {
    for (old_expiry, new_expiry) in [(0, 0), (0, 100), (100, 0), (100, 100)] {
        let mut bed = Bed::new(Store::default());
        let (reply, _) = bed.apply(take_over(with_will(10, old_expiry, 0)));
        assert!(named(&reply).is_empty());
        assert_eq!(bed.query(Query::HasRows(session())), Answer::Exists(true));
        let new = on_node(2, with_will(20, new_expiry, 0));
        let ((reply, _), (repeated, _)) = bed.apply_twice(take_over(new));
        assert_eq!([named(&reply), named(&repeated)], [[at(10).0]; 2]);
        assert_eq!(will_times(&bed), [(at(10).0, Some(20)), (at(20).0, None)]);
    }
}

#[test]
fn the_schedule_learns_of_a_cancelled_will() {
    let mut bed = Bed::new(Store::default());
    let epoch = attached(bed.apply(take_over(with_will(10, 100, 50)))).epoch;
    bed.apply(Command::Detach(Box::new(detach_at(20, epoch))));
    let (_, effects) = bed.apply(take_over(with_will(30, 100, 50)));
    let session = session();
    assert!(effects.contains(&Effect::WillDeleted { session, epoch }));
}

#[test]
fn the_released_command_leaves_the_will_of_a_transient_session_alone() {
    let mut bed = Bed::new(Store::default());
    for ms in [10, 20] {
        attached(bed.apply(Command::Attach(Box::new(with_will(ms, 0, 0)))));
    }
    assert_eq!(will_times(&bed), [(at(10).0, None), (at(20).0, None)]);
}

#[test]
fn a_late_connect_is_refused_and_leaves_the_will_of_the_newer_one() {
    let mut bed = Bed::new(Store::default());
    bed.apply(take_over(with_will(90_000, 0, 0)));
    let (reply, _) = bed.apply(take_over(on_node(2, with_will(10, 0, 0))));
    assert_eq!(reply, Reply::Fenced);
    assert_eq!(will_times(&bed), [(at(90_000).0, None)]);
    // After a restart, an earlier stamp only shows that the clock was set back.
    let restarted = Attach {
        owner: connection(2, 0),
        ..attach_at(10)
    };
    assert_eq!(named(&bed.apply(take_over(restarted)).0), [at(90_000).0]);
}

#[test]
fn a_connect_whose_reply_is_lost_gets_the_same_reply_again() {
    for expiry in [0, 100] {
        let mut bed = Bed::new(Store::default());
        bed.apply(take_over(with_will(10, 100, 0)));
        let stranger = Attach {
            user: Some("stranger".into()),
            ..with_will(15, expiry, 0)
        };
        let clean = Attach {
            clean_start: true,
            ..with_will(20, expiry, 0)
        };
        for connect in [stranger, clean].map(take_over) {
            let (reply, _) = bed.apply(connect.clone());
            let wills = will_times(&bed);
            assert_eq!(bed.apply(Store::repetition(connect)).0, reply);
            assert_eq!(will_times(&bed), wills);
        }
    }
}

#[test]
fn a_connect_whose_reply_is_lost_does_not_bring_back_its_will_or_its_session() {
    for (expiry, is_sent) in [(0, false), (0, true), (100, false), (100, true)] {
        let mut bed = Bed::new(Store::default());
        let old = take_over(with_will(10, expiry, 0));
        let epoch = attached(bed.apply(old.clone())).epoch;
        // The next connection leaves no row.
        let new = Attach {
            clean_start: true,
            expiry_seconds: 0,
            ..attach_at(20)
        };
        assert_eq!(named(&bed.apply(take_over(on_node(2, new))).0), [epoch]);
        if is_sent {
            let session = session();
            bed.apply(Command::WillSent(WillSent { session, epoch }));
        }
        let wills = will_times(&bed);
        assert_eq!(bed.apply(Store::repetition(old)).0, Reply::Fenced);
        assert_eq!(will_times(&bed), wills);
        assert_eq!(bed.query(Query::Exists(session())), Answer::Exists(false));
    }
}

#[test]
fn a_delayed_will_is_cancelled_unless_a_node_has_claimed_it() {
    for is_claimed in [false, true] {
        let mut bed = Bed::new(Store::default());
        let epoch = attached(bed.apply(take_over(with_will(10, 100, 1)))).epoch;
        bed.apply(Command::Detach(Box::new(detach_at(20, epoch))));
        if is_claimed {
            bed.apply(Command::ClaimWill(ClaimWill {
                session: session(),
                epoch,
                node: connection(1, 0).node,
                ended: None,
                is_lasting: false,
            }));
        }
        assert_eq!(named(&bed.apply(take_over(attach_at(1_000))).0), [epoch]);
        assert_eq!(will_times(&bed).len(), usize::from(is_claimed));
    }
}

#[test]
fn a_will_without_a_delay_stays_if_its_connection_ends_while_the_connect_is_under_way() {
    let mut bed = Bed::new(Store::default());
    let epoch = attached(bed.apply(take_over(with_will(10, 100, 0)))).epoch;
    bed.apply(Command::Detach(Box::new(detach_at(30, epoch))));
    assert_eq!(named(&bed.apply(take_over(attach_at(20))).0), [epoch]);
    assert_eq!(will_times(&bed), [(epoch, Some(30))]);
}

#[test]
fn the_end_of_a_session_removes_only_a_claim_that_is_not_lasting() {
    for (is_lasting, expected) in [(false, Reply::Done), (true, Reply::Fenced)] {
        let mut bed = Bed::new(Store::default());
        let epoch = attached(bed.apply(take_over(with_will(10, 100, 0)))).epoch;
        bed.apply(Command::Detach(Box::new(detach_at(20, epoch))));
        let claim = |id| {
            let mut node = connection(1, 0).node;
            node.id = NodeId(id);
            Command::ClaimWill(ClaimWill {
                session: session(),
                epoch,
                node,
                ended: None,
                is_lasting,
            })
        };
        assert_eq!(bed.apply(claim(1)).0, Reply::Done);
        bed.apply(Command::Attach(Box::new(Attach {
            clean_start: true,
            ..attach_at(30)
        })));
        assert_eq!(bed.apply(claim(2)).0, expected);
    }
}

/// A session with a will and these subscriptions, and the query that reads them.
fn subscribed_to(filters: &[&str]) -> (Bed<Store>, Query) {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(take_over(with_will(10, 100, 0))));
    bed.apply(Command::Subscribe(Subscribe {
        session: session(),
        epoch: opened.epoch,
        stamp: at(20),
        subscriptions: filters.iter().map(|it| subscription(it, 1)).collect(),
        max_filters: 10,
        is_connected: true,
    }));
    let query = Query::Subscriptions {
        session: session(),
        incarnation: opened.incarnation,
        after: None,
        limit: 10,
    };
    (bed, query)
}

#[test]
fn the_reply_to_a_resume_has_the_reply_to_a_takeover_and_the_subscriptions() {
    use bifrust_kv::Wire as _;

    let (mut bed, query) = subscribed_to(&["b", "a/#"]);
    let (reply, effects) = bed.apply(take_over(attach_at(30)));
    let Reply::TakenOver { attached, wills } = reply else {
        panic!("{reply:?}");
    };
    let expected = Reply::Resumed {
        attached,
        wills,
        subscriptions: bed.query(query).encode(),
    };
    assert_eq!(Reply::decode(expected.encode()).unwrap(), expected);
    let (mut bed, _) = subscribed_to(&["b", "a/#"]);
    let resume = with_mode(AttachMode::Resume, attach_at(30));
    assert_eq!(bed.apply(resume.clone()), (expected, effects));
    assert_eq!(
        <Store as Coprocessor>::repetition(resume),
        with_mode(AttachMode::Repeat, attach_at(30))
    );
}

#[test]
fn the_reply_to_a_resume_leaves_long_subscriptions_to_a_query() {
    let long = "x".repeat(3_000);
    let (mut bed, _) = subscribed_to(&["a", long.as_str()]);
    let (reply, _) = bed.apply(with_mode(AttachMode::Resume, attach_at(30)));
    assert_eq!(named(&reply), [at(10).0]);
}
