//! Counts the connections of each user, in tenants with the setting `MaxUserConnections`.
//!
//! A new connection is counted on its own node first, and then asks all nodes. So two connections that arrive at once on
//! two nodes see each other. Both may then be refused, but never both accepted beyond the limit.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bifrust_model::{ClientId, SessionKey, TenantNumber};
use bifrust_plugin_api::{Answer, Later};
use parking_lot::{Mutex, MutexGuard};

/// Sums [`UserConnections::count_here`] over all nodes that answer in time.
pub type CountEverywhere = dyn Fn(SessionKey, Arc<str>) -> Later<usize> + Send + Sync;

/// For each user, its client ids with the number of their connections. A client has two while it takes its session over.
type Clients = HashMap<(TenantNumber, Arc<str>), HashMap<ClientId, usize>>;

/// The counted connections of this node. Clones share them.
#[derive(Clone, Default)]
pub struct UserConnections(Arc<Inner>);

#[derive(Default)]
struct Inner {
    clients: Mutex<Clients>,
    everywhere: OnceLock<Box<CountEverywhere>>,
}

/// A connection counts until this is dropped.
pub(crate) struct CountedConnection {
    table: UserConnections,
    user: (TenantNumber, Arc<str>),
    client: ClientId,
}

impl UserConnections {
    /// Sets how the nodes of a cluster are asked. Further calls have no effect.
    pub fn share(&self, everywhere: Box<CountEverywhere>) {
        self.0.everywhere.get_or_init(|| everywhere);
    }

    /// The number of the user's clients on this node, without the client of `session`, which a new connection replaces.
    pub fn count_here(&self, session: &SessionKey, user: Arc<str>) -> usize {
        let clients = self.lock();
        (clients.get(&(session.tenant, user))).map_or(0, |it| {
            it.len() - usize::from(it.contains_key(&session.client))
        })
    }

    /// Like [`Self::count_here`], for the whole cluster.
    pub(crate) fn count(&self, session: SessionKey, user: Arc<str>) -> Answer<usize> {
        match self.0.everywhere.get() {
            Some(everywhere) => Answer::Later(everywhere(session, user)),
            None => Answer::Now(self.count_here(&session, user)),
        }
    }

    pub(crate) fn add(&self, session: SessionKey, user: Arc<str>) -> CountedConnection {
        let (user, client) = ((session.tenant, user), session.client);
        *(self
            .lock()
            .entry(user.clone())
            .or_default()
            .entry(client.clone()))
        .or_default() += 1;
        CountedConnection {
            table: self.clone(),
            user,
            client,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.0.clients.lock()
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut users = self.table.lock();
        let Some(clients) = users.get_mut(&self.user) else {
            return;
        };
        if let Some((client, count @ 2..)) = clients.remove_entry(&self.client) {
            clients.insert(client, count - 1);
        }
        if clients.is_empty() {
            users.remove(&self.user);
        }
    }
}
