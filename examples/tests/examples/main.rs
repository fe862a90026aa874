//! The examples, run as their readers would.

mod embed;
