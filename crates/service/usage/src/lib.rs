//! What each tenant uses, for quotas, metering and metrics.
//!
//! ```text
//! shards --connections, subscriptions, traffic--> Account <--sessions, queues, retained-- Stored <-- inbox, retain
//!                                                 |  ^  |
//!        quotas: has_room, reserve, take, spend --'  |  '--each second--> Ledger --> metering, metrics
//!                                                    '--Peers <--changes-- the Ledger of each other node
//! ```
//!
//! A tenant has an [`Account`] on a node while it uses something there or elsewhere in the cluster. Each node counts
//! its own connections, and the rows of the ranges that it leads. So the sum over all nodes counts everything once.
//!
//! This crate never answers a client, and never stores anything: the registry stores limits and metering records.

mod account;
mod churn;
mod largest;
mod last_hour;
mod ledger;
mod level;
mod rate;
mod statistics;
mod stored;
#[cfg(test)]
mod tests;
mod usage;

pub use account::{Account, NoRoom, Reservation};
pub use churn::Churn;
pub use largest::{OTHER_TENANTS, Shown};
pub use last_hour::{Activity, STEP, STEPS};
pub use ledger::exchange::{Changes, ChangesWanted, Peers};
pub use ledger::{Ledger, ROUND};
pub use level::{Level, Levels};
pub use statistics::{Latencies, Statistics};
pub use stored::{Counts, RangeRows, Stored};
pub use usage::{Exceeded, Usage};
