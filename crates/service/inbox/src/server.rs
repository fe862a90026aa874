//! The part of the service that runs beside the store, on the node that leads the range: tracks
//! online sessions, acts on the effects of commands, and runs scheduled tasks.

mod awaited;
mod counting;
mod effects;
mod eviction;
mod forget;
mod full;

mod groups;
mod leads;
mod long_queues;
mod loss_marks;
mod losses;
mod moves;
mod online;
mod others;
mod outlook;
mod overflows;
mod presence;
mod purge;
mod room;
mod room_watch;
mod route_limit;
mod route_lock;
mod route_repair;
mod routes;
mod schedule;
mod tasks;
mod timer;
mod waiting;
mod wills;

pub(crate) use awaited::Awaited;

pub(crate) use counting::count_effects;
pub(crate) use effects::{Hub, Pushes, Reporting};
pub use groups::{BACKLOG_STEP_MS, BACKLOG_STEPS};
pub(crate) use groups::{Groups, lane_hash};
pub(crate) use leads::Leads;
pub(crate) use online::Online;
pub use others::OtherNodes;
pub(crate) use outlook::Outlook;
pub use overflows::FullQueue;
pub(crate) use presence::Presence;
pub use room_watch::RoomWarnings;
pub(crate) use route_limit::{AsOf, RouteLimit};
pub(crate) use route_lock::RouteLocks;
pub(crate) use route_repair::RouteRepair;
pub(crate) use routes::{RouteEnd, Routes, Tenants};
pub(crate) use schedule::{Outcome, Schedule, Task};
pub(crate) use tasks::Tasks;
pub(crate) use timer::Timer;
pub use wills::WillClaim;
