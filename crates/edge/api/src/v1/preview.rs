//! What the operations share that show the effect of a change on rights.

use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::broker::Broker;
use bifrust_management::rights::{Preview, Users};
use bifrust_registry::Change;

use super::search;
use crate::budget::Turns;
use crate::problem::Problem;
use crate::types::RightsEffect;

/// The rights of all users of a tenant can take a core for seconds.
pub(super) static COMPARING: Turns = Turns::new("compare rights");

/// The effect of changes of users and roles.
pub(super) async fn effect_of(
    broker: &Broker,
    caller: &Caller,
    changes: Vec<Change>,
) -> Result<RightsEffect, Problem> {
    let _turn = search::turn(caller, true).await?;
    let users = Users::of(broker);
    let preview = COMPARING.run(Holder::of(caller), move || Preview::new(&users, changes));
    Ok(preview.await?.with_clients(broker).await)
}

/// Stands in for an effect that the node was too busy to compute.
pub(super) fn unknown_effect() -> RightsEffect {
    RightsEffect {
        warnings: vec!["the effect on rights is unknown, because the node is busy".to_owned()],
        needs_confirmation: true,
        ..RightsEffect::default()
    }
}

/// `None` if there is nothing to tell.
pub(super) fn unless_empty(effect: RightsEffect) -> Option<RightsEffect> {
    (effect != RightsEffect::default()).then_some(effect)
}
