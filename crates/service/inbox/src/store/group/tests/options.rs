//! Pauses, full queues and restores.

use super::*;
use crate::schema::EntryId;

#[test]
fn a_paused_queue_stores_messages_and_lends_them_when_it_resumes() {
    let mut partition = Partition::with(GroupOptions {
        is_paused: true,
        ..GroupOptions::NONE
    });
    partition.member(1, 9);
    partition.publish(&["a", "b"], Qos::AtLeastOnce);
    assert_eq!(partition.lent(1), []);
    partition.apply(Action::Declare {
        declaration: DECLARATION,
        stamp: 2,
    });
    assert_eq!(texts(&partition.lent(1)), ["a", "b"]);
}

#[test]
fn a_queue_that_drops_the_oldest_keeps_the_newest_of_each_topic() {
    let options = GroupOptions {
        drops_oldest: true,
        ..GroupOptions::NONE
    };
    let mut partition = Partition::declared(Declaration {
        messages: 4,
        order: Order::Topic,
        options,
        ..DECLARATION
    });
    partition.publish_now("rare", 1, None);
    for number in 1..=9 {
        partition.publish_now(&number.to_string(), 2, None);
    }
    partition.publish_now("new", 3, None);
    let mut all = partition.drain();
    all.sort();
    assert_eq!(
        (all.join(" "), partition.dropped(Cause::Oldest)),
        ("8 9 new rare".into(), 7)
    );
}

#[test]
fn expired_messages_behind_one_that_does_not_expire_make_room() {
    for keep_seconds in [0, 60] {
        let mut partition = Partition::with(GroupOptions {
            keep_seconds,
            ..GroupOptions::NONE
        });
        partition.publish_now("first", 0, None);
        for number in 1..100 {
            partition.publish_now("brief", 0, (number != 50).then_some(5));
        }
        partition.now_ms += 6_000;
        (0..98).for_each(|_| partition.publish_now("new", 0, None));
        assert_eq!(
            [Cause::Expired, Cause::Full].map(|it| partition.dropped(it)),
            [98, 0]
        );
        let all = partition.drain();
        assert_eq!(
            (&all[..3], all.len()),
            (&["first", "brief", "new"].map(String::from)[..], 100)
        );
        assert_eq!(
            (partition.size(), partition.dropped(Cause::Damaged)),
            (GroupSize::default(), 0)
        );
        partition.audit();
    }
}

#[test]
fn a_repeated_import_stores_only_what_is_missing() {
    let mut partition = Partition::declared(DECLARATION);
    for end in [2, 4, 4] {
        let imported = |number: u64| ImportedMessage {
            entry: EntryId { lane: 0, number },
            hash: 0,
            aside: None,
            message: message(&number.to_string(), Qos::ExactlyOnce),
        };
        partition.apply(Action::Import(Import {
            source: (9, 0),
            messages: (0..end).map(imported).collect(),
        }));
    }
    assert_eq!(texts(&partition.member(1, 9)), ["0", "1", "2", "3"]);
}

#[test]
fn an_old_declaration_loses_its_defaults_once() {
    let (messages, bytes) = Declaration::OLD_DEFAULT_LIMITS;
    let chosen = Declaration {
        messages,
        bytes,
        ..DECLARATION
    };
    let upgraded = |declaration| {
        let mut partition = Partition::declared(declaration);
        partition.apply(Action::Upgrade { stamp: 2 });
        let it = partition.state().head.declared.declaration;
        (it.chosen_limits(), it.refuses_publishers)
    };
    assert_eq!(upgraded(chosen), ((Some(messages), Some(bytes)), false));
    let mut old = chosen;
    old.options.has_old_defaults = true;
    assert_eq!(upgraded(old), ((None, None), true));
    (old.messages, old.options.drops_oldest) = (7, true);
    assert_eq!(upgraded(old), ((Some(7), None), false));
}
