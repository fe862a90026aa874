use std::ops::Bound;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::{
    Direction, Engine, Keyspace, Rows as StoredRows, StorageError, Store, open_memory,
};
use bytes::Bytes;

use super::*;
use crate::alone::writer::LockedWriter;
use crate::queue::proposal::Done;
use crate::testing::toy::{TOY, Text, Toy, all_keyspaces};
use crate::{ExecuteError, RAFT_LOG};

const MUCH: Usage = Usage {
    items: 1_000,
    bytes: 1_000_000,
};

type Outcome = Result<usize, ExecuteError>;

fn proposal(text: &str, ack: Ack) -> (Proposal<Toy>, Receiver<Outcome>) {
    let (tell, told) = channel();
    let command = Text(text.to_owned());
    let proposal = Proposal {
        lane: TenantNumber(1),
        bytes: command.encode(),
        len: command.size(),
        command,
        ack,
        boundary: 0,
        mark: None,
        done: Done::new(Box::new(move |outcome| {
            let _ = tell.send(outcome); // Some tests ignore the outcome.
        })),
    };
    (proposal, told)
}

fn engine() -> (impl Engine, RangeId) {
    let engine = open_memory(&all_keyspaces());
    let mut batch = WriteBatch::new();
    let descriptors = meta::ranges_of(&engine, "toy", NodeId(5), &mut batch).unwrap();
    engine.write(batch).unwrap();
    (engine, descriptors[0].id)
}

fn keys(read: &dyn Read, ks: Keyspace) -> Vec<Bytes> {
    read.range(ks, Bound::Unbounded, Bound::Unbounded, Direction::Forward)
        .map(|row| row.unwrap().0)
        .collect()
}

#[test]
fn a_batch_contains_the_rows_one_log_entry_and_the_progress() {
    let (engine, id) = engine();
    let (mut range, mut writer, unapplied) = Range::open(&engine, id, Toy).unwrap();
    assert!(unapplied.is_empty());
    let (mut proposals, told): (VecDeque<_>, Vec<_>) = ["+a", "+b", "-a", "+c"]
        .map(|text| proposal(text, Ack::Durable))
        .into_iter()
        .unzip();
    let applied = range
        .apply(&engine, &mut writer, &mut proposals, MUCH, true)
        .unwrap();
    assert!(proposals.is_empty() && applied.at_once.is_empty());
    assert_eq!(applied.effects, ["+a", "+b", "-a", "+c"]);
    assert!(told.iter().all(|told| told.try_recv().is_err()));
    engine.write(applied.batch).unwrap();
    applied.durable.give();
    let replies: Vec<_> = told.iter().map(|told| told.try_recv().unwrap()).collect();
    assert_eq!(replies, [Ok(1), Ok(2), Ok(1), Ok(2)]);
    assert_eq!(keys(&engine, TOY), ["b", "c"]);
    assert_eq!(keys(&engine, RAFT_LOG).len(), 1);
    assert_eq!(meta::progress(&engine, id).unwrap().applied, 1);
}

#[test]
fn commands_that_write_many_rows_are_spread_over_batches() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    let all = || (0..10).map(|n| proposal(&format!("+{n}"), Ack::Applied).0);
    let mut left = |enough| {
        let mut proposals: VecDeque<_> = all().collect();
        range
            .apply(&engine, &mut writer, &mut proposals, enough, true)
            .unwrap();
        proposals.len()
    };
    assert_eq!(left(MUCH), 0);
    assert_eq!(left(Usage { items: 3, ..MUCH }), 7);
    assert_eq!(left(Usage { bytes: 10, ..MUCH }), 6); // Three bytes each.
}

#[test]
fn a_reopened_range_continues_without_replaying_entries() {
    let (engine, id) = engine();
    for n in 0..30 {
        let (mut range, mut writer, unapplied) = Range::open(&engine, id, Toy).unwrap();
        assert!(unapplied.is_empty());
        assert_eq!(writer.last_index(), n);
        let (proposal, _told) = proposal(&format!("+{n}"), Ack::Applied);
        let applied = range
            .apply(&engine, &mut writer, &mut [proposal].into(), MUCH, true)
            .unwrap();
        engine.write(applied.batch).unwrap();
        applied.at_once.give();
    }
    assert_eq!(keys(&engine, TOY).len(), 30);
    assert_eq!(keys(&engine, RAFT_LOG).len(), 9);
}

#[test]
fn log_entries_that_were_not_applied_are_applied_at_open() {
    let (engine, id) = engine();
    let mut log = Log::open(&engine, id, meta::progress(&engine, id).unwrap())
        .unwrap()
        .0;
    for text in ["+a", "+b", "-a"] {
        let mut batch = WriteBatch::new();
        log.append(&mut batch, vec![Text(text.to_owned()).encode()]);
        engine.write(batch).unwrap();
    }
    let (mut range, writer, unapplied) = Range::open(&engine, id, Toy).unwrap();
    assert_eq!((writer.last_index(), unapplied.len()), (3, 3));
    for (index, entry) in (1..).zip(unapplied) {
        engine
            .write(range.recover(&engine, &writer, index, entry).unwrap())
            .unwrap();
    }
    assert_eq!(keys(&engine, TOY), ["b"]);
    assert_eq!(meta::progress(&engine, id).unwrap().applied, 3);
    assert!(Range::open(&engine, id, Toy).unwrap().2.is_empty());
}

/// Applies each command as a batch of its own.
fn apply_each(
    engine: &impl Engine,
    range: &mut Range<Toy>,
    writer: &mut Writer,
    texts: &[&str],
    may_defer: bool,
) {
    for text in texts {
        let mut proposals = [proposal(text, Ack::Durable).0].into();
        let applied = range.apply(engine, writer, &mut proposals, MUCH, may_defer);
        engine.write(applied.unwrap().batch).unwrap();
    }
}

#[test]
fn brief_rows_stay_in_memory_and_leave_no_tombstones() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    apply_each(
        &engine,
        &mut range,
        &mut writer,
        &["*a", "*b", "-a", "*c", "-b", "+d"],
        true,
    );
    assert_eq!(keys(&engine, TOY), ["a"]);
    assert_eq!(meta::progress(&engine, id).unwrap().applied, 1);
    let batch = writer.catch_up().unwrap();
    let written = batch.iter().filter(|op| op.keyspace() == TOY);
    assert_eq!(
        written.map(|op| op.key().clone()).collect::<Vec<_>>(),
        ["a", "c", "d"]
    );
    engine.write(batch).unwrap();
    assert_eq!(keys(&engine, TOY), ["c", "d"]);
    assert!(Range::open(&engine, id, Toy).unwrap().2.is_empty());
}

#[test]
fn deferred_rows_come_back_from_the_log_after_a_crash_at_any_point() {
    for count in [1, 2, 3, 1_024, 1_025, 1_026, 1_500] {
        let (engine, id) = engine();
        let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
        let mut expected = std::collections::BTreeSet::new();
        for n in 0..count {
            // Each row is deleted three commands later.
            let (sign, key) = if n % 2 == 0 { ('*', n) } else { ('-', n - 3) };
            apply_each(
                &engine,
                &mut range,
                &mut writer,
                &[&format!("{sign}{key}")],
                true,
            );
            expected.remove(&key.to_string());
            expected.extend((sign == '*').then(|| key.to_string()));
        }
        assert!(keys(&engine, RAFT_LOG).len() <= 1_024 + 9);
        let (mut range, writer, unapplied) = Range::open(&engine, id, Toy).unwrap();
        assert_eq!(unapplied.len() as i64, (count - 1) % 1_024);
        let first = writer.last_index() + 1 - unapplied.len() as u64;
        for (index, entry) in (first..).zip(unapplied) {
            let batch = range.recover(&engine, &writer, index, entry);
            engine.write(batch.unwrap()).unwrap();
        }
        assert_eq!(keys(&engine, TOY), Vec::from_iter(expected), "{count}");
    }
}

#[test]
fn a_query_right_after_a_reply_sees_the_first_deferred_row() {
    let (engine, id) = engine();
    let store = Store::over(engine);
    let (mut range, writer, _) = Range::open(store.read(), id, Toy).unwrap();
    let locked = LockedWriter::new(writer, store.clone());
    let mut write = |text: &str, after_reply: &mut dyn FnMut()| {
        let mut proposals = VecDeque::from([proposal(text, Ack::Durable).0]);
        let written = locked.write(|writer| {
            let applied = range.apply(store.read(), writer, &mut proposals, MUCH, true);
            store.write_unsynced(applied.unwrap().batch)?;
            after_reply();
            Ok::<_, StorageError>(())
        });
        written.unwrap();
    };
    write("*a", &mut || {});
    let (tell, told) = channel();
    std::thread::scope(|scope| {
        write("*b", &mut || {
            assert_eq!(keys(store.read(), TOY), ["a"], "the row is deferred");
            scope.spawn(|| {
                locked.catch_up().unwrap();
                tell.send(keys(store.read(), TOY)).unwrap();
            });
            // A query that does not wait for the writer has ended by then.
            std::thread::sleep(Duration::from_millis(100));
        });
    });
    assert_eq!(told.recv().unwrap(), ["a", "b"]);
}

#[test]
fn a_batch_that_may_not_be_deferred_stores_earlier_rows_too() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    apply_each(&engine, &mut range, &mut writer, &["*a", "*b"], true);
    apply_each(&engine, &mut range, &mut writer, &["-a"], false);
    assert_eq!(keys(&engine, TOY), ["b"]);
    assert_eq!(meta::progress(&engine, id).unwrap().applied, 3);
}

#[test]
fn a_row_that_the_store_would_refuse_keeps_its_command_out_of_the_log() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    apply_each(&engine, &mut range, &mut writer, &["*a", "*b"], true);
    let mut empty_key = [proposal("*", Ack::Durable).0].into();
    let applied = range.apply(&engine, &mut writer, &mut empty_key, MUCH, true);
    assert!(matches!(applied, Err(StorageError::KeyEmpty)));
    assert!(writer.catch_up().is_none() && writer.last_index() == 2);
}

#[test]
fn the_log_entry_of_an_undecodable_command_is_named() {
    let (engine, id) = engine();
    let (mut range, writer, _) = Range::open(&engine, id, Toy).unwrap();
    let entry = Entry {
        term: 1,
        commands: vec![Bytes::from_static(&[9, 9])],
        ..Entry::default()
    };
    let error = range.recover(&engine, &writer, 4, entry).err().unwrap();
    assert!(error.to_string().contains("log entry 4"), "{error}");
}

#[test]
fn a_dropped_reply_reports_an_unknown_outcome() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    let (proposal, told) = proposal("+a", Ack::Durable);
    drop(
        range
            .apply(&engine, &mut writer, &mut [proposal].into(), MUCH, true)
            .unwrap(),
    );
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::Unknown));
}

/// An engine whose reads fail.
struct Broken;

impl Read for Broken {
    fn get(&self, _: Keyspace, _: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Err(StorageError::Failed)
    }

    fn range<'a>(
        &'a self,
        _: Keyspace,
        _: Bound<&[u8]>,
        _: Bound<&[u8]>,
        _: Direction,
    ) -> StoredRows<'a> {
        Box::new(std::iter::once(Err(StorageError::Failed)))
    }
}

#[test]
fn after_a_read_error_the_batch_is_refused() {
    let (engine, id) = engine();
    let (mut range, mut writer, _) = Range::open(&engine, id, Toy).unwrap();
    let (first, told_first) = proposal("+a", Ack::Durable);
    let (second, told_second) = proposal("+b", Ack::Applied);
    assert!(
        range
            .apply(
                &Broken,
                &mut writer,
                &mut [first, second].into(),
                MUCH,
                true
            )
            .is_err()
    );
    for told in [told_first, told_second] {
        assert!(told.try_recv().unwrap().unwrap_err().is_known_not_applied());
    }
}

#[test]
fn a_coprocessor_aligns_split_keys() {
    assert_eq!(Toy::align_split(b"12345678/rest"), b"12345678");
}
