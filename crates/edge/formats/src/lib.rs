//! The formats in which operators and the broker exchange data. This crate reads, checks and writes them. It performs no
//! I/O and changes nothing in the broker.
//!
//! | Module | Format |
//! |---|---|
//! | [`user_table`] | users as CSV or JSON, for imports and exports |
//! | [`foreign_file`] | the files of other brokers that need a conversion first |
//! | [`declared_state`], [`difference`] | the document of `bifrust apply`, and the description of a change |
//! | [`types`], [`paging`] | the JSON of the management API and of `--json` |
//! | [`fields`], [`plans`], [`binding`] | the checked names and values that these formats share |
//! | [`room`], [`packed`], [`lazy`] | what keeps large files within the memory of a node |

mod amounts;
pub mod binding;
pub mod declared_state;
pub mod difference;
pub mod fields;
pub mod foreign_file;
#[doc(hidden)]
pub mod fuzz;
pub mod lazy;
pub mod packed;
pub mod paging;
pub mod plans;
pub mod room;
pub mod types;
pub mod user_table;
