//! Formats of rows, log entries, and messages between nodes, with one file per kind of record.
//!
//! Key of a route: tenant (8 bytes), filter levels, kind (plain, share, oshare), receiver.

pub(crate) mod answer;
pub(crate) mod command;
pub(crate) mod inbox_route;
pub(crate) mod live_route;
pub(crate) mod query;
pub(crate) mod removal;
pub(crate) mod reply;
pub(crate) mod route_key;
pub(crate) mod route_value;
