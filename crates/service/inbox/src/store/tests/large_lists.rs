//! Answers and lists stay small, however many and however long their items are.

use bifrust_kv::Wire as _;
use bifrust_storage::WriteBatch;
use bifrust_usage::Level;

use super::*;

const ANSWER_BYTES_MAX: usize = 5 << 20;

#[test]
fn long_filters_come_in_several_pages() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(1)))));
    let subscriptions = (0..1_000).map(|number| subscription(&format!("{number:016000}"), 1));
    bed.apply(Command::Subscribe(Subscribe {
        session: session(),
        epoch: opened.epoch,
        stamp: at(2),
        subscriptions: subscriptions.collect(),
        max_filters: u32::MAX,
        is_connected: true,
    }));
    let (mut after, mut count) = (None, 0);
    while count == 0 || after.is_some() {
        let answer = bed.query(Query::Subscriptions {
            session: session(),
            incarnation: opened.incarnation,
            after,
            limit: 1_024,
        });
        assert!(answer.encode().len() < ANSWER_BYTES_MAX);
        let Answer::Subscriptions {
            subscriptions,
            last,
            ..
        } = answer
        else {
            panic!("{answer:?}");
        };
        (after, count) = (last, count + subscriptions.len());
    }
    assert_eq!(count, 1_000);
}

#[test]
fn the_large_group_messages_of_an_ended_session_come_in_steps_that_skip_none() {
    let mut bed = Bed::new(Store::default());
    let opened = attached(bed.apply(Command::Attach(Box::new(attach_at(1)))));
    for number in 0..300 {
        let mut insert = insert(
            opened.incarnation,
            &format!("{number:060000}"),
            Qos::AtLeastOnce,
        );
        (insert.bounds.messages, insert.bounds.bytes) = (u32::MAX, u64::MAX);
        let group = TopicFilter::new("$share/g/t".into()).ok();
        insert.targets[0].header.group = group.filter(|_| number % 3 > 0);
        bed.apply(Command::Insert(insert));
    }
    bed.apply(Command::Detach(Box::new(Detach {
        expiry_seconds: Some(0),
        ..detach_at(2, opened.epoch)
    })));
    let (mut passed, mut reply) = (Vec::new(), Reply::Swept { more: true });
    while reply == (Reply::Swept { more: true }) {
        let answer = bed.query(Query::Shared {
            session: session(),
            incarnation: opened.incarnation,
            limit: 512,
            bytes_max: 512 << 10,
        });
        assert!(answer.encode().len() < ANSWER_BYTES_MAX);
        let Answer::Shared { entries, cut_after } = answer else {
            panic!("{answer:?}");
        };
        let texts = entries
            .iter()
            .map(|it| std::str::from_utf8(&it.message.payload).unwrap());
        passed.extend(texts.map(|it| it.parse::<u32>().unwrap()));
        (reply, _) = bed.apply(Command::Sweep(Sweep {
            session: session(),
            incarnation: opened.incarnation,
            filters: Vec::new(),
            limit: if cut_after.0 > 0 { cut_after.0 } else { 512 },
            resumes: true,
        }));
    }
    assert_eq!(passed, Vec::from_iter((0..300).filter(|it| it % 3 > 0)));
}

#[test]
fn ended_sessions_are_left_out_of_a_count_also_if_they_are_too_many_to_list() {
    let mut bed = Bed::new(Store::default());
    for number in 0..9 {
        let mut attach = attach_at(1);
        attach.session.client = ClientId::new(&number.to_string()).unwrap();
        let opened = attached(bed.apply(Command::Attach(Box::new(attach.clone()))));
        bed.apply(Command::Subscribe(Subscribe {
            session: attach.session.clone(),
            epoch: opened.epoch,
            stamp: at(2),
            subscriptions: vec![subscription("a", 1), subscription("b", 1)],
            max_filters: 2,
            is_connected: true,
        }));
        let mut insert = insert(opened.incarnation, "m", Qos::AtLeastOnce);
        insert.targets[0].client = attach.session.client.clone();
        bed.apply(Command::Insert(insert));
        (attach.stamp, attach.clean_start) = (at(3), number % 3 > 0);
        bed.apply(Command::Attach(Box::new(attach)));
    }
    let (store, mut batch) = (
        bifrust_storage::Store::memory(Store::KEYSPACES),
        WriteBatch::new(),
    );
    for ks in Store::KEYSPACES {
        (bed.rows(*ks).into_iter()).for_each(|(key, value)| batch.put(*ks, key, value));
    }
    store.write_unsynced(batch).unwrap();
    let rows = RangeRows::new(&store, store.read(), Store::KEYSPACES);
    // A count stops when it is the only holder of its rows.
    let _leader = rows.clone();
    for listed_max in [0, 2, 6] {
        let levels = usage_counters::count_listing(&rows, listed_max).unwrap()[&session().tenant];
        let counted = [Level::PersistentSubscriptions, Level::QueuedMessages].map(|it| levels[it]);
        assert_eq!(counted, [6, 3], "{listed_max}");
    }
}
