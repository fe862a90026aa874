//! What a node allows when nobody has turned on a switch. Each test runs on one node and on three.

use crate::sizes::start;

mod creation;
mod identity;
mod ids;
mod matrix;
mod network;
mod removal;
mod rules;
