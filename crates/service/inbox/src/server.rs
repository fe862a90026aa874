//! The part of the service that runs beside the store, on the node that leads the range: tracks
//! online sessions, acts on the effects of commands, and runs scheduled tasks.

mod agenda;
mod awaited;
mod chores;
mod counting;
mod effects;
mod losses;
mod mender;
mod moves;
mod online;
mod others;
mod paced;
mod presence;
mod routes;
mod timer;
mod turns;
mod wills;

pub(crate) use agenda::{Agenda, Chore, Outcome};
pub(crate) use awaited::Awaited;
pub(crate) use chores::Chores;
pub(crate) use counting::count_effects;
pub(crate) use effects::{Hub, Pushes, Reporting};
pub(crate) use mender::Mender;
pub(crate) use online::Online;
pub use others::OtherNodes;
pub(crate) use paced::{AsOf, Paced};
pub(crate) use presence::Presence;
pub(crate) use routes::{RouteEnd, Routes, Tenants};
pub(crate) use timer::Timer;
pub(crate) use turns::Turns;
pub use wills::WillClaim;
