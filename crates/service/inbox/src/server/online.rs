//! Keeps in memory which connection owns which session, for work that needs no rows: direct
//! delivery of QoS 0 messages, reading pages of the queue, and tracking what clients have released.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

use ahash::RandomState;
use bifrust_dist::RoutingKey;
use bifrust_model::{ClientId, NodeRef, SessionKey, TenantNumber};
use bifrust_session_dict::ConnectionRef;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::SessionRanges;
use crate::store::{Named, Ownership};

/// Number of separately locked parts.
const SHARDS: usize = 64;

/// Connections of persistent sessions, and of transient sessions with a will.
#[derive(Debug)]
pub(crate) struct Online {
    shards: [Mutex<HashMap<SessionKey, Entry, RandomState>>; SHARDS],
    hasher: RandomState,
    /// Only messages from the node that leads the range overtake its reply.
    early: Mutex<HashMap<SessionKey, Early, RandomState>>,
    /// Number of changes of the leader, as far as this node knows.
    changes: AtomicU64,
}

/// What was pushed to a connection before this node knew it.
#[derive(Clone, Copy, Debug, Default)]
struct Early {
    epoch: u64,
    /// The number after the last durable entry.
    next: u64,
    must_close: bool,
}

/// Maximum number of sessions with such pushes. Those of connections that have failed are dropped with all others.
const EARLY_MAX: usize = 65_536;

#[derive(Debug)]
struct Entry {
    epoch: u64,
    /// When the connection first tried to leave the session.
    left_ms: Option<NonZeroU64>,
    /// `None` for a transient session, which is only here because of its will.
    durable: Option<Durable>,
}

#[derive(Debug)]
struct Durable {
    incarnation: u64,
    owner: ConnectionRef,
    /// Entries below this number are durable and may be sent.
    durable_next: u64,
    sent_before: u64,
    /// The client has released all inbound generations below this one.
    floor: u64,
    /// After a change of the leader: its number. What the old leader has pushed last may be lost, so the queue may
    /// have entries from `durable_next` on.
    may_lack: Option<u64>,
    /// Whether the connection has to end, because its session was marked.
    must_close: bool,
}

/// The state of a session as its connection needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionState {
    pub(crate) incarnation: u64,
    pub(crate) durable_next: u64,
    pub(crate) sent_before: u64,
    pub(crate) may_lack: Option<u64>,
}

impl Online {
    pub(crate) fn new() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::default()),
            hasher: RandomState::new(),
            early: Mutex::default(),
            changes: AtomicU64::new(0),
        }
    }

    /// Records that another node leads these sessions. Returns the connections on this node that have to read their
    /// queues, with their epochs.
    pub(crate) fn change_leader(
        &self,
        this: &NodeRef,
        sessions: &SessionRanges,
    ) -> Vec<(ConnectionRef, u64)> {
        let change = self.changes.fetch_add(1, Ordering::Relaxed);
        let mut connections = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            for (_, entry) in shard.iter_mut().filter(|(key, _)| sessions.contains(key)) {
                let durable = entry.durable.as_mut();
                if let Some(durable) = durable.filter(|durable| durable.owner.node == *this) {
                    durable.may_lack = Some(change);
                    connections.push((durable.owner, entry.epoch));
                }
            }
        }
        // Not in the order of a random hash, so that a simulation repeats itself.
        connections.sort_unstable_by_key(|(owner, _)| (owner.shard, owner.slot, owner.generation));
        connections
    }

    /// Records that the connection has read its queue to the end after this change of the leader.
    pub(crate) fn has_caught_up(&self, session: &SessionKey, epoch: u64, change: u64) {
        let mut shard = self.shard(named(session));
        let entry = shard.get_mut(session).filter(|entry| entry.epoch == epoch);
        if let Some(durable) = entry.and_then(|entry| entry.durable.as_mut()) {
            durable.may_lack.take_if(|of| *of == change);
        }
    }

    fn note_early(&self, session: &SessionKey, epoch: u64, note: impl FnOnce(&mut Early)) {
        let mut all = self.early.lock();
        if all.len() >= EARLY_MAX {
            all.clear();
        }
        let early = all.entry(session.clone()).or_default();
        if early.epoch != epoch {
            *early = Early {
                epoch,
                ..Early::default()
            };
        }
        note(early);
    }

    /// Records the owner of a persistent session. Called twice per connect, for the effect and for
    /// the reply. Returns true if the session was not recorded as persistent before.
    pub(crate) fn attach(&self, ownership: &Ownership) -> bool {
        let session = &ownership.session;
        let mut shard = self.shard(named(session));
        let before = shard.get(session).map_or(0, |entry| entry.epoch);
        if before >= ownership.epoch {
            return false;
        }
        let early = self.early.lock().remove(session);
        let early = (early.filter(|it| it.epoch == ownership.epoch)).unwrap_or_default();
        let durable = Durable {
            incarnation: ownership.incarnation,
            owner: ownership.owner,
            durable_next: ownership.next_seq.max(early.next),
            sent_before: ownership.sent_before,
            floor: ownership.floor,
            may_lack: None,
            must_close: early.must_close,
        };
        let entry = Entry {
            epoch: ownership.epoch,
            left_ms: None,
            durable: Some(durable),
        };
        let replaced = shard.insert(session.clone(), entry);
        replaced.is_none_or(|entry| entry.durable.is_none())
    }

    /// Records a transient session with a will.
    pub(crate) fn attach_transient(&self, session: SessionKey, epoch: u64) {
        let entry = Entry {
            epoch,
            left_ms: None,
            durable: None,
        };
        self.shard(named(&session)).insert(session, entry);
    }

    /// Whether the session has a connection here.
    pub(crate) fn contains(&self, session: &SessionKey) -> bool {
        self.shard(named(session)).contains_key(session)
    }

    /// Records that the connection is about to leave the session. From now on no message bypasses
    /// the queue. Returns the time of the first call if this one repeats it.
    pub(crate) fn leave(&self, session: &SessionKey, epoch: u64, now_ms: u64) -> Option<u64> {
        let mut shard = self.shard(named(session));
        let entry = shard
            .get_mut(session)
            .filter(|entry| entry.epoch == epoch)?;
        let first_ms = entry.left_ms;
        entry.left_ms = first_ms.or_else(|| NonZeroU64::new(now_ms.max(1)));
        first_ms.map(NonZeroU64::get)
    }

    /// Removes a connection that has left its session. Returns true if the session is persistent.
    pub(crate) fn remove(&self, session: &SessionKey, epoch: u64) -> bool {
        let mut shard = self.shard(named(session));
        if shard.get(session).is_none_or(|entry| entry.epoch != epoch) {
            return false;
        }
        let removed = shard.remove(session);
        removed.is_some_and(|entry| entry.durable.is_some())
    }

    /// The connection that gets a message for this session without queueing.
    pub(crate) fn receiver(
        &self,
        tenant: TenantNumber,
        client: &ClientId,
        incarnation: u64,
    ) -> Option<(ConnectionRef, u64)> {
        let named = Named { tenant, client };
        let shard = self.shard(named);
        let entry = shard.get(&named).filter(|entry| entry.left_ms.is_none())?;
        let durable = entry.durable.as_ref()?;
        (durable.incarnation == incarnation).then_some((durable.owner, entry.epoch))
    }

    /// Records that all entries below `next` are durable.
    pub(crate) fn note_durable(&self, session: &SessionKey, epoch: u64, next: u64) {
        let mut shard = self.shard(named(session));
        let entry = shard.get_mut(session).filter(|entry| entry.epoch == epoch);
        if let Some(durable) = entry.and_then(|entry| entry.durable.as_mut()) {
            durable.durable_next = durable.durable_next.max(next);
            return;
        }
        self.note_early(session, epoch, |early| early.next = next);
    }

    /// The state of the session; `None` if this connection does not own it.
    pub(crate) fn session_state(&self, session: &SessionKey, epoch: u64) -> Option<SessionState> {
        let shard = self.shard(named(session));
        let entry = shard.get(session).filter(|entry| entry.epoch == epoch)?;
        let durable = entry.durable.as_ref()?;
        Some(SessionState {
            incarnation: durable.incarnation,
            durable_next: durable.durable_next,
            sent_before: durable.sent_before,
            may_lack: durable.may_lack,
        })
    }

    /// Records that the connection has to end. Returns the connection if it has to be told.
    pub(crate) fn demand_close(&self, session: &SessionKey, epoch: u64) -> Option<ConnectionRef> {
        let mut shard = self.shard(named(session));
        let entry = shard.get_mut(session).filter(|entry| entry.epoch == epoch);
        let Some(durable) = entry.and_then(|entry| entry.durable.as_mut()) else {
            self.note_early(session, epoch, |early| early.must_close = true);
            return None;
        };
        (!std::mem::replace(&mut durable.must_close, true)).then_some(durable.owner)
    }

    /// See [`Self::demand_close`].
    pub(crate) fn must_close(&self, session: &SessionKey, epoch: u64) -> bool {
        let shard = self.shard(named(session));
        let entry = shard.get(session).filter(|entry| entry.epoch == epoch);
        (entry.and_then(|entry| entry.durable.as_ref())).is_some_and(|it| it.must_close)
    }

    /// Records that the connection may have sent the entries below `seq`.
    pub(crate) fn raise_sent_before(&self, session: &SessionKey, epoch: u64, seq: u64) {
        let mut shard = self.shard(named(session));
        let entry = shard.get_mut(session).filter(|entry| entry.epoch == epoch);
        if let Some(durable) = entry.and_then(|entry| entry.durable.as_mut()) {
            durable.sent_before = durable.sent_before.max(seq);
        }
    }

    /// Records that the client has released all inbound generations below `floor`.
    pub(crate) fn raise_floor(&self, session: &SessionKey, epoch: u64, floor: u64) {
        let mut shard = self.shard(named(session));
        let entry = shard.get_mut(session).filter(|entry| entry.epoch == epoch);
        if let Some(durable) = entry.and_then(|entry| entry.durable.as_mut()) {
            durable.floor = durable.floor.max(floor);
        }
    }

    /// The publisher has released all generations below this one; 0 if nothing is known.
    pub(crate) fn floor(&self, tenant: TenantNumber, client: &ClientId, key: RoutingKey) -> u64 {
        let named = Named { tenant, client };
        let shard = self.shard(named);
        let durable = shard.get(&named).and_then(|entry| entry.durable.as_ref());
        durable
            .filter(|durable| durable.incarnation == key.session)
            .map_or(0, |durable| durable.floor)
    }

    fn shard(&self, named: Named<'_>) -> MutexGuard<'_, HashMap<SessionKey, Entry, RandomState>> {
        let hash = self.hasher.hash_one(named);
        let shard = &self.shards[hash as usize % SHARDS];
        shard.lock()
    }
}

fn named(session: &SessionKey) -> Named<'_> {
    Named {
        tenant: session.tenant,
        client: &session.client,
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId, NodeRef};

    use super::*;

    fn ownership(epoch: u64, next_seq: u64) -> Ownership {
        let node = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        };
        Ownership {
            session: SessionKey {
                tenant: TenantNumber(1),
                client: ClientId::new("c").unwrap(),
            },
            incarnation: 5,
            epoch,
            owner: ConnectionRef {
                node,
                shard: 0,
                slot: 0,
                generation: 0,
            },
            next_seq,
            sent_before: 1,
            floor: 0,
        }
    }

    #[test]
    fn what_became_durable_before_the_reply_stays_known() {
        let online = Online::new();
        let attached = ownership(3, 7);
        assert!(online.attach(&attached));
        online.note_durable(&attached.session, 3, 9);
        assert!(!online.attach(&attached), "the reply tells it again");
        let session_state = online.session_state(&attached.session, 3).unwrap();
        assert_eq!(session_state.durable_next, 9);
    }

    #[test]
    fn a_close_that_overtakes_the_reply_stays_known() {
        let (online, attached) = (Online::new(), ownership(3, 7));
        assert_eq!(online.demand_close(&attached.session, 3), None);
        online.note_durable(&attached.session, 3, 9);
        online.attach(&attached);
        assert!(online.must_close(&attached.session, 3));
        online.attach(&ownership(4, 9));
        assert!(!online.must_close(&attached.session, 4));
    }

    #[test]
    fn a_queue_is_read_to_the_end_after_the_last_change_of_the_leader() {
        let online = Online::new();
        let attached = ownership(3, 7);
        online.attach(&attached);
        let lacks = || online.session_state(&attached.session, 3).unwrap().may_lack;
        assert_eq!(lacks(), None);
        let node = attached.owner.node;
        let start = vec![0xff].into();
        let other_range = SessionRanges(vec![bifrust_kv::Bounds { start, end: None }]);
        assert_eq!(
            (online.change_leader(&node, &other_range), lacks()),
            (vec![], None)
        );
        let all = SessionRanges::all();
        assert_eq!(online.change_leader(&node, &all), [(attached.owner, 3)]);
        let first = lacks().unwrap();
        online.change_leader(&node, &all);
        online.has_caught_up(&attached.session, 3, first);
        let second = lacks().unwrap();
        online.has_caught_up(&attached.session, 3, second);
        assert_eq!(lacks(), None);
    }

    #[test]
    fn an_older_connection_has_no_say() {
        let online = Online::new();
        let newer = ownership(4, 1);
        online.attach(&newer);
        assert!(!online.attach(&ownership(3, 1)));
        online.leave(&newer.session, 3, 5);
        assert!(!online.remove(&newer.session, 3));
        assert_eq!(online.session_state(&newer.session, 3), None);
        let client = &newer.session.client;
        let receiver = online.receiver(TenantNumber(1), client, 5);
        assert_eq!(receiver, Some((newer.owner, 4)));
        assert_eq!(
            online.receiver(TenantNumber(1), client, 6),
            None,
            "another session"
        );
        let firsts = [10, 20, 30].map(|now_ms| online.leave(&newer.session, 4, now_ms));
        assert_eq!(firsts, [None, Some(10), Some(10)]);
        assert_eq!(online.receiver(TenantNumber(1), client, 5), None);
        assert!(online.remove(&newer.session, 4));
    }
}
