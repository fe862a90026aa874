//! Text that people write and read, for both programs: files as editors save them, mistakes in a config, sizes, times
//! and durations, and special characters in what others have chosen. This crate performs no I/O.

pub mod brief;
pub mod escape;
pub mod json;
pub mod problem;
pub mod search;
pub mod suggest;
pub mod text_file;
pub mod time;
pub mod units;
