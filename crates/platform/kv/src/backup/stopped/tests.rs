use std::ops::Bound::Unbounded;

use bifrust_storage::WriteBatch;

use super::*;
use crate::descriptor::{RangeId, Split};
use crate::stream::{Mark, StreamId};
use crate::testing::toy::{TOY, Text, Toy, all_keyspaces};
use crate::{Bounds, group};

/// The id of a node whose store is in memory.
const NODE: NodeId = NodeId(0);

fn range(id: u64, start: &'static str, end: Option<&'static str>) -> Descriptor {
    let (start, end) = (start.into(), end.map(Bytes::from));
    Descriptor {
        bounds: Bounds { start, end },
        ..Descriptor::whole(RangeId(id), &[NODE, NodeId(1), NodeId(2)])
    }
}

/// A store with these ranges, and the rows `a` and `z`.
fn store(ranges: &[Descriptor]) -> Store {
    let (store, mut batch) = (Store::memory(&all_keyspaces()), WriteBatch::new());
    for range in ranges {
        batch.append(&mut meta::first_rows(Toy::NAME, range));
    }
    batch.put(TOY, "a", "stored");
    batch.put(TOY, "z", "stored");
    store.write_unsynced(batch).unwrap();
    store
}

/// Adds entries that are not applied to the log of range 1.
fn append(store: &Store, bodies: Vec<Bytes>) {
    let mut batch = WriteBatch::new();
    for (index, body) in (2..).zip(bodies) {
        let entry = group::Entry {
            index,
            term: 1,
            is_change: false,
            body,
        };
        log::put(&mut batch, RangeId(1), &entry);
    }
    store.write_unsynced(batch).unwrap();
}

fn command(text: &str, mark: Option<Mark>, boundary: u64) -> Bytes {
    let commands = vec![Text(text.to_owned()).encode()];
    log::body(commands, stream::runs([mark].into_iter()), boundary)
}

fn keys(store: &Store) -> String {
    let rows = (store.read()).range(TOY, Unbounded, Unbounded, Direction::Forward);
    rows.map(|row| char::from(row.unwrap().0[0])).collect()
}

/// The keys in a backup of the store, and whether it is complete.
fn backed_up(store: &Store) -> (String, bool) {
    let mut stopped = Stopped::new(store);
    stopped.add(|| Toy).unwrap();
    let is_complete = stopped.incomplete().is_empty();
    let source = stopped.back_up(&Clock::new(), "", None).unwrap();
    let mut source = source.in_pieces_of(1);
    let mut bytes = source.head().to_vec();
    bytes.extend(
        (1..)
            .map_while(|number| source.piece(number).unwrap())
            .flatten(),
    );
    let restored = Store::memory(&all_keyspaces());
    crate::backup::restore(&mut &bytes[..], &restored, Toy::KEYSPACES, |_| {}).unwrap();
    (keys(&restored), is_complete)
}

#[test]
fn the_rest_of_the_log_is_in_the_backup_and_the_store_stays_as_it_is() {
    let store = store(&[range(1, "", None)]);
    // A node on its own writes the boundary 0.
    let texts = ["+b", "-a", "*c", "*d", "-c", "+~"];
    append(&store, texts.map(|text| command(text, None, 0)).into());
    assert_eq!(backed_up(&store), ("bdz".to_owned(), true));
    assert_eq!(keys(&store), "az");
}

#[test]
fn commands_that_a_replica_would_skip_are_skipped() {
    let store = store(&[range(1, "", None)]);
    let mark = |number, after| {
        let stream = StreamId(7);
        Some(Mark {
            stream,
            number,
            after,
        })
    };
    let split = Split {
        boundary: 1,
        key: "m".into(),
        child: 2,
    };
    let entries = vec![
        command("+b", mark(1, 0), 1),
        command("-b", mark(2, 1), 1),
        command("+b", mark(1, 0), 1), // sent again
        command("+c", mark(4, 3), 1), // after a gap
        command("+y", None, 1),
        log::split_body(split),
        command("+d", None, 1), // proposed before the split
        command("+e", None, 2),
    ];
    append(&store, entries);
    assert_eq!(backed_up(&store), ("aeyz".to_owned(), true));
}

#[test]
fn ranges_that_are_missing_or_without_their_rows_make_a_backup_incomplete() {
    let last = range(2, "m", None);
    let both = [range(1, "", Some("m")), last.clone()];
    assert_eq!(backed_up(&store(&both)), ("az".to_owned(), true));
    assert_eq!(backed_up(&store(&both[1..])), ("z".to_owned(), false));
    assert_eq!(backed_up(&store(&[])), (String::new(), false));
    let joins = |batch: &mut WriteBatch| meta::join(batch, &last);
    let is_removed = |batch: &mut WriteBatch| meta::note_excluded(batch, &last, 1, true);
    for change in [&joins as &dyn Fn(&mut WriteBatch), &is_removed] {
        let (store, mut batch) = (store(&both), WriteBatch::new());
        change(&mut batch);
        store.write_unsynced(batch).unwrap();
        assert_eq!(backed_up(&store), ("a".to_owned(), false));
    }
}
