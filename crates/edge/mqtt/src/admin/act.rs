//! What operators do to clients: disconnect them, and change their subscriptions.

use std::time::Duration;

use bifrust_model::Qos;
use bifrust_plugin_api::{Access, Action, Answer};
use bifrust_session_dict::ConnectionRef;
use tokio::sync::oneshot;

use super::{Admin, Selection, Stopping};
use crate::chain::RoleVerdict;
use crate::client::Connected;
use crate::connection::ending::Ending;
use crate::id::ConnectionId;
use crate::operator::{Kick, SubscriptionChange, SubscriptionOutcome};
use crate::shard::Shard;

/// Time between two looks at a connection that is busy.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The work to end a connection, counted in slots.
const KICK_WORK: usize = 64;

impl Admin<'_> {
    /// Disconnects a client, and returns when the connection has left its session durably. Returns false if the
    /// connection had ended before.
    pub async fn kick_client(
        self,
        connection: ConnectionRef,
        kick: Kick,
    ) -> Result<bool, Stopping> {
        let kicked = self.visit_client(connection, move |shard, id| disconnect(shard, id, &kick));
        let was_connected = kicked.await? == Some(true);
        let is_leaving = |shard: &mut Shard, id| {
            shard
                .connections
                .get(id)
                .is_some_and(|it| it.phase.is_leaving())
        };
        while self.visit_client(connection, is_leaving).await? == Some(true) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(was_connected)
    }

    /// Whether a client with permissions of its own may publish to a topic. `None` if it has those of its user, or its
    /// connection has ended.
    pub async fn may_publish(
        self,
        connection: ConnectionRef,
        topic: String,
        qos: Qos,
    ) -> Result<Option<Answer<Access>>, Stopping> {
        let ask = move |shard: &mut Shard, id| {
            let session = shard.connections.session(id)?;
            let (topic, retain) = (topic.as_str(), false);
            let action = Action::Publish { topic, qos, retain };
            let services = &shard.cx.edge.services;
            (session.grant().is_some()).then(|| services.session_access(session, action))
        };
        Ok(self.visit_client(connection, ask).await?.flatten())
    }

    /// What the topic roles of a client say about publishing to a topic, and about subscribing to it.
    pub async fn role_verdicts(
        self,
        connection: ConnectionRef,
        topic: String,
        qos: Qos,
    ) -> Result<[Option<RoleVerdict>; 2], Stopping> {
        let ask = move |shard: &mut Shard, id| {
            let session = shard.connections.session(id)?;
            let (topic, retain) = (topic.as_str(), false);
            let actions = [
                Action::Publish { topic, qos, retain },
                Action::Subscribe { filter: topic, qos },
            ];
            let services = &shard.cx.edge.services;
            Some(actions.map(|it| services.role_verdict(&session.client, session.grant(), it)))
        };
        Ok(self
            .visit_client(connection, ask)
            .await?
            .flatten()
            .unwrap_or_default())
    }

    /// Disconnects the selected clients, and returns their number.
    pub async fn kick_clients(self, selection: Selection, kick: Kick) -> Result<u64, Stopping> {
        let search = self.search(
            (selection, kick, 0),
            |(selection, kick, count), shard, id| {
                if !shard
                    .connections
                    .session(id)
                    .is_some_and(|it| selection.has(it))
                {
                    return 0;
                }
                *count += u64::from(disconnect(shard, id, kick));
                KICK_WORK
            },
        );
        Ok(search.await?.2)
    }

    /// Changes a subscription of a connected client, with the checks and guarantees of its own packets. Waits while the
    /// session handles another change.
    pub async fn change_subscription(
        self,
        connection: ConnectionRef,
        change: SubscriptionChange,
    ) -> Result<SubscriptionOutcome, Stopping> {
        loop {
            let ((tell, told), change) = (oneshot::channel(), change.clone());
            let begin = move |shard: &mut Shard, id| {
                let is_free = shard.connections.session(id)?.filter_request.is_none();
                if is_free {
                    let tell = Box::new(move |outcome| {
                        let _ = tell.send(outcome); // The operator may no longer wait.
                    });
                    shard
                        .fanout()
                        .serve::<Connected>(id, |client| client.change_for_operator(change, tell));
                }
                Some(is_free)
            };
            match self.visit_client(connection, begin).await?.flatten() {
                None => return Ok(SubscriptionOutcome::Moved),
                Some(false) => tokio::time::sleep(LOOK_EVERY).await,
                // There is no answer if the connection ends meanwhile.
                Some(true) => return Ok(told.await.unwrap_or(SubscriptionOutcome::Unknown)),
            }
        }
    }
}

/// Returns whether the client was connected.
fn disconnect(shard: &mut Shard, id: ConnectionId, kick: &Kick) -> bool {
    shard.reader().read_last(id);
    let is_connected = shard.connections.session(id).is_some();
    if is_connected {
        shard.fanout().close(id, &Ending::by_operator(kick));
    }
    is_connected
}
