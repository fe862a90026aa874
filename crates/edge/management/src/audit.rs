//! The audit log: what an operation has changed, and the storage of its record.

pub mod notes;
pub mod records;
