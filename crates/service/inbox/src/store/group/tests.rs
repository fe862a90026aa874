mod failures;
mod history;
mod history_model;
mod limits;
mod model;
mod options;
mod origins;
mod set_aside;

use std::sync::Arc;

use bifrust_dist::{Order, RoutingKey};
use bifrust_kv::Wire as _;
use bifrust_kv::testing::Bed;
use bifrust_model::{ClientId, Message, Qos, SubscriptionOptions, TenantNumber, TopicFilter};

use super::*;
use crate::schema::{GROUP, GROUP_ENTRY};
use crate::store::tests::{connection, message};
use crate::store::{Answer, Command, Keyed, Query, Reply, Store};
use crate::{
    Declaration, GroupOptions, GroupSize, IdBlock, Leave, Offer, Outcomes, Purged, Report, SeatKey,
    SeatRef, Turn,
};

const DECLARATION: Declaration = Declaration {
    messages: 100,
    bytes: 1 << 20,
    refuses_publishers: false,
    order: Order::None,
    partitions: 1,
    max_inflight: None,
    max_returns: None,
    is_automatic: false,
    options: GroupOptions::NONE,
};

/// A partition on two replicas, of which the second forgets its memory before each command.
struct Partition {
    replicas: [Bed<Store>; 2],
    now_ms: u64,
    work_max: u32,
    has_safeguards: bool,
    tracks_origins: bool,
    /// All commands so far.
    log: Vec<Command>,
    /// The effects that no test has taken yet.
    effects: Vec<GroupEffect>,
    serial: u64,
}

fn key() -> PartitionKey {
    PartitionKey::first(
        TenantNumber(7),
        TopicFilter::new("$share/g/#".into()).unwrap(),
    )
}

fn offer(seat: u64, credit: u16) -> Offer {
    let ids = IdBlock { first: 16, len: 16 };
    Offer {
        credit,
        bytes: 1 << 20,
        ids,
        qos: Qos::ExactlyOnce,
        rights: seat,
    }
}

fn done(loans: &[Loan]) -> Outcomes {
    Outcomes {
        done: loans.iter().map(|loan| loan.number).collect(),
        ..Outcomes::default()
    }
}

fn texts(loans: &[Loan]) -> Vec<&str> {
    loans
        .iter()
        .map(|loan| str::from_utf8(&loan.message.payload).unwrap())
        .collect()
}

impl Partition {
    fn with(options: GroupOptions) -> Self {
        Self::declared(Declaration {
            options,
            ..DECLARATION
        })
    }

    /// Publishes a message with QoS 1 and the current time.
    fn publish_now(&mut self, text: &str, hash: u32, expiry_seconds: Option<u32>) {
        let stamp = bifrust_model::Hlc::from_millis(self.now_ms);
        self.insert(
            Arc::new(Message {
                stamp,
                expiry_seconds,
                ..Message::clone(&message(text, Qos::AtLeastOnce))
            }),
            hash,
        );
    }

    /// Lets a new member finish all messages, and returns their texts.
    fn drain(&mut self) -> Vec<String> {
        let session = 1_000 + self.serial;
        let (mut all, mut loans) = (Vec::new(), self.member(session, 8));
        while !loans.is_empty() {
            all.extend(texts(&loans).into_iter().map(str::to_owned));
            loans = self.report(session, 8, done(&loans));
            self.pass(0);
            loans.extend(self.lent(session));
        }
        self.leave(session, true);
        all
    }

    fn state(&self) -> Box<PartitionState> {
        match self.replicas[0].query(Query::Group(GroupQuery::State {
            key: key(),
            counts_loans: true,
        })) {
            Answer::Group(GroupAnswer::State(Some(state))) => state,
            other => panic!("{other:?}"),
        }
    }

    /// Checks the totals, and returns the messages that are set aside.
    fn audit(&self) -> Vec<crate::AsideMessage> {
        audit::audit_groups(self.replicas[0].read()).unwrap()
    }

    fn declared(declaration: Declaration) -> Self {
        let replicas = [(); 2].map(|()| Bed::new(Store::default()));
        let mut partition = Self {
            replicas,
            now_ms: 2_000,
            work_max: 1_000,
            has_safeguards: true,
            tracks_origins: true,
            log: Vec::new(),
            effects: Vec::new(),
            serial: 0,
        };
        assert_eq!(
            partition.apply(Action::Declare {
                declaration,
                stamp: 1
            }),
            GroupReply::Done
        );
        partition
    }

    /// Applies a command, and checks that it has the same result on both replicas.
    fn apply(&mut self, action: Action) -> GroupReply {
        let command = Command::Group(Box::new(GroupCommand {
            key: key(),
            now_ms: self.now_ms,
            work_max: self.work_max,
            action,
            has_safeguards: self.has_safeguards,
            tracks_origins: self.has_safeguards && self.tracks_origins,
        }));
        self.log.push(command.clone());
        assert!(Command::decode(command.encode()).is_ok_and(|it| it.encode() == command.encode()));
        self.replicas[1].reopen();
        let [one, other] = self.replicas.each_mut().map(|bed| {
            let (reply, mut effects) = bed.apply(command.clone());
            // A replica that has just read the partition reports this once more.
            effects.retain(|it| !matches!(it, Effect::Group(GroupEffect::Active(_))));
            (reply, effects)
        });
        assert_eq!(one, other, "{command:?}");
        for keyspace in [GROUP, GROUP_ENTRY] {
            assert_eq!(
                self.replicas[0].rows(keyspace),
                self.replicas[1].rows(keyspace),
                "{command:?}"
            );
        }
        self.effects
            .extend(one.1.into_iter().filter_map(|effect| match effect {
                Effect::Group(effect) => Some(effect),
                _ => None,
            }));
        match one.0 {
            Reply::Group(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Checks that a replica which applies the same commands in batches of this size gets the same rows.
    fn assert_same_in_batches_of(&self, size: usize) {
        let mut bed = Bed::new(Store::default());
        for batch in self.log.chunks(size) {
            bed.apply_batch(batch.to_vec());
        }
        for keyspace in [GROUP, GROUP_ENTRY] {
            assert_eq!(bed.rows(keyspace), self.replicas[0].rows(keyspace));
        }
    }

    fn insert(&mut self, message: Arc<Message>, hash: u32) -> GroupReply {
        self.apply(Action::Insert(GroupInsert {
            message,
            key: None,
            hash,
            is_beyond_quota: false,
            room: None,
        }))
    }

    fn publish(&mut self, texts: &[&str], qos: Qos) {
        for text in texts {
            self.insert(message(text, qos), 0);
        }
    }

    /// The sender of the next request from this connection of a session.
    fn seat(&mut self, session: u64, epoch: u64) -> SeatRef {
        self.serial += 1;
        SeatRef {
            key: SeatKey {
                incarnation: session,
                client: ClientId::new(&format!("m{session}")).unwrap(),
            },
            turn: Turn {
                epoch,
                serial: self.serial,
            },
        }
    }

    fn join(&mut self, session: u64, epoch: u64) -> SeatReply {
        let (seat, connection) = (self.seat(session, epoch), connection(1, session as u32));
        match self.apply(Action::Join {
            seat,
            connection,
            is_persistent: true,
        }) {
            GroupReply::Seat(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Reports for the first connection of a session. Returns its new loans.
    fn report(&mut self, session: u64, credit: u16, outcomes: Outcomes) -> Vec<Loan> {
        let seat = self.seat(session, 1);
        let report = Report {
            outcomes,
            offer: Some(offer(session, credit)),
            ..Report::default()
        };
        self.apply(Action::Report { seat, report });
        self.lent(session)
    }

    fn member(&mut self, session: u64, credit: u16) -> Vec<Loan> {
        self.join(session, 1);
        self.report(session, credit, Outcomes::default())
    }

    fn leave(&mut self, session: u64, ends_session: bool) {
        let (seat, leave) = (
            self.seat(session, 1),
            Leave {
                ends_session,
                ..Leave::default()
            },
        );
        self.apply(Action::Leave { seat, leave });
    }

    /// Takes the loans that were pushed to a session.
    fn lent(&mut self, session: u64) -> Vec<Loan> {
        let is_own = |effect: &mut GroupEffect| matches!(effect, GroupEffect::Lent(push) if u64::from(push.to.slot) == session);
        let loans = |effect| match effect {
            GroupEffect::Lent(push) => push.loans,
            _ => Vec::new(),
        };
        self.effects
            .extract_if(.., is_own)
            .flat_map(loans)
            .collect()
    }

    fn dropped(&self, wanted: Cause) -> u64 {
        let count = |effect: &GroupEffect| match effect {
            GroupEffect::Dropped { cause, count, .. } if *cause == wanted => *count,
            _ => 0,
        };
        self.effects.iter().map(count).sum()
    }

    /// Lets time pass, and sends the commands that the partition asks for, as its leader does.
    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        loop {
            self.effects
                .retain(|effect| !matches!(effect, GroupEffect::TendDue { .. }));
            self.apply(Action::Tend {
                lost: Vec::new(),
                ended: Vec::new(),
            });
            if !self.is_due() {
                return;
            }
        }
    }

    fn is_due(&self) -> bool {
        self.effects.iter().any(
            |effect| matches!(effect, GroupEffect::TendDue { at_ms, .. } if *at_ms <= self.now_ms),
        )
    }

    fn size(&self) -> GroupSize {
        self.state().size
    }
}

#[test]
fn members_with_equal_loads_take_turns_and_a_busy_one_waits() {
    let mut partition = Partition::declared(DECLARATION);
    for session in 1..=3 {
        partition.member(session, 4);
    }
    partition.publish(&["a", "b", "c"], Qos::AtLeastOnce);
    for (session, text) in [(2, "b"), (3, "c")] {
        let loans = partition.lent(session);
        assert_eq!(texts(&loans), [text]);
        partition.report(session, 4, done(&loans));
    }
    partition.publish(&["d", "e"], Qos::AtLeastOnce);
    assert_eq!(
        [1, 2, 3].map(|it| texts(&partition.lent(it)).concat()),
        ["a", "d", "e"]
    );
}

#[test]
fn an_absent_member_keeps_qos_1_for_ten_seconds_and_qos_2_until_its_session_ends() {
    let mut partition = Partition::declared(DECLARATION);
    partition.publish(&["once"], Qos::ExactlyOnce);
    partition.publish(&["at least"], Qos::AtLeastOnce);
    assert_eq!(partition.member(1, 2).len(), 2);
    partition.member(2, 2);
    partition.leave(1, false);
    partition.pass(9_999);
    assert_eq!(partition.lent(2), []);
    partition.pass(1);
    assert_eq!(texts(&partition.lent(2)), ["at least"]);
    partition.pass(1 << 40);
    assert_eq!(partition.dropped(Cause::Unfinished), 0);
    let ended = vec![partition.seat(1, 1).key];
    partition.apply(Action::Tend {
        lost: Vec::new(),
        ended,
    });
    assert_eq!(
        (partition.lent(2), partition.dropped(Cause::Unfinished)),
        (Vec::new(), 1)
    );
}

#[test]
fn qos_2_that_ends_with_a_transient_session_has_its_own_cause() {
    let mut partition = Partition::declared(DECLARATION);
    partition.publish(&["once"], Qos::ExactlyOnce);
    let seat = partition.seat(1, 1);
    partition.apply(Action::Join {
        seat,
        connection: connection(1, 1),
        is_persistent: false,
    });
    partition.report(1, 1, Outcomes::default());
    partition.leave(1, true);
    let causes = [Cause::TransientEnded, Cause::Unfinished];
    assert_eq!(causes.map(|it| partition.dropped(it)), [1, 0]);
}

#[test]
fn a_late_request_of_an_earlier_connection_changes_nothing() {
    let mut partition = Partition::declared(DECLARATION);
    partition.publish(&["a"], Qos::ExactlyOnce);
    let loans = partition.member(1, 1);
    let SeatReply::Joined { earlier, .. } = partition.join(1, 2) else {
        panic!("the newer connection has no seat");
    };
    assert_eq!(earlier[0].packet_id, loans[0].packet_id);
    let rows = partition.replicas[0].rows(GROUP);
    assert_eq!(partition.join(1, 1), SeatReply::Fenced);
    partition.report(1, 1, done(&loans));
    partition.leave(1, true);
    assert_eq!(partition.replicas[0].rows(GROUP), rows);
}

#[test]
fn a_repeated_qos_2_publish_and_a_repeated_will_are_stored_once() {
    let mut partition = Partition::declared(DECLARATION);
    let publish = RoutingKey {
        session: 5,
        packet_id: 1,
        generation: 3,
    };
    for key in [
        publish,
        RoutingKey::of_will(9),
        publish,
        RoutingKey::of_will(9),
    ] {
        let (message, key) = (
            message("a", Qos::ExactlyOnce),
            Some(Keyed { key, floor: 0 }),
        );
        partition.apply(Action::Insert(GroupInsert {
            message,
            key,
            hash: 0,
            is_beyond_quota: false,
            room: None,
        }));
    }
    assert_eq!(partition.size().waiting, 2);
}

#[test]
fn a_purge_and_a_deletion_take_effect_at_once_and_delete_their_rows_in_steps() {
    let mut partition = Partition::declared(DECLARATION);
    partition.publish(&["a"; 50], Qos::AtLeastOnce);
    let loans = partition.member(1, 2);
    partition.work_max = 3;
    let purged = partition.apply(Action::Purge(Purged::Waiting));
    assert_eq!(
        purged,
        GroupReply::Counted {
            messages: 48,
            more: false
        }
    );
    assert_eq!(partition.replicas[0].rows(GROUP_ENTRY).len(), 50);
    assert_eq!(partition.report(1, 2, done(&loans[..1])), []);
    partition.pass(0);
    assert_eq!(partition.replicas[0].rows(GROUP_ENTRY).len(), 1);
    partition.publish(&["b"; 20], Qos::AtLeastOnce);
    partition.apply(Action::Delete {
        created: 1,
        partitions: 1,
        stamp: 2,
    });
    assert_eq!(
        (partition.dropped(Cause::Deleted), partition.join(1, 2)),
        (21, SeatReply::Gone)
    );
    partition.pass(0);
    assert_eq!(
        [GROUP, GROUP_ENTRY].map(|it| partition.replicas[0].rows(it).len()),
        [0, 0]
    );
}

#[test]
fn a_declared_queue_keeps_no_row_of_a_former_member() {
    let mut partition = Partition::declared(DECLARATION);
    let (rows, member) = (partition.replicas[0].rows(GROUP), partition.seat(1, 1).key);
    let subscribed = Membership::Subscribed(MemberRow {
        options: SubscriptionOptions::default(),
        messages: 10,
        bytes: 1_000,
        refuses_publishers: false,
        left_at: None,
    });
    for (membership, has_row) in [(subscribed, true), (Membership::Unsubscribed, false)] {
        partition.apply(Action::Enroll {
            member: member.clone(),
            membership,
            partitions: 1,
            stamp: 2,
        });
        assert_eq!(partition.replicas[0].rows(GROUP) != rows, has_row);
    }
}

#[test]
fn only_a_queue_without_an_order_gets_more_partitions() {
    let ordered = Declaration {
        order: Order::Publisher,
        partitions: 2,
        ..DECLARATION
    };
    let unordered = Declaration {
        partitions: 2,
        ..DECLARATION
    };
    for (before, after, reply) in [
        (
            ordered,
            Declaration {
                messages: 5,
                ..ordered
            },
            GroupReply::Done,
        ),
        (
            unordered,
            Declaration {
                partitions: 3,
                ..unordered
            },
            GroupReply::Done,
        ),
        (unordered, DECLARATION, GroupReply::Refused),
        (
            ordered,
            Declaration {
                partitions: 3,
                ..ordered
            },
            GroupReply::Refused,
        ),
        (unordered, ordered, GroupReply::Refused),
    ] {
        assert_eq!(
            Partition::declared(before).apply(Action::Declare {
                declaration: after,
                stamp: 2
            }),
            reply
        );
    }
}
