//! Ends the transient sessions that may have missed acknowledged messages of another node. Their clients then know that
//! they start without their session (guarantee C1).

use std::sync::Arc;

use bifrust_channel::debts::Missed;
use bifrust_model::{EventKind, Hlc, Qos};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_planted::planted;
use bifrust_planted::ranges::Fault as ClusterFault;

use super::Admin;
use crate::client::Connected;
use crate::connection::ending::Ending;
use crate::session::Session;
use crate::shard::Shard;

const WHY: &str = "the session may have missed messages of QoS 1 or 2, which another node could not pass to this one";

impl Admin<'_> {
    /// Ends the sessions that a notice of another node concerns.
    pub fn end_sessions(self, missed: Missed) {
        if planted(ClusterFault::NoticesIgnored) {
            return;
        }
        let missed = Arc::new(missed);
        for shard in 0..self.mailboxes.shards() {
            let missed = missed.clone();
            self.mailboxes
                .post(shard, Shard::visit(move |shard| end_missed(shard, &missed)));
        }
    }
}

fn end_missed(shard: &mut Shard, missed: &Missed) {
    for id in shard.connections.ids() {
        if (shard.connections.session(id)).is_some_and(|session| may_have_missed(session, missed)) {
            let ending = Ending::of(EventKind::ServerBusy, ReasonCode::SERVER_BUSY, WHY);
            if let Some(mut client) = shard.fanout().client::<Connected>(id) {
                client.close_later(ending);
            }
        }
    }
}

/// Persistent sessions read their messages from their queues, and those of groups go to other members.
fn may_have_missed(session: &Session, missed: &Missed) -> bool {
    // The epoch of a transient session is the stamp of its CONNECT.
    let (tenant, began) = (session.tenant.number, Hlc(session.epoch));
    session.persistent.is_none()
        && (session.subscriptions.all().iter())
            .filter(|it| it.options.qos != Qos::AtMostOnce && !it.filter.is_shared())
            .any(|it| missed.concerns(tenant, began, &it.filter))
}
