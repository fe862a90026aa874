//! Who asks for an operation: API keys, local administrators, and logins to the console.

pub mod caller;
pub mod holder;
pub mod login;
