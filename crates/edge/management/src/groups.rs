//! Declares, reads and deletes the groups of tenants.

mod concerns;
mod declaration;
pub mod figures;

use std::time::Duration;

use bifrust_inbox::{Declaration, GroupError, GroupQueue, Then};
use bifrust_model::{TenantNumber, TopicFilter};

pub(crate) use self::concerns::listed;
pub use self::concerns::{Concern, IF_FULL, concerns};
pub use self::declaration::{
    Ceiling, check_joinable, check_partitions, declaration_of, fields_of, group_filter,
    takes_more_disk,
};
use crate::broker::Broker;
use crate::error::{Error, ErrorKind};
use crate::outage::{self, answer};

/// A change can take several commands, in the ranges of sessions and of routes.
const WITHIN: Duration = Duration::from_secs(25);

/// Calls the inbox service about one group.
pub async fn call<T: Send + 'static>(
    filter: &TopicFilter,
    begin: impl FnOnce(Then<Result<T, GroupError>>),
) -> Result<T, Error> {
    let result = answer(outage::DELIVERY, WITHIN, begin).await;
    result
        .unwrap_or(Err(GroupError::Unavailable))
        .map_err(|error| {
            let filter = filter.as_str();
            match error {
                GroupError::NoQueue => Error::not_found(format!(
                    "the tenant has no group {filter:?} that is declared or has a persistent member"
                )),
                GroupError::Invalid => Error::invalid(format!("{filter:?}: {error}")),
                GroupError::Conflict | GroupError::NoHistory => {
                    Error::conflict(format!("{filter:?}: {error}"))
                }
                GroupError::Unavailable => Error::unavailable(format!("{filter:?}: {error}")),
            }
        })
}

/// The warnings for a declaration that would shrink the group's queue.
pub async fn shrink_warnings(
    broker: &Broker,
    tenant: TenantNumber,
    filter: &TopicFilter,
    new: &Declaration,
) -> Result<Vec<String>, Error> {
    let inbox = &broker.services.inbox;
    match call(filter, |done| inbox.group(tenant, filter.clone(), done)).await {
        Ok(state) => {
            let mut warnings = declaration::limit_warnings(&state.declaration, &state.size, new);
            warnings.extend(
                state
                    .history
                    .and_then(|it| declaration::history_warning(&state.declaration, &it, new)),
            );
            Ok(warnings)
        }
        Err(error) if matches!(error.kind, ErrorKind::NotFound) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The groups with a queue of a tenant or of all tenants, in the order of their filters.
pub async fn list(broker: &Broker, tenant: Option<TenantNumber>) -> Result<Vec<GroupQueue>, Error> {
    let listed = answer(outage::SESSIONS, WITHIN, |done| {
        broker.services.inbox.group_queues(tenant, done)
    })
    .await;
    let mut groups = listed
        .and_then(Result::ok)
        .ok_or_else(|| Error::unavailable("the groups cannot be read now; try again"))?;
    groups.sort_by(|one, other| one.filter.as_str().cmp(other.filter.as_str()));
    Ok(groups)
}
