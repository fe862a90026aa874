//! The rows against three nodes, and the checks of the suite itself. The tests of the package `bifrust` run the rows
//! against one node.

mod faults;
mod nodes;
#[cfg(debug_assertions)]
mod planted;
mod table;
