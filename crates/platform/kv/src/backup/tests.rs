use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::ops::Bound::Unbounded;

use bifrust_storage::{Direction, Keyspace, Store, WriteBatch};
use bifrust_versions::CURRENT;
use bytes::Bytes;
use proptest::prelude::*;

use super::format::Writer;
use super::*;
use crate::alone::node::Node;
use crate::testing::toy::{TOY, Toy, all_keyspaces};
use crate::{Clock, Config, Coprocessor};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A node with these rows.
fn node(rows: &Rows) -> Node {
    let store = Store::memory(&all_keyspaces());
    let node = Node::open(store.clone(), Config::default(), Clock::new()).unwrap();
    node.host(Toy, |_| {}).unwrap();
    put(&store, rows);
    node
}

fn put(store: &Store, rows: &Rows) {
    let mut batch = WriteBatch::new();
    for (key, value) in rows {
        batch.put(TOY, key.clone(), value.clone());
    }
    store.write_unsynced(batch).unwrap();
}

fn rows(store: &Store) -> Rows {
    let rows = store
        .read()
        .range(TOY, Unbounded, Unbounded, Direction::Forward);
    let rows = rows.map(|row| row.map(|(key, value)| (key.into(), value.into())));
    rows.collect::<Result<_, _>>().unwrap()
}

/// The whole backup, and where each part of it begins.
fn whole(mut source: Source) -> (Vec<u8>, Vec<usize>) {
    let mut bytes = source.head().to_vec();
    let mut starts = vec![0];
    for number in 1.. {
        let Some(piece) = source.piece(number).unwrap() else {
            break;
        };
        assert_eq!(source.piece(number).unwrap(), Some(piece.clone()), "again");
        starts.push(bytes.len());
        bytes.extend_from_slice(&piece);
    }
    (bytes, starts)
}

fn restored(mut bytes: &[u8]) -> Result<Rows, RestoreError> {
    let store = Store::memory(&all_keyspaces());
    let (_, totals) = restore(&mut bytes, &store, Toy::KEYSPACES, |_| {})?;
    let found = rows(&store);
    assert_eq!(totals.rows, found.len() as u64);
    Ok(found)
}

fn small() -> (Vec<u8>, Vec<usize>) {
    let rows = (0..9u8).map(|n| (vec![n + 1], vec![n; 3])).collect();
    whole(node(&rows).back_up("1.2.3", None).unwrap().in_pieces_of(8))
}

#[test]
fn a_backup_shows_one_moment_and_describes_its_source() {
    let before = Rows::from([(b"a".to_vec(), b"1".to_vec())]);
    let node = node(&before);
    let source = node.back_up("1.2.3", None).unwrap();
    put(node.store(), &Rows::from([(b"b".to_vec(), b"2".to_vec())]));
    let (bytes, _) = whole(source);
    assert_eq!(restored(&bytes).unwrap(), before);
    let reader = Reader::begin(&mut &bytes[..]).unwrap();
    let header = reader.header();
    assert_eq!((&header.program[..], header.ranges.len()), ("1.2.3", 1));
    assert_eq!(header.ranges[0].service, "toy");
}

#[test]
fn a_node_starts_from_what_was_restored() {
    let rows = Rows::from([(b"a".to_vec(), b"1".to_vec())]);
    let (bytes, _) = whole(node(&rows).back_up("", None).unwrap());
    let store = Store::memory(&all_keyspaces());
    restore(&mut &bytes[..], &store, Toy::KEYSPACES, |_| {}).unwrap();
    let node = Node::open(store, Config::default(), Clock::new()).unwrap();
    let (tell, told) = std::sync::mpsc::channel();
    let tell = move |effects: Vec<String>| tell.send(effects).unwrap();
    node.host(Toy, tell).unwrap();
    assert_eq!(told.recv().unwrap(), ["lead over 1"]);
}

#[test]
fn any_flipped_bit_is_detected() {
    let (bytes, starts) = small();
    assert!(starts.len() > 4, "{starts:?}");
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            let part = starts.iter().filter(|start| **start <= at).count() as u64 - 1;
            match restored(&damaged).unwrap_err() {
                RestoreError::Backup(ReadError::Damaged { piece, .. }) => assert_eq!(piece, part),
                // A length that says more than there is.
                RestoreError::Backup(ReadError::CutOff { pieces }) => {
                    assert_eq!(pieces, part.saturating_sub(1));
                }
                RestoreError::Backup(ReadError::Foreign | ReadError::Newer { .. }) => {
                    assert!(at < 16);
                }
                other => panic!("{other}"),
            }
        }
    }
}

#[test]
fn a_backup_that_is_cut_off_is_refused() {
    let (bytes, starts) = small();
    for end in 0..bytes.len() {
        let whole = starts.iter().filter(|start| **start <= end).count() as u64 - 1;
        match restored(&bytes[..end]).unwrap_err() {
            RestoreError::Backup(ReadError::Foreign) => assert!(end < 16),
            RestoreError::Backup(ReadError::CutOff { pieces }) => {
                assert_eq!(pieces, whole.saturating_sub(1));
            }
            other => panic!("{other}"),
        }
    }
    let longer = [&bytes[..], b"x"].concat();
    assert!(matches!(restored(&longer), Err(RestoreError::Trailing)));
}

#[test]
fn missing_repeated_and_foreign_pieces_are_detected() {
    let (bytes, starts) = small();
    let part = |at: usize| &bytes[starts[at]..starts[at + 1]];
    let rest = |at: usize| &bytes[starts[at]..];
    let (other, others) = small();
    for changed in [
        [part(0), rest(2)].concat(),
        [part(0), part(1), rest(1)].concat(),
        [part(0), part(2), part(1), rest(3)].concat(),
        [part(0), &other[others[1]..]].concat(),
    ] {
        let error = restored(&changed).unwrap_err().to_string();
        assert!(error.contains("its checksum differs"), "{error}");
    }
}

#[test]
fn impossible_rows_are_refused_even_with_valid_checksums() {
    let header = |name: &str| Header {
        ranges: vec![RangeHeader {
            service: "toy".to_owned(),
            end: Some("x".into()),
            keyspaces: vec![name.to_owned()],
            ..RangeHeader::default()
        }],
        ..Header::default()
    };
    let piece = |range, keyspace, keys: &[&'static str]| {
        let rows = keys.iter().map(|key| crate::replica::RowRecord {
            keyspace,
            key: Bytes::from(*key),
            value: Bytes::new(),
        });
        Piece {
            range,
            rows: rows.collect(),
        }
    };
    for (piece, why) in [
        (piece(1, 0, &["a"]), "that the header does not name"),
        (piece(0, 1, &["a"]), "that the header does not name"),
        (piece(0, 0, &["b", "a"]), "not in order"),
        (piece(0, 0, &["a", "a"]), "not in order"),
        (piece(0, 0, &[""]), "beyond its range"),
        (piece(0, 0, &["y"]), "beyond its range"),
    ] {
        let mut writer = Writer::default();
        let bytes = [writer.header(&header("toy"), CURRENT), writer.piece(&piece)].concat();
        let error = restored(&bytes).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    let bytes = Writer::default().header(&header("raft_log"), CURRENT);
    let error = restored(&bytes).unwrap_err();
    assert!(matches!(error, RestoreError::UnknownKeyspace(name) if name == "raft_log"));
    let mut newer = small().0;
    let format = bifrust_versions::backup_format(CURRENT + 1);
    newer[14..16].copy_from_slice(&format.to_be_bytes());
    let error = restored(&newer).unwrap_err().to_string();
    assert!(
        error.contains(&format!("version {format}")) && error.contains("newer"),
        "{error}"
    );
}

proptest! {
    #[test]
    fn all_rows_come_back_except_those_of_connections(
        rows: BTreeMap<[u8; 2], Vec<u8>>, of_connections in 0..3u8, piece_bytes in 1..40usize,
    ) {
        let rows: Rows = rows.into_iter().map(|(key, value)| (key.to_vec(), value)).collect();
        let mut all = rows.clone();
        all.extend((0..of_connections).map(|n| (vec![b'~', n], Vec::new())));
        let (bytes, _) = whole(node(&all).back_up("", None).unwrap().in_pieces_of(piece_bytes));
        let expected = rows.into_iter().filter(|(key, _)| key[0] != b'~').collect();
        prop_assert_eq!(restored(&bytes).unwrap(), expected);
    }
}

/// A backup with two ranges of two keyspaces each, in pieces of this many rows.
fn two_ranges(keys: &[BTreeSet<Vec<u8>>; 2], piece_rows: usize) -> Vec<u8> {
    let range = |start: &'static str, end: Option<&'static str>| RangeHeader {
        start: start.into(),
        end: end.map(Bytes::from),
        keyspaces: KEYSPACES.map(|ks| ks.0.to_owned()).into(),
        ..RangeHeader::default()
    };
    let header = Header {
        ranges: vec![range("", Some("m")), range("m", None)],
        ..Header::default()
    };
    let mut writer = Writer::default();
    let mut bytes = writer.header(&header, CURRENT).to_vec();
    let mut totals = Totals::default();
    for range in 0..2 {
        let mut rows = Vec::new();
        for (keyspace, keys) in (0..).zip(keys) {
            let keys = keys
                .iter()
                .filter(|key| (key.as_slice() < b"m".as_slice()) == (range == 0));
            rows.extend(keys.map(|key| crate::replica::RowRecord {
                keyspace,
                key: key.clone().into(),
                value: vec![keyspace as u8].into(),
            }));
        }
        for rows in rows.chunks(piece_rows) {
            let rows = rows.to_vec();
            let piece = Piece { range, rows };
            totals.add(&piece);
            bytes.extend_from_slice(&writer.piece(&piece));
        }
    }
    bytes.extend_from_slice(&writer.end(&totals));
    bytes
}

const KEYSPACES: [Keyspace; 2] = [Keyspace("one"), Keyspace("two")];

proptest! {
    #[test]
    fn rows_are_found_by_their_prefix(
        keys in prop::array::uniform2(prop::collection::btree_set("[alm]{1,10}", 0..40)),
        prefix in "[alm]{0,9}", piece_rows in 1..12usize,
    ) {
        let keys = keys.map(|keys: BTreeSet<String>| keys.into_iter().map(Vec::from).collect());
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&two_ranges(&keys, piece_rows)).unwrap();
        let contents = Contents::read(file, |_| {}).unwrap();
        for (number, (keyspace, keys)) in KEYSPACES.into_iter().zip(&keys).enumerate() {
            let ranges = contents.ranges(keyspace, prefix.as_bytes()).into_iter();
            let rows = ranges.flat_map(|range| contents.rows(range, keyspace, prefix.as_bytes()));
            let rows: Vec<_> = rows.map(Result::unwrap).collect();
            prop_assert!(rows.iter().all(|(_, value)| value[..] == [number as u8]));
            let found = rows.into_iter().map(|(key, _)| key.to_vec());
            let expected = keys.iter().filter(|key| key.starts_with(prefix.as_bytes()));
            prop_assert!(found.eq(expected.cloned()));
        }
    }
}
