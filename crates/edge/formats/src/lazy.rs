//! Lists and tables whose entries are made while they are written, so that only one entry is in memory at a time.

use std::cell::RefCell;

use serde::{Serialize, Serializer};

/// A list that can be written once.
pub fn list(items: impl Iterator<Item: Serialize>) -> impl Serialize {
    List(RefCell::new(items))
}

/// A table that can be written once.
pub(crate) fn table<K: Serialize, V: Serialize>(
    entries: impl Iterator<Item = (K, V)>,
) -> impl Serialize {
    Table(RefCell::new(entries))
}

struct List<I>(RefCell<I>);

impl<I: Iterator<Item: Serialize>> Serialize for List<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&mut *self.0.borrow_mut())
    }
}

struct Table<I>(RefCell<I>);

impl<K: Serialize, V: Serialize, I: Iterator<Item = (K, V)>> Serialize for Table<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(&mut *self.0.borrow_mut())
    }
}
