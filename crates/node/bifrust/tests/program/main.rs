//! Commands of the built program.

mod config;
mod subscribe;
mod text;
