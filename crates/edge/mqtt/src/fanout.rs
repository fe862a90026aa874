//! The only code that touches two connections.

mod broadcast;
mod close;
mod deliver;
mod groups;
pub(crate) mod repeats;
mod routes;
pub(crate) mod series;
mod shortcut;
pub(crate) mod unreached;
