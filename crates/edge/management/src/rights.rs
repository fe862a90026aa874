//! The topic rights that result from users and roles, and what a change would do to them.
//!
//! ```text
//! roles of a tenant -> Policy --with a user--> Subject -> listing
//! changes -> Comparison: a Subject before and after, for each user -> topics -> sessions -> RightsEffect
//! ```
//!
//! No rule is interpreted here. The code that checks real clients is asked about a sample topic for each filter that a
//! rule names, so the answers cannot differ from the broker's.

mod binding;
mod comparison;
mod joining;
mod listing;
mod policy;
mod preview;
mod sessions;
mod warnings;

pub use self::binding::Bindings;
pub use self::comparison::Users;
pub use self::listing::rights_of;
pub use self::preview::{CHANGES_MAX, Preview, may_change_rights};
pub use self::warnings::{role_warnings, user_warnings};
