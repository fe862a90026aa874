//! The metrics of a node and of its tenants.

pub mod groups;
pub(crate) mod logins;
pub mod meters;
pub mod process;
mod registry;
pub mod scrape;
pub mod text;
pub mod usage;
pub mod values;
