//! Routes in the order of their keys, written one after the other.
//!
//! The levels of a filter are stored without the bytes that they share with the filter before. The
//! rest of the key, which names the receiver, and the value are stored only where they differ from
//! those before. All numbers are varints.
//!
//! ```text
//! shared bytes | length, other bytes of the levels | length, rest of the key, value
//!                                                    or 1, value: same rest as before
//!                                                    or 0: same rest and value
//! ```

use prost::encoding::{decode_varint, encode_varint};
use smallvec::SmallVec;

const SAME: u64 = 0;
const OTHER_VALUE: u64 = 1;

/// A route: the levels of its filter, the rest of its key, which has at least two bytes, and its packed
/// value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route<'r> {
    pub(super) levels: &'r [u8],
    pub(super) end: &'r [u8],
    pub(super) value: u64,
}

impl Route<'_> {
    /// The levels and the rest, in key order.
    pub(super) fn key(&self) -> (&[u8], &[u8]) {
        (self.levels, self.end)
    }
}

/// Writes a block.
#[derive(Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    /// Levels and rest of the key of the route written last.
    levels: SmallVec<u8, 128>,
    end: SmallVec<u8, 64>,
    value: u64,
}

impl Writer {
    /// Adds a route, whose key is above all others in the block.
    pub(super) fn push(&mut self, route: Route<'_>) {
        let reused = common(&self.levels, route.levels);
        let (_, other) = route.levels.split_at(reused);
        encode_varint(reused as u64, &mut self.bytes);
        push_bytes(&mut self.bytes, other);
        self.levels.truncate(reused);
        self.levels.extend_from_slice_copy(other);
        if *self.end != *route.end {
            push_bytes(&mut self.bytes, route.end);
            self.end.clear();
            self.end.extend_from_slice_copy(route.end);
        } else if self.value != route.value {
            encode_varint(OTHER_VALUE, &mut self.bytes);
        } else {
            return encode_varint(SAME, &mut self.bytes);
        }
        encode_varint(route.value, &mut self.bytes);
        self.value = route.value;
    }

    /// Returns the finished block and begins the next one.
    pub(super) fn take(&mut self) -> Box<[u8]> {
        let block = self.bytes.as_slice().into();
        self.bytes.clear();
        self.levels.clear();
        self.end.clear();
        block
    }
}

/// A copy of the block in which the route with this key has `value`, or is missing if that is `None`. Only the route
/// and the one after it are encoded; the bytes of the others stay as they are.
pub(super) fn changed(block: &[u8], levels: &[u8], end: &[u8], value: Option<u64>) -> Box<[u8]> {
    let mut reader = Reader::default();
    reader.open(block);
    // Bytes that the last lower route and `levels` have in common, as in `Reader::advance_to`.
    let mut same = 0;
    let ((rest, lower_end, lower_value), mut has_higher) = loop {
        let before = (reader.rest.len(), reader.end, reader.value);
        let Some((reused, other)) = reader.read() else {
            break (before, false);
        };
        if reused > same {
            continue;
        }
        let (start, wanted) = levels.split_at(reused);
        if reused < same || (other, reader.end) >= (wanted, end) {
            reader.levels.extend_from_slice_copy(start);
            reader.levels.extend_from_slice_copy(other);
            break (before, true);
        }
        same += common(other, wanted);
    };
    if has_higher && reader.route().key() == (levels, end) {
        has_higher = reader.advance();
    }
    // No higher route shares more than `same` bytes with the last lower one, so the writer needs no more of it.
    let mut writer = Writer {
        bytes: Vec::with_capacity(2 * (levels.len() + end.len())),
        levels: levels[..same].into(),
        end: lower_end.into(),
        value: lower_value,
    };
    if let Some(value) = value {
        writer.push(Route { levels, end, value });
    }
    if has_higher {
        writer.push(reader.route());
    }
    let lower = &block[..block.len() - rest];
    [lower, &writer.bytes, reader.rest].concat().into()
}

/// A copy of the block with these routes, which are in the order of their keys. They replace those with the same keys.
pub(super) fn merged(block: &[u8], routes: &[Route<'_>]) -> Box<[u8]> {
    let (mut writer, mut reader) = (Writer::default(), Reader::default());
    writer.bytes.reserve(2 * block.len());
    reader.open(block);
    let mut has_old = reader.advance();
    for route in routes {
        while has_old && reader.route().key() <= route.key() {
            if reader.route().key() != route.key() {
                writer.push(reader.route());
            }
            has_old = reader.advance();
        }
        writer.push(*route);
    }
    while has_old {
        writer.push(reader.route());
        has_old = reader.advance();
    }
    writer.take()
}

fn push_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, to);
    to.extend_from_slice(bytes);
}

/// Number of equal bytes at the start.
pub(crate) fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Reads a block, route by route.
#[derive(Default)]
pub(super) struct Reader<'b> {
    rest: &'b [u8],
    levels: SmallVec<u8, 128>,
    end: &'b [u8],
    value: u64,
}

impl<'b> Reader<'b> {
    /// Reads another block from its start.
    pub(super) fn open(&mut self, block: &'b [u8]) {
        self.rest = block;
        self.levels.clear();
        self.end = &[];
    }

    /// Moves to the next route. Returns false at the end of the block.
    pub(super) fn advance(&mut self) -> bool {
        let Some((reused, other)) = self.read() else {
            return false;
        };
        self.levels.truncate(reused);
        self.levels.extend_from_slice_copy(other);
        true
    }

    /// Moves from a route below `levels`, or from the start, to the next one that is not. Returns
    /// false at the end of the block.
    pub(super) fn advance_to(&mut self, levels: &[u8]) -> bool {
        // Bytes that the latest route and `levels` have in common.
        let mut same = common(&self.levels, levels);
        while let Some((reused, other)) = self.read() {
            // With more shared bytes, the route differs from `levels` where the one before did, and is
            // below them too. With fewer, it is above the one before at a byte that this one had in
            // common with `levels`.
            if reused > same {
                continue;
            }
            let (before, wanted) = levels.split_at(reused);
            let more = common(other, wanted);
            if reused < same || other.get(more) >= wanted.get(more) {
                self.levels.clear();
                self.levels.extend_from_slice_copy(before);
                self.levels.extend_from_slice_copy(other);
                return true;
            }
            same += more;
        }
        false
    }

    /// Reads a route. Returns how many bytes of its levels are those of the route before, and the
    /// others.
    #[inline(always)]
    fn read(&mut self) -> Option<(usize, &'b [u8])> {
        let reused = self.number()? as usize;
        let length = self.number()? as usize;
        let other = self.bytes(length)?;
        match self.number()? {
            SAME => return Some((reused, other)),
            OTHER_VALUE => {}
            length => self.end = self.bytes(length as usize)?,
        }
        self.value = self.number()?;
        Some((reused, other))
    }

    /// The current route.
    pub(super) fn route(&self) -> Route<'_> {
        Route {
            levels: &self.levels,
            end: self.end,
            value: self.value,
        }
    }

    /// Most numbers are a single byte.
    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        let (first, rest) = self.rest.split_first()?;
        if *first < 0x80 {
            self.rest = rest;
            return Some(u64::from(*first));
        }
        decode_varint(&mut self.rest).ok()
    }

    #[inline(always)]
    fn bytes(&mut self, length: usize) -> Option<&'b [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_changed_block_equals_one_that_is_written_anew(
            changes in vec((vec(0..2u8, 0..5), vec(0..2u8, 2), prop::option::of(126..130u64)), 0..80),
        ) {
            let (mut block, mut model) = (Box::default(), BTreeMap::new());
            for (levels, end, value) in changes {
                block = changed(&block, &levels, &end, value);
                match value {
                    Some(value) => model.insert((levels, end), value),
                    None => model.remove(&(levels, end)),
                };
                let mut writer = Writer::default();
                for ((levels, end), value) in &model {
                    writer.push(Route { levels, end, value: *value });
                }
                prop_assert_eq!(&block, &writer.take());
            }
        }
    }
}
