//! Cargo needs a target in each package. `Cargo.toml` says what this package is for.

fn main() {}
