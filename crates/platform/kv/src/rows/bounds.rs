//! The key span of a range. Several ranges of a service share its keyspaces, so every scan has to
//! stay within the span of its own range.

use std::ops::Bound;

use bifrust_storage::{Direction, Keyspace, Read, Rows, StorageError};
use bytes::Bytes;

/// A span of consecutive keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// First key of the span.
    pub start: Bytes,
    /// First key after the span; `None`: the span has no end.
    pub end: Option<Bytes>,
}

impl Bounds {
    /// Whether the span contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        // An empty slice points to unmapped memory, which makes glibc's `memcmp` slow on processors with AVX-512.
        (self.start.is_empty() || *self.start <= *key)
            && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    /// Whether the span contains all keys of `others`.
    pub fn covers(&self, others: &Self) -> bool {
        let ends_before = match (&others.end, &self.end) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(theirs), Some(own)) => theirs <= own,
        };
        self.start <= others.start && ends_before
    }

    /// Whether the two spans share a key.
    pub fn overlaps(&self, others: &Self) -> bool {
        let begins_before_end =
            |one: &Self, other: &Self| other.end.as_ref().is_none_or(|end| one.start < *end);
        begins_before_end(self, others) && begins_before_end(others, self)
    }

    /// Start and end of a scan over the whole span.
    pub(crate) fn walk(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        self.clip(Bound::Unbounded, Bound::Unbounded)
    }

    /// The next [waypoint](Read::waypoint) of a scan over the span that has come as far as `after`.
    pub(crate) fn waypoint(
        &self,
        read: &dyn Read,
        ks: Keyspace,
        after: Option<&[u8]>,
    ) -> Option<Bytes> {
        let waypoint = read.waypoint(ks, after.unwrap_or(&self.start));
        waypoint.filter(|key| self.contains(key))
    }

    /// The part of a scan that lies within the span.
    pub(crate) fn clip<'a>(
        &'a self,
        start: Bound<&'a [u8]>,
        end: Bound<&'a [u8]>,
    ) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        let start = match start {
            Bound::Included(key) | Bound::Excluded(key) if *key >= *self.start => start,
            _ => Bound::Included(&self.start[..]),
        };
        let end = match (end, &self.end) {
            (end, None) => end,
            (Bound::Included(key) | Bound::Excluded(key), Some(own)) if *key < **own => end,
            (_, Some(own)) => Bound::Excluded(&own[..]),
        };
        (start, end)
    }
}

/// Reads the rows of one range, on top of a reader that sees all rows of the node.
pub(crate) struct Within<'a> {
    pub(crate) read: &'a dyn Read,
    pub(crate) bounds: &'a Bounds,
}

impl Read for Within<'_> {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if self.bounds.contains(key) {
            self.read.get(ks, key)
        } else {
            Ok(None)
        }
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        let (start, end) = self.bounds.clip(start, end);
        self.read.range(ks, start, end, direction)
    }

    fn span(&self) -> (&[u8], Option<&[u8]>) {
        (&self.bounds.start, self.bounds.end.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use bifrust_storage::{Engine, WriteBatch, open_memory};
    use proptest::prelude::*;

    use super::*;

    const KS: Keyspace = Keyspace("rows");

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let key = || proptest::collection::vec(0u8..4, 0..3);
        prop_oneof![
            Just(Bound::Unbounded),
            key().prop_map(Bound::Included),
            key().prop_map(Bound::Excluded),
        ]
    }

    fn bounds() -> impl Strategy<Value = Bounds> {
        let key = || proptest::collection::vec(0u8..4, 0..3);
        let end = proptest::option::of(proptest::collection::vec(0u8..4, 1..3));
        (key(), end).prop_filter_map("bounds that cross", |(start, end)| {
            let is_possible = end.as_ref().is_none_or(|end| start < *end);
            is_possible.then(|| Bounds {
                start: start.into(),
                end: end.map(Bytes::from),
            })
        })
    }

    fn keys() -> Vec<Vec<u8>> {
        let second = |first| (0..4).map(move |second| vec![first, second]);
        let keys = (0..4).flat_map(|first| std::iter::once(vec![first]).chain(second(first)));
        keys.collect()
    }

    proptest! {
        #[test]
        fn a_scan_within_bounds_returns_only_keys_that_both_allow(
            bounds in bounds(), start in bound(), end in bound(),
        ) {
            let engine = open_memory(&[KS]);
            let mut batch = WriteBatch::new();
            keys().into_iter().for_each(|key| batch.put(KS, key, &b""[..]));
            engine.write(batch).unwrap();
            let within = Within { read: &engine, bounds: &bounds };
            let walk = |read: &dyn Read| -> Vec<Bytes> {
                let (start, end) = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
                let rows = read.range(KS, start, end, Direction::Forward);
                rows.map(|row| row.unwrap().0).collect()
            };
            let mut expected = walk(&engine);
            expected.retain(|key| bounds.contains(key));
            prop_assert_eq!(walk(&within), expected);
        }

        #[test]
        fn covers_and_overlaps_agree_with_the_keys_of_the_spans(one in bounds(), other in bounds()) {
            let is_in = |bounds: &Bounds| keys().iter().map(|key| bounds.contains(key)).collect::<Vec<_>>();
            let (of_one, of_other) = (is_in(&one), is_in(&other));
            let share = of_one.iter().zip(&of_other).any(|(one, other)| *one && *other);
            let all = of_one.iter().zip(&of_other).all(|(one, other)| *one || !*other);
            // `keys()` has keys of up to two bytes; the spans may differ in longer ones only.
            prop_assert!(!share || one.overlaps(&other));
            prop_assert!(all || !one.covers(&other));
            prop_assert_eq!(one.overlaps(&other), other.overlaps(&one));
            prop_assert!(!one.covers(&other) || one.overlaps(&other));
        }
    }
}
