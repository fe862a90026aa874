//! Changes of routes that the range discards, because it has a change with a later stamp.

use bifrust_kv::{Ack, ExecuteError};
use bifrust_model::{Hlc, TenantNumber};
use bytes::Bytes;

use super::Dist;
use crate::schema::command::Command;
use crate::schema::reply::Reply;
use crate::{RouteError, Then};

impl Dist {
    /// Sends a change of the route under `key`. `done` gets the route's row, or an error if the change was discarded.
    ///
    /// A stamp that is far ahead of the cluster's time is from a wrong clock, so its change is older than this one. This one
    /// is then sent once more, with the stamp after that one.
    pub(super) fn send_change(
        &self,
        tenant: TenantNumber,
        key: Bytes,
        command: Command,
        ack: Ack,
        done: Then<Result<Option<Bytes>, RouteError>>,
    ) {
        let (dist, again_key, mut again) = (self.clone(), key.clone(), command.clone());
        let answered = move |reply: Result<Reply, ExecuteError>| {
            let newer = reply.as_ref().ok().and_then(|reply| reply.newer);
            let wrong = newer.filter(|newer| dist.0.stamps.clock.observe(*newer).is_err());
            let (Some(wrong), Command::PutInbox { stamp, .. } | Command::DropInbox { stamp, .. }) =
                (wrong, &mut again)
            else {
                return done(row_of(reply));
            };
            *stamp = Hlc(wrong.0.saturating_add(1));
            let answered = move |reply| done(row_of(reply));
            (dist.0.range).change(tenant, &again_key, again, ack, Box::new(answered));
        };
        (self.0.range).change(tenant, &key, command, ack, Box::new(answered));
    }
}

fn row_of(reply: Result<Reply, ExecuteError>) -> Result<Option<Bytes>, RouteError> {
    let Reply { row, newer } = reply?;
    if newer.is_some() {
        return Err(RouteError::Late);
    }
    Ok(row)
}
