//! Rows that nodes announce.

use super::*;

impl World {
    /// Makes a node write a topology row.
    pub fn put_row(&mut self, node: usize, name: &str, value: &str) -> Result<(), Violation> {
        let key = row_key(RowKind::Topology, name);
        self.write(node, key, Some(Bytes::copy_from_slice(value.as_bytes())))
    }

    /// Makes a node remove a topology row.
    pub fn remove_row(&mut self, node: usize, name: &str) -> Result<(), Violation> {
        self.write(node, row_key(RowKind::Topology, name), None)
    }

    pub(super) fn write_something(&mut self) -> Result<(), Violation> {
        if self.now < self.plan.calm {
            let next = self
                .plan
                .writes_every
                .mul_f64(self.rng.random_range(0.1..2.0));
            self.plan_at(self.now + next, Happening::Write);
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let row = self.rng.random_range(0..6u8);
        let key = match row {
            0 | 1 => row_key(RowKind::Topology, &format!("{row}/dist")),
            2 => row_key(RowKind::Load, "busy"),
            row => row_key(RowKind::Topology, &row.to_string()),
        };
        let is_removal = self.rng.random_bool(0.3);
        let value = Bytes::from(self.rng.random_range(0..100u8).to_string());
        self.write(node, key, (!is_removal).then_some(value))
    }

    pub(super) fn write(
        &mut self,
        node: usize,
        key: RowKey,
        value: Option<Bytes>,
    ) -> Result<(), Violation> {
        if self.nodes[node].core.is_none() {
            return Ok(());
        }
        self.checks
            .wrote(self.nodes[node].start(), &key, value.clone());
        self.with(node, |core, now, effects| match value {
            Some(value) => (core.put_row(now, key, value, effects)).expect("far from its bounds"),
            None => core.remove_row(now, key, effects),
        })
    }
}

pub(super) fn row_key(kind: RowKind, name: &str) -> RowKey {
    RowKey {
        kind,
        name: RowName::new(name).expect("short"),
    }
}
