//! What each tenant uses, for quotas, metering and metrics.
//!
//! ```text
//! shards --connections, subscriptions, traffic--> Account <--sessions, queues, retained-- Stored <-- inbox, retain
//!                                                 |  ^  |                                   |
//!        quotas: has_room, reserve, take, spend --'  |  '--each second--> Ledger <----------'
//!                                                    |                      '--> metering, metrics
//!                                                    '--Exchange <--levels-- the Ledger of each other node
//! ```
//!
//! Each node counts its own connections, and the rows of the ranges that it leads. So the sum over all nodes counts
//! everything once. A tenant has an [`Account`] on a node only while it is active there, and the account follows the other
//! nodes' levels only if a quota or the API needs them. A tenant that only stores data costs no work between two hours.
//!
//! This crate never answers a client, and never stores anything: the registry stores limits and metering records.

mod account;
mod churn;
mod exchange;
mod largest;
mod last_hour;
mod ledger;
mod level;
mod rate;
mod spans;
mod statistics;
mod stored;
mod stored_use;
mod table;
#[cfg(test)]
mod tests;
mod totals;
mod usage;

pub use account::{Account, NoRoom, Reservation};
pub use churn::Churn;
pub use exchange::by_tenant::{ASKED_MAX, LevelsWanted, NodeLevels};
pub use exchange::{Exchange, POLL_EVERY};
pub use largest::{OTHER_TENANTS, Shown};
pub use last_hour::{Activity, STEP, STEPS};
pub use ledger::unreported::REPORT_EVERY;
pub use ledger::{Ledger, ROUND};
pub use level::{Level, Levels};
pub use spans::Service;
pub use statistics::{Latencies, Statistics};
pub use stored::{Counts, RangeRows, Stored};
pub use usage::{Exceeded, Usage};
