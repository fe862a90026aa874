//! The disk that loses unsynced writes, and the storage engines on it.

mod cuts;
mod durability;
