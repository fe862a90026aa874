//! Formats of rows, log entries, and messages between nodes, with one file per kind of record. Keys
//! begin with a kind byte.

mod answer;
pub(crate) mod audit;
pub(crate) mod command;
pub(crate) mod history;
pub(crate) mod item;
pub(crate) mod maintenance;
pub(crate) mod metering;
mod query;
mod reply;
pub(crate) mod rollback;
pub(crate) mod sequence;
pub(crate) mod tenant;

/// Kind bytes, the first byte of each key.
const TENANT: u8 = 1;
const SEQUENCE: u8 = 2;
const ITEM: u8 = 3;
const HISTORY: u8 = 4;
const SIZE: u8 = 5;
const COUNT: u8 = 6;
const HOST: u8 = 7;
const METERED: u8 = 16;
const REPORTER: u8 = 17;
const PRUNED: u8 = 18;
const MAINTENANCE: u8 = 32;
const ROLLBACK: u8 = 33;
const AUDIT: u8 = 48;
