//! The node as a library.

mod node;
mod released_types;
