//! What a service learns of the rows of a range that it begins to lead.

use bifrust_storage::{Keyspace, StorageError};

use super::*;
use crate::Coprocessor;
use crate::initial_scan::PAGE_ROWS;

/// A toy that reports the size of each page, and the end of its leadership.
struct Counter;

impl Coprocessor for Counter {
    type Command = Text;
    type Reply = usize;
    type Effect = String;
    type Query = ();
    type Answer = ();
    const NAME: &'static str = "toy";
    const KEYSPACES: &'static [Keyspace] = &[TOY];
    const COUNTED: &'static [Keyspace] = &[TOY];

    fn apply(
        &mut self,
        rows: &mut crate::Rows<'_>,
        text: Text,
        effects: &mut Vec<String>,
    ) -> usize {
        Toy.apply(rows, text, effects)
    }

    fn query(_: &dyn Read, (): ()) -> Result<(), StorageError> {
        Ok(())
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        key.to_vec()
    }

    fn count(
        &self,
        _: Keyspace,
        rows: Vec<(Bytes, Bytes)>,
        effects: &mut Vec<String>,
    ) -> Result<(), StorageError> {
        effects.push(rows.len().to_string());
        Ok(())
    }

    fn resigned() -> Option<String> {
        Some("resigned".to_owned())
    }
}

#[test]
fn commands_are_applied_between_pages_and_are_not_in_them() {
    const ROWS: usize = 10 * PAGE_ROWS + 5;
    let mut cluster = Cluster::new(1);
    let (core, disk, _) = &mut cluster.nodes[0];
    let mut batch = WriteBatch::new();
    (0..ROWS).for_each(|row| batch.put(TOY, format!("{row:05}"), "row"));
    disk.0.write(batch).unwrap();
    *core = Core::new(NodeId(1), Config::default(), 7);
    let ((tell, told), (opened, handles)) = (channel(), channel());
    let effects = move |_, effects| tell.send(effects).unwrap();
    let opened = move |_, handle| opened.send(handle).unwrap();
    core.serve(disk.read(), || Counter, effects, opened)
        .unwrap();
    while cluster.led.is_empty() {
        cluster.nodes[0].0.handle_tick();
        cluster.step();
    }
    let handle = handles.recv().unwrap();
    handle.execute(TenantNumber(1), b"z", Text("+z".into()), Box::new(|_| ()));
    cluster.nodes[0].0.handle_arrivals(RANGE);
    cluster.settle();
    let rows =
        |effects: &[String]| -> usize { effects.iter().flat_map(|one| one.parse::<usize>()).sum() };
    let effects: Vec<_> = told.try_iter().flatten().collect();
    assert!(effects[..6].contains(&"+z".to_owned()), "{effects:?}");
    assert_eq!(rows(&effects), ROWS);

    // Both parts of a split count anew.
    cluster.nodes[0].0.split(RANGE, 1, b"05000").unwrap();
    cluster.ticks(3);
    let effects: Vec<_> = told.try_iter().flatten().collect();
    assert_eq!((&effects[0][..], rows(&effects)), ("resigned", ROWS + 1));
}
