//! The rows against a real broker, and the checks of the suite itself.

mod faults;
mod nodes;
mod planted;
mod table;
mod v311;
mod v5;
