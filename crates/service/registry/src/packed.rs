//! Changes that wait in memory, encoded as in a command. That takes a fifth of the memory of a [`Change`].

use prost::Message as _;

use crate::schema::command::{self, ChangeRecord};
use crate::{CHANGES_MAX, Change};

/// A part is full with this many changes, or at this size.
const PART_CHANGES: usize = 5 * CHANGES_MAX;
const PART_BYTES: usize = 256 << 10;

/// Any number of changes, in order.
#[derive(Default)]
pub struct PackedChanges {
    /// The number of changes in each part, and their records.
    parts: Vec<(usize, Vec<u8>)>,
}

impl PackedChanges {
    /// Adds a change whose items are of its target's kind.
    pub fn push(&mut self, change: &Change) {
        let record = command::change_record(change).encode_length_delimited_to_vec();
        match self.parts.last_mut() {
            Some((count, bytes)) if *count < PART_CHANGES && bytes.len() < PART_BYTES => {
                *count += 1;
                bytes.extend(record);
            }
            full => {
                full.into_iter().for_each(|it| it.1.shrink_to_fit());
                self.parts.push((1, record));
            }
        }
    }

    /// Adds these changes at the end.
    pub fn append(&mut self, later: Self) {
        self.parts.extend(later.parts);
    }

    /// The changes, in parts that are small enough to be unpacked.
    pub fn parts(&self) -> impl Iterator<Item = Vec<Change>> {
        self.parts.iter().map(unpack)
    }

    /// Like [`Self::parts`], and frees each part that was read.
    pub fn into_parts(self) -> impl Iterator<Item = Vec<Change>> {
        self.parts.into_iter().map(|part| unpack(&part))
    }
}

fn unpack((count, bytes): &(usize, Vec<u8>)) -> Vec<Change> {
    let mut rest = &bytes[..];
    let mut next = || command::change(ChangeRecord::decode_length_delimited(&mut rest).ok()?).ok();
    Vec::from_iter((0..*count).map(|_| next().expect("`push` has encoded a valid change")))
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;

    #[test]
    fn changes_come_back_in_order_and_in_bounded_parts() {
        let name = |number: usize| TenantName::new(&format!("t{number}")).unwrap();
        let all = Vec::from_iter((0..=PART_CHANGES).map(|it| Change::new_tenant(&name(it))));
        let mut packed = PackedChanges::default();
        all.iter().for_each(|it| packed.push(it));
        let lengths = Vec::from_iter(packed.parts().map(|it| it.len()));
        assert_eq!(lengths, [PART_CHANGES, 1]);
        assert_eq!(Vec::from_iter(packed.into_parts().flatten()), all);
    }
}
