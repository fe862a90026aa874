//! A session gets one copy for its plain subscriptions, and one for each group that picks it.

use bifrust_dist::{Group, Load, Member, MemberId, Pick, StoredPick};

use super::*;
use crate::store::group::{Action, GroupReply, MemberRow, Membership};

#[test]
fn a_session_takes_a_copy_for_itself_and_one_for_each_of_its_groups_once() {
    // With the second number, the message is a broadcast, and the session is in one of its first pages.
    [0, 20_000].into_iter().for_each(take_copies_beside);
}

/// `ended` further sessions are in the match.
fn take_copies_beside(ended: usize) {
    let bed = Bed::new();
    let (receiver, opened) = bed.attach(bed.open("a"));
    let (_, other) = bed.attach(bed.open("b"));
    let (publisher, _) = bed.attach(bed.open("p"));
    let begun = bed.begin_inbound(&publisher, 7);
    let mut plain = vec![
        target("a", opened.incarnation, &[options(1)]),
        target("b", other.incarnation, &[options(1)]),
    ];
    plain.extend((0..ended).map(|number| target(&number.to_string(), 1, &[options(1)])));
    let loads: Vec<_> = (0..2).map(|_| Arc::default()).collect();
    let group = |name: &str, load: &Arc<Load>| {
        let filter = TopicFilter::new(format!("$share/{name}/t").into()).unwrap();
        let id = MemberId::Inbox {
            client: ClientId::new("a").unwrap(),
            incarnation: opened.incarnation,
        };
        Group::new(filter, vec![Member::new(id, options(2), load.clone())])
    };
    let groups = vec![group("g", &loads[0]), group("h", &loads[1])];
    let matched = Matched::new(smallvec::SmallVec::new(), plain).with_groups(groups);
    let matched = Arc::new(matched);
    let publication = Arc::new(Publication {
        tenant: bed.tenant.clone(),
        message: message("m", 2),
        key: Some(begun.key),
        chain: None,
    });
    let picks = [0, 1].map(|group| Pick { group, member: 0 });
    for _ in 0..2 {
        let deliverer = bed.inbox.deliverer();
        wait(|done| deliverer.deliver(&publication, &matched, &picks, done)).unwrap();
    }
    let deliveries = bed.fetch(&receiver, 1, ALL).deliveries;
    let levels: Vec<u8> = deliveries.iter().map(|taken| taken.qos.level()).collect();
    assert_eq!(levels, [1, 2, 2]);
}

#[test]
fn picks_of_a_begun_publish_survive_a_restart_and_only_grow() {
    let bed = Bed::new();
    let (publisher, _) = bed.attach(bed.open("p"));
    let begun = bed.begin_inbound(&publisher, 7);
    assert!(begun.picks.is_empty());
    let picks: Vec<StoredPick> = ["$share/g/t", "$oshare/h/t"]
        .iter()
        .map(|filter| StoredPick {
            filter: TopicFilter::new((*filter).into()).unwrap(),
            member: MemberId::Inbox {
                client: ClientId::new("a").unwrap(),
                incarnation: 5,
            },
            options: None,
        })
        .collect();
    let store = |bed: &Bed, session: &SessionRef, key, picks: &[StoredPick]| {
        wait(|done| bed.inbox.store_picks(session, key, picks, done)).map_err(|failed| {
            assert!(!failed.may_be_stored);
            failed.error
        })
    };
    store(&bed, &publisher, begun.key, &picks).unwrap();
    // A late command with fewer picks changes nothing.
    store(&bed, &publisher, begun.key, &picks[..1]).unwrap();
    let later = RoutingKey {
        generation: begun.key.generation + 1,
        ..begun.key
    };
    let refused = Err(InboxError::Refused);
    assert_eq!(store(&bed, &publisher, later, &picks), refused);
    let bed = bed.restart();
    let (newer, _) = bed.attach(bed.open("p"));
    let fenced = Err(InboxError::Fenced);
    assert_eq!(store(&bed, &publisher, begun.key, &picks), fenced);
    let again = bed.begin_inbound(&newer, 7);
    assert_eq!(again.picks, picks);
    wait(|done| bed.inbox.release_inbound(&newer, 7, done)).unwrap();
    let next = bed.begin_inbound(&newer, 7);
    assert!(next.picks.is_empty());
}

#[test]
fn an_ended_session_passes_on_what_its_groups_gave_it() {
    // Large messages take one step each.
    [1, 300_000].into_iter().for_each(pass_on_messages_of);
}

fn pass_on_messages_of(len: usize) {
    let bed = Bed::new();
    bed.inbox.start();
    let (session, opened) = bed.attach(bed.open("a"));
    bed.subscribe(&session, "$share/g/t");
    bed.subscribe(&session, "t");
    let filter = TopicFilter::new("$share/g/t".into()).unwrap();
    let id = MemberId::Inbox {
        client: ClientId::new("a").unwrap(),
        incarnation: opened.incarnation,
    };
    let group = Group::new(filter, vec![Member::new(id, options(2), Arc::default())]);
    let plain = vec![target("a", opened.incarnation, &[options(1)])];
    let matched = Matched::new(smallvec::SmallVec::new(), plain).with_groups(vec![group]);
    let matched = Arc::new(matched);
    for (text, level) in [("1", 1), ("2", 2), ("3", 1)] {
        let publication = Arc::new(Publication {
            tenant: bed.tenant.clone(),
            message: message(&text.repeat(len), level),
            key: None,
            chain: None,
        });
        let picks = [Pick {
            group: 0,
            member: 0,
        }];
        let deliverer = bed.inbox.deliverer();
        wait(|done| deliverer.deliver(&publication, &matched, &picks, done)).unwrap();
    }
    let changes = bed.routes.listen();
    bed.attach(Open {
        clean_start: true,
        ..bed.open("a")
    });
    while changes.recv().unwrap() != 2 || bed.routes.passed.lock().len() < 2 {}
    let passed = bed.routes.passed.lock().clone();
    // A QoS 2 message may already have been sent, so it is not passed on (MQTT-4.8.2-5). Messages
    // for the session's plain subscriptions end with it.
    let expected = ["1", "3"].map(|text| ("a".into(), "$share/g/t".into(), text.repeat(len)));
    assert!(passed == expected);
}

#[test]
fn a_declared_group_forgets_a_member_whose_end_a_crash_has_lost() {
    let (bed, name) = (Bed::new(), "$share/g/t");
    let (tenant, filter) = (bed.tenant.number, TopicFilter::new(name.into()).unwrap());
    let declaration = crate::Declaration {
        messages: 100,
        bytes: 1 << 20,
        refuses_publishers: false,
        order: bifrust_dist::Order::None,
        partitions: 1,
        max_inflight: None,
        max_returns: None,
        is_automatic: false,
        options: crate::GroupOptions::NONE,
    };
    wait(|done| {
        bed.inbox
            .declare_group(tenant, filter.clone(), declaration, done)
    })
    .unwrap();
    let (session, _) = bed.attach(bed.open("stays"));
    bed.subscribe(&session, name);
    let without_session = Action::Enroll {
        member: crate::SeatKey {
            incarnation: 1,
            client: ClientId::new("ended").unwrap(),
        },
        membership: Membership::Subscribed(MemberRow {
            options: options(1),
            messages: 100,
            bytes: 1 << 20,
            refuses_publishers: false,
            left_at: None,
        }),
        partitions: 1,
        stamp: 1,
    };
    let key = crate::PartitionKey::first(tenant, filter.clone());
    let reply = wait(|done| bed.inbox.groups().execute(&key, without_session, done));
    assert!(matches!(reply, Ok(GroupReply::Enrolled { .. })));
    let (bed, began) = (bed.restart(), std::time::Instant::now());
    let state = || wait(|done| bed.inbox.group(tenant, filter.clone(), done)).unwrap();
    while state().subscribers != 1 {
        assert!(began.elapsed().as_secs() < 60, "{:?}", state());
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(state().declaration, declaration);
}
