//! Wills: how long they wait, when they are sent, and what cancels them.

use bifrust_model::{ClientInfo, Protocol, TenantName};

use super::*;
use crate::Will;

pub(super) fn will(delay_seconds: u32) -> Will {
    Will {
        message: (*message("will", Qos::AtLeastOnce)).clone(),
        delay_seconds,
        client: Arc::new(ClientInfo::new(
            TenantName::new("acme").unwrap(),
            None,
            client(),
            None,
            Protocol::V5,
        )),
        is_permitted: false,
        certificates: Vec::new(),
    }
}

pub(super) fn will_times(bed: &Bed<Store>) -> Vec<(u64, Option<u64>)> {
    let Answer::Deadlines { found, .. } = bed.query(Query::Deadlines {
        from: None,
        limit: 99,
        until: AtEnd(None),
    }) else {
        panic!("not deadlines");
    };
    let wills = found.into_iter().filter_map(|(_, due)| match due {
        Due::Will { epoch, deadline } => Some((epoch, deadline.due.map(Hlc::millis))),
        Due::Session(_) | Due::Sweep { .. } | Due::Purge { .. } => None,
    });
    wills.collect()
}

#[test]
fn wills_wait_go_or_are_stopped() {
    // (transient, delay, how the connection ends, when the will is due)
    let cases = [
        (true, 0, WillFate::Due, Some(20)),
        (true, 50, WillFate::Due, Some(20)),
        (false, 0, WillFate::Due, Some(20)),
        (false, 50, WillFate::Due, Some(50_021)),
        (false, 500, WillFate::Due, Some(100_020)),
        (false, 50, WillFate::Dropped, None),
        (true, 0, WillFate::Dropped, None),
    ];
    for (transient, delay, fate, due) in cases {
        let mut bed = Bed::new(Store::default());
        let attach = Attach {
            will: Some(will(delay)),
            expiry_seconds: if transient { 0 } else { 100 },
            ..attach_at(10)
        };
        let opened = attached(bed.apply_twice(Command::Attach(Box::new(attach))).0);
        assert_eq!(will_times(&bed), [(opened.epoch, None)]);
        let detach = Detach {
            will: fate,
            ..detach_at(20, opened.epoch)
        };
        let ((reply, effects), _) = bed.apply_twice(Command::Detach(Box::new(detach)));
        assert_eq!(reply, Reply::Done);
        let times: Vec<_> = due
            .map(|due| (opened.epoch, Some(due)))
            .into_iter()
            .collect();
        assert_eq!(will_times(&bed), times);
        let told = effects.iter().find_map(|effect| match effect {
            Effect::WillDue { at_ms, .. } => Some(*at_ms),
            _ => None,
        });
        assert_eq!(told, due);
        let epoch = opened.epoch;
        let ((_, effects), _) = bed.apply_twice(Command::WillSent(WillSent {
            session: session(),
            epoch,
        }));
        let session = session();
        assert!(effects.contains(&Effect::WillDeleted { session, epoch }));
        assert_eq!(will_times(&bed), []);
    }
}

#[test]
fn the_search_for_the_wills_of_a_tenant_reads_no_other_tenant() {
    let mut bed = Bed::new(Store::default());
    bed.apply(Command::Attach(Box::new(attach_at(10))));
    let finds_any = |end: u64| {
        let until = bifrust_model::TenantNumber(end).key().to_vec().into();
        let answer = bed.query(Query::Deadlines {
            from: None,
            limit: 9,
            until: AtEnd(Some(until)),
        });
        matches!(answer, Answer::Deadlines { found, .. } if !found.is_empty())
    };
    let own = session().tenant.0;
    assert!(!finds_any(own) && finds_any(own + 1));
}

#[test]
fn only_one_node_sends_a_will() {
    let mut bed = Bed::new(Store::default());
    let attach = Attach {
        will: Some(will(0)),
        ..attach_at(10)
    };
    let epoch = attached(bed.apply(Command::Attach(Box::new(attach)))).epoch;
    let node = |id| NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(1),
    };
    let claim = |bed: &mut Bed<Store>, by, ended: Option<u128>| {
        bed.apply(Command::ClaimWill(ClaimWill {
            session: session(),
            epoch,
            node: node(by),
            ended: ended.map(node),
            is_lasting: false,
        }))
        .0
    };
    assert_eq!(claim(&mut bed, 1, None), Reply::Fenced, "it is not due");
    bed.apply(Command::Detach(Box::new(detach_at(20, epoch))));
    assert_eq!(claim(&mut bed, 1, None), Reply::Done);
    assert_eq!(claim(&mut bed, 2, None), Reply::Fenced);
    assert_eq!(claim(&mut bed, 1, None), Reply::Done);
    assert_eq!(claim(&mut bed, 2, Some(1)), Reply::Done);
    assert_eq!(claim(&mut bed, 1, None), Reply::Fenced);
    bed.apply(Command::WillSent(WillSent {
        session: session(),
        epoch,
    }));
    assert_eq!(claim(&mut bed, 2, None), Reply::Fenced, "it was sent");
}

#[test]
fn a_client_that_comes_back_in_time_stops_its_will() {
    for (back_at, clean_start, left) in [
        (30, false, None),
        (60_000, false, Some(50_021)),
        (30, true, Some(30)),
    ] {
        let mut bed = Bed::new(Store::default());
        let attach = Attach {
            will: Some(will(50)),
            ..attach_at(10)
        };
        let opened = attached(bed.apply(Command::Attach(Box::new(attach))));
        bed.apply(Command::Detach(Box::new(detach_at(20, opened.epoch))));
        let back = Attach {
            clean_start,
            ..attach_at(back_at)
        };
        bed.apply_twice(Command::Attach(Box::new(back)));
        let times: Vec<_> = left
            .map(|due| (opened.epoch, Some(due)))
            .into_iter()
            .collect();
        assert_eq!(will_times(&bed), times);
    }
}

#[test]
fn an_attach_that_finds_a_silent_owner_treats_its_will_as_if_it_had_just_gone() {
    for (delay, left) in [(0, vec![Some(30)]), (50, vec![])] {
        let mut bed = Bed::new(Store::default());
        let attach = Attach {
            will: Some(will(delay)),
            ..attach_at(10)
        };
        bed.apply(Command::Attach(Box::new(attach)));
        bed.apply(Command::Attach(Box::new(attach_at(30))));
        let times: Vec<_> = will_times(&bed).into_iter().map(|(_, due)| due).collect();
        assert_eq!(times, left);
    }
}

#[test]
fn a_will_is_older_than_what_its_client_says_when_it_is_back() {
    let mut bed = Bed::new(Store::default());
    let attach = Attach {
        will: Some(will(0)),
        ..attach_at(10)
    };
    let opened = attached(bed.apply(Command::Attach(Box::new(attach))));
    // The node of the first connection was killed, so its will is only due now.
    bed.apply(Command::Attach(Box::new(attach_at(30))));
    let Answer::Will(Some((will, _))) = bed.query(Query::Will {
        session: session(),
        epoch: opened.epoch,
    }) else {
        panic!("no will");
    };
    assert_eq!(will.message.stamp, at(30));
}

#[test]
fn a_will_is_due_if_the_node_was_away_for_longer_than_the_delay() {
    for (away_ms, due) in [(49_000, None), (51_000, Some(60_000))] {
        let mut bed = Bed::new(Store::default());
        let attach = Attach {
            will: Some(will(50)),
            ..attach_at(10)
        };
        let owner = attach.owner;
        let epoch = attached(bed.apply(Command::Attach(Box::new(attach.clone())))).epoch;
        let release = ReleaseWill {
            session: session(),
            stamp: at(60_000),
            user: attach.user,
            away: vec![(owner.node, away_ms)],
        };
        let by_another = ReleaseWill {
            user: Some("eve".into()),
            ..release.clone()
        };
        let outdated = ReleaseWill {
            stamp: at(9),
            ..release.clone()
        };
        for refused in [by_another, outdated] {
            bed.apply(Command::ReleaseWill(refused));
            assert_eq!(will_times(&bed), [(epoch, None)]);
        }
        bed.apply_twice(Command::ReleaseWill(release));
        assert_eq!(will_times(&bed), [(epoch, due)]);
        let back = Attach {
            clean_start: false,
            ..attach_at(60_001)
        };
        bed.apply(Command::Attach(Box::new(back)));
        let left: Vec<_> = due.map(|due| (epoch, Some(due))).into_iter().collect();
        assert_eq!(will_times(&bed), left);
    }
}
