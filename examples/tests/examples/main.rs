//! The examples, run as their readers would.

mod consumer;
mod embed;
