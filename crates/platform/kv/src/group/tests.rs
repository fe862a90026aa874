use proptest::prelude::*;

use bifrust_model::NodeId;

use super::message::{Append, AppendRejected, Sent, TimeoutNow, Vote};
use super::*;
use crate::config::Replication;
use crate::{RangeId, Role};

const RANGE: u64 = 7;

fn group(replica: u64, replicas: u64, state: State, entries: &[u64]) -> Group {
    let entries = (2..).zip(entries).map(|(index, term)| Entry {
        index,
        term: *term,
        is_change: false,
        body: Bytes::new(),
    });
    let stored = StoredState {
        held: Vec::new(),
        before: Position { index: 1, term: 1 },
        entries: entries.collect(),
        state,
        applied: 1,
    };
    let nodes: Vec<_> = (1..=replicas).map(|node| NodeId(node.into())).collect();
    let descriptor = Descriptor::whole(RangeId(RANGE), &nodes);
    Group::open(
        &descriptor,
        replica,
        stored,
        &Replication::default(),
        replica,
    )
    .unwrap()
}

fn fresh(replica: u64, replicas: u64) -> Group {
    let state = State {
        term: 1,
        vote: 0,
        commit: 1,
    };
    group(replica, replicas, state, &[])
}

fn message(from: u64, term: u64, body: Body) -> Message {
    Message {
        range: RANGE,
        to: 1,
        from,
        term,
        body: Some(body),
    }
}

/// Does what the group wants, with a disk that syncs at once. Returns the messages.
fn settle(group: &mut Group) -> Vec<Message> {
    let mut said = Vec::new();
    while let Some(ready) = group.ready() {
        said.extend(ready.messages);
        group.persisted(ready.number);
        if let Some(last) = ready.committed.last() {
            group.applied(last.index);
        }
    }
    said
}

fn tick_until(group: &mut Group, is_enough: impl Fn(&mut Group) -> bool) -> usize {
    (1..1_000)
        .find(|_| {
            group.tick();
            is_enough(group)
        })
        .expect("it happens")
}

#[test]
fn a_lone_replica_leads_and_commits_what_is_proposed() {
    let mut group = fresh(1, 1);
    tick_until(&mut group, |group| group.leads());
    settle(&mut group);
    let at = group.propose(Bytes::from_static(b"x")).unwrap();
    let first = group.ready().unwrap();
    assert!(first.needs_sync && first.committed.is_empty());
    group.persisted(first.number);
    let committed = group.ready().unwrap().committed;
    assert_eq!((committed[0].index, committed[0].term), (at.index, at.term));
    assert_eq!(committed[0].body, "x");
}

#[test]
fn election_timeouts_follow_from_the_seed_and_differ_between_terms() {
    let after = |seed: u64| {
        let mut group = fresh(1, 3);
        group.seed = seed;
        group.draw_timeout();
        let first = tick_until(&mut group, |group| !settle(group).is_empty());
        (first, group.raw.raft.randomized_election_timeout())
    };
    assert_eq!(after(5), after(5));
    let all: std::collections::BTreeSet<_> = (0..50).map(after).collect();
    assert!(all.len() > 5, "{all:?}");
}

#[test]
fn a_new_leader_sends_nothing_until_its_term_is_durable() {
    let mut group = fresh(1, 1);
    tick_until(&mut group, |group| group.leads());
    let ready = group.ready().unwrap();
    assert_eq!(ready.send_time, SendTime::AfterSync);
    group.propose(Bytes::new()).unwrap();
    assert_eq!(group.ready().unwrap().send_time, SendTime::AfterSync);
    group.persisted(ready.number);
    group.propose(Bytes::new()).unwrap();
    assert_eq!(group.ready().unwrap().send_time, SendTime::AtOnce);
}

#[test]
fn a_replica_that_has_lost_acknowledged_entries_refuses_later_ones() {
    let mut group = fresh(1, 3);
    let heartbeat = Heartbeat {
        commit: 9,
        ..Heartbeat::default()
    };
    let refused = group.step(message(2, 3, Body::Heartbeat(heartbeat)));
    assert_eq!(refused, Err(Refusal::Beyond));
}

/// Replica 1 leads term 2. Replica 2 has acknowledged its first entry, with the index 2.
fn leader() -> Group {
    let mut group = fresh(1, 3);
    group.campaign();
    for is_pre_vote in [true, false] {
        settle(&mut group);
        let vote = Vote {
            is_pre_vote,
            is_granted: true,
            commit: Position::default(),
        };
        group.step(message(2, 2, Body::Vote(vote))).unwrap();
    }
    settle(&mut group);
    group.step(accepted(2)).unwrap();
    settle(&mut group);
    group
}

fn accepted(index: u64) -> Message {
    let accepted = AppendAccepted { index, commit: 0 };
    message(2, 2, Body::AppendAccepted(accepted))
}

/// Entry 3 is slow on its way to replica 2. An answer to a heartbeat and the rejection of an append
/// that has overtaken the entry arrive in the same turn.
fn resend(group: &mut Group) -> Ready {
    group.propose(Bytes::from_static(b"slow")).unwrap();
    settle(group);
    let rejected = AppendRejected {
        index: 3,
        hint: Position { index: 2, term: 2 },
        commit: 2,
    };
    let reply = Body::HeartbeatReply(Heartbeat::default());
    for body in [reply, Body::AppendRejected(rejected)] {
        group.step(message(2, 2, body)).unwrap();
    }
    group.ready().unwrap()
}

/// The index and the number of entries of each append.
fn appends(ready: &Ready) -> Vec<(u64, usize)> {
    let append = |message: &Message| match &message.body {
        Some(Body::Append(append)) => Some((append.after.index, append.entries.len())),
        _ => None,
    };
    ready.messages.iter().filter_map(append).collect()
}

#[test]
fn entries_that_are_sent_again_keep_their_index() {
    let ready = resend(&mut leader());
    assert_eq!(appends(&ready), [(3, 0), (2, 1)]);
    assert!(!ready.has_withheld);
}

#[test]
fn an_append_whose_entries_do_not_follow_its_index_is_not_sent() {
    let mut group = leader();
    group.raw.set_batch_append(true);
    let ready = resend(&mut group);
    assert_eq!(appends(&ready), []);
    assert!(ready.has_withheld);
}

#[test]
fn an_acknowledgement_beyond_the_log_of_the_leader_is_refused() {
    assert_eq!(leader().step(accepted(3)), Err(Refusal::Beyond));
}

#[test]
fn a_leader_that_has_become_a_learner_confirms_no_read() {
    let mut group = leader();
    let nodes = [1, 2, 3].map(NodeId);
    let whole = Descriptor::whole(RangeId(RANGE), &nodes);
    let target = [(nodes[0], Role::Learner), (nodes[1], Role::Voter)];
    let joint = whole.towards(&target).unwrap();
    group.change(&whole, &joint).unwrap();
    group.change(&joint, &joint.arrived()).unwrap();
    assert!(group.leads());
    group.confirm(1);
    assert!(group.ready().is_none_or(|ready| ready.reads.is_empty()));
}

#[test]
fn a_sole_voter_does_not_take_over_before_its_log_is_durable() {
    let mut group = fresh(1, 1);
    let entry = Sent {
        term: 2,
        is_change: false,
        body: Bytes::new(),
    };
    let append = Append {
        after: Position { index: 1, term: 1 },
        commit: 1,
        entries: vec![entry],
    };
    for body in [Body::Append(append), Body::TimeoutNow(TimeoutNow {})] {
        group.step(message(2, 2, body)).unwrap();
    }
    assert!(!group.leads());
}

#[test]
fn terms_and_indexes_near_the_highest_number_are_refused() {
    let appended = |index| Body::AppendAccepted(AppendAccepted { index, commit: 0 });
    let differs = |index| {
        Body::AppendRejected(AppendRejected {
            index: 1,
            hint: Position { index, term: 1 },
            commit: 0,
        })
    };
    for message in [
        message(2, u64::MAX, appended(1)),
        message(2, 1, appended(u64::MAX)),
        message(2, 1, differs(u64::MAX)),
    ] {
        assert!(Message::decode(message.encode()).is_err());
    }
}

#[test]
fn a_replica_without_a_term_may_send_who_belongs_to_the_range() {
    let excluded = Body::Excluded(Excluded {
        descriptor: Bytes::new(),
    });
    let join = Body::Join(Join {
        service: "dist".to_owned(),
        descriptor: Bytes::new(),
    });
    for message in [message(2, 0, excluded), message(2, 0, join)] {
        assert_eq!(Message::decode(message.encode()).unwrap(), message);
    }
    let heartbeat = message(2, 0, Body::Heartbeat(Heartbeat::default()));
    assert!(Message::decode(heartbeat.encode()).is_err());
}

#[test]
fn messages_for_other_replicas_and_answers_of_unknown_ones_are_refused() {
    let mut group = fresh(1, 3);
    let other = Message {
        to: 2,
        ..message(3, 1, Body::TimeoutNow(TimeoutNow {}))
    };
    assert_eq!(group.step(other), Err(Refusal::Misdirected));
    let answer = message(9, 1, Body::HeartbeatReply(Heartbeat::default()));
    assert_eq!(group.step(answer), Err(Refusal::UnknownSender));
}

#[test]
fn only_applied_entries_are_cut() {
    let state = State {
        term: 2,
        vote: 0,
        commit: 5,
    };
    let mut group = group(1, 1, state, &[2; 20]);
    assert_eq!(group.cut(LogLimits::default()).dropped, 2..2);
    settle(&mut group);
    assert_eq!(group.cut(LogLimits::default()).dropped, 2..6);
    assert_eq!(group.before(), Position { index: 5, term: 2 });
}

#[test]
fn a_long_held_log_knows_its_terms_and_is_cut_in_steps() {
    let terms = [vec![2; 3], vec![5; 6_000]].concat();
    let state = State {
        term: 5,
        vote: 0,
        commit: 6_004,
    };
    let mut group = group(1, 3, state, &terms);
    settle(&mut group);
    let cut = group.cut(LogLimits {
        held_disk_bytes: u64::MAX,
        ..LogLimits::default()
    });
    assert!(cut.dropped.is_empty() && crate::rows::held::ends_at(&cut.held, group.last()));
    assert_eq!(group.raw.store().memory(), 0);
    let terms = [0, 1, 2, 4, 5, 6_004, 6_005].map(|index| group.raw.store().term_at(index));
    assert_eq!(terms.map(Option::unwrap_or_default), [0, 1, 2, 2, 5, 5, 0]);
    let mut step = || {
        group
            .cut_held(LogLimits::default())
            .iter()
            .map(Segment::entries)
            .sum::<u64>()
    };
    assert_eq!([step(), step(), step()], [4_099, 1_904, 0]);
}

fn position() -> impl Strategy<Value = Position> {
    (0..12u64, 0..6u64).prop_map(|(index, term)| Position { index, term })
}

fn body() -> impl Strategy<Value = Body> {
    let sent =
        (0..6u64, any::<bool>(), any::<Vec<u8>>()).prop_map(|(term, is_change, body)| Sent {
            term,
            is_change,
            body: body.into(),
        });
    let heartbeat = (0..12u64, 0..3u64).prop_map(|(commit, reads)| Heartbeat {
        commit,
        reads,
        retention: None,
    });
    prop_oneof![
        (position(), 0..15u64, proptest::collection::vec(sent, 0..4)).prop_map(
            |(after, commit, entries)| Body::Append(Append {
                after,
                commit,
                entries
            })
        ),
        (0..15u64, 0..15u64)
            .prop_map(|(index, commit)| Body::AppendAccepted(AppendAccepted { index, commit })),
        (0..15u64, position(), 0..15u64).prop_map(|(index, hint, commit)| Body::AppendRejected(
            AppendRejected {
                index,
                hint,
                commit
            }
        )),
        heartbeat.clone().prop_map(Body::Heartbeat),
        heartbeat.prop_map(Body::HeartbeatReply),
        (any::<(bool, bool)>(), position(), position()).prop_map(
            |((is_pre_vote, is_transfer), last, commit)| Body::RequestVote(RequestVote {
                is_pre_vote,
                is_transfer,
                last,
                commit
            })
        ),
        (any::<(bool, bool)>(), position()).prop_map(|((is_pre_vote, is_granted), commit)| {
            Body::Vote(Vote {
                is_pre_vote,
                is_granted,
                commit,
            })
        }),
        Just(Body::TimeoutNow(TimeoutNow {})),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(from in 2..9u64, term: u64, body in body()) {
        let message = message(from, term, body);
        if let Ok(again) = Message::decode(message.encode()) {
            prop_assert_eq!(again, message);
        }
    }

    /// The `raft` crate panics on some of these; other nodes must not be able to cause that.
    #[test]
    fn no_accepted_message_makes_a_replica_panic(
        role in 0..3,
        messages in proptest::collection::vec((2..5u64, 0..8u64, body()), 1..40),
    ) {
        let state = State { term: 3, vote: 0, commit: 4 };
        let mut group = match role {
            0 => group(1, 1, state, &[1, 1, 2, 3, 3]),
            _ => group(1, 3, state, &[1, 1, 2, 3, 3]),
        };
        if role < 2 {
            tick_until(&mut group, |group| !settle(group).is_empty() || group.leads());
        }
        for (from, term, body) in messages {
            if let Ok(message) = Message::decode(message(from, term, body).encode()) {
                let _ = group.step(message); // Refusing is fine.
            }
            settle(&mut group);
        }
    }
}
