//! Claims and releases of sessions.

pub(crate) mod claims;
pub(crate) mod order;
pub(crate) mod wire;

use std::sync::{Arc, OnceLock};

use ahash::RandomState;
use bifrust_model::{Hlc, SessionKey};
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use parking_lot::{Mutex, MutexGuard};

use crate::{ConnectionRef, Connections};
use order::{Connect, ConnectTime, Ended, refusal};

#[cfg(test)]
mod tests;

/// A callback that is called exactly once, on any thread. It must not block.
pub type Then<T> = Box<dyn FnOnce(T) + Send>;

/// Number of locks. Sessions are spread over them, so that connection shards seldom wait for each other.
const SHARDS: usize = 64;

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The claimant owns the session.
    Granted {
        /// Whether an older connection had to release the session first.
        took_over: bool,
    },
    /// The claimant owns the session, which was free, and its client has neither a stored session nor a will. Only for a
    /// claimant that [asks for rows](Claimant::asks_for_rows).
    GrantedWithoutRows,
    /// Refused: the owner of the session has another user name.
    OtherUser,
    /// Not granted: a newer claim replaced this one, its connection withdrew it, or the session is not free.
    Superseded,
    /// Refused: a later CONNECT, which was read at this time, has claimed the session. Only for a claimant with a
    /// [`Claimant::connect_time`].
    Outdated(ConnectTime),
    /// The node that decides about the session has changed, or does not answer.
    Undecided,
}

/// Decides which connection owns a session. The node that leads the session's range does.
pub trait Home: Send + Sync {
    /// Like [`Dict::claim_here`], on the node that decides.
    fn claim(&self, key: SessionKey, user: Option<Arc<str>>, claimant: Claimant);

    /// Like [`Dict::release_here`], on the node that decides.
    fn release(&self, key: &SessionKey, me: ConnectionRef);

    /// Milliseconds since a fixed moment, to measure the age of CONNECTs.
    fn now_ms(&self) -> i64;
}

/// The connections that own sessions. Clones share the same data.
///
/// It has one entry per connected client, so the limit on connections also limits its size. It also remembers a
/// fixed number of connections that have ended.
#[derive(Clone)]
pub struct Dict(Arc<Inner>);

struct Inner {
    shards: Vec<Mutex<Shard>>,
    hasher: RandomState,
    connections: OnceLock<Arc<dyn Connections>>,
    /// Set if this node shares its sessions with others.
    home: OnceLock<Arc<dyn Home>>,
}

#[derive(Default)]
struct Shard {
    owners: Owners,
    ended: Ended,
}

type Owners = HashMap<SessionKey, Owner, RandomState>;

struct Owner {
    connection: ConnectionRef,
    /// When the owner claimed the session.
    stamp: Hlc,
    connect: Option<Connect>,
    user: Option<Arc<str>>,
    /// The claim that the owner was kicked for; it is granted next. Its user name and that of the claim behind it
    /// equal the owner's. Boxed to save memory, because few sessions have one.
    next: Option<Box<Claimant>>,
}

impl Owner {
    /// The claim of this connection, if it waits for the session.
    fn waiting(&mut self, connection: ConnectionRef) -> Option<&mut Claimant> {
        let next = self.next.as_deref_mut()?;
        if next.connection == connection {
            return Some(next);
        }
        (next.newest.as_deref_mut()).filter(|newest| newest.connection == connection)
    }

    /// The answer to a claim that is older than a waiting one or the owner's.
    fn refusal(&self, claimant: &Claimant, now_ms: i64) -> Option<Claim> {
        let next = self.next.as_deref();
        let newest = next.and_then(|next| next.newest.as_deref());
        let waiting = [newest, next].into_iter().flatten();
        let waiting = waiting.map(|rival| (rival.stamp, rival.connect));
        let mut rivals = waiting.chain([(self.stamp, self.connect)]);
        rivals.find_map(|rival| refusal(claimant, rival, now_ms))
    }

    /// Removes the waiting claims that are older than the owner's. Returns their answers.
    fn take_late(&mut self, now_ms: i64) -> Vec<(Then<Claim>, Claim)> {
        let mut next = self.next.take();
        let newest = next.as_mut().and_then(|next| next.newest.take());
        let mut late = Vec::new();
        for mut claimant in [newest, next].into_iter().flatten() {
            if let Some(claim) = refusal(&claimant, (self.stamp, self.connect), now_ms) {
                late.push((claimant.done, claim));
            } else {
                claimant.newest = self.next.take();
                self.next = Some(claimant);
            }
        }
        late
    }
}

/// A connection that claims a session.
pub struct Claimant {
    /// The connection.
    pub connection: ConnectionRef,
    /// When it claimed the session.
    pub stamp: Hlc,
    /// When its CONNECT was read. `None` for an operator's command.
    pub connect_time: Option<ConnectTime>,
    /// Called with the result.
    pub done: Then<Claim>,
    /// Whether the claim ends as [`Claim::Superseded`] if a connection owns the session, instead of kicking it.
    pub only_if_free: bool,
    /// Set if the connection has neither a will nor a persistent session. Another node that decides may then answer
    /// [`Claim::GrantedWithoutRows`], which saves a query.
    pub asks_for_rows: bool,
    /// Set when the claim reaches the dictionary.
    connect: Option<Connect>,
    /// The claim that is granted after this one. A newer claim replaces it.
    newest: Option<Box<Self>>,
}

impl Claimant {
    /// A connection that claims a session.
    pub fn new(connection: ConnectionRef, stamp: Hlc, done: Then<Claim>) -> Self {
        Self {
            connection,
            stamp,
            connect_time: None,
            done,
            only_if_free: false,
            asks_for_rows: false,
            connect: None,
            newest: None,
        }
    }
}

/// What to do after the lock is released.
enum AfterUnlock {
    Answer(Then<Claim>, Claim),
    /// The owner has another user, if it still exists: its claim may have arrived after its release. It is not kicked, so
    /// only a check would end such an entry.
    Refuse {
        owner: ConnectionRef,
        done: Then<Claim>,
    },
    Kick {
        owner: ConnectionRef,
        /// The claim whose place the new one has taken, and its answer.
        replaced: Option<(Then<Claim>, Claim)>,
    },
    /// The claimant owns the session now. If another claim waits, the new owner is kicked at once.
    Grant {
        claimant: Box<Claimant>,
        is_wanted: bool,
    },
    Nothing,
}

impl Default for Dict {
    fn default() -> Self {
        Self::new()
    }
}

impl Dict {
    /// An empty dictionary.
    pub fn new() -> Self {
        Self(Arc::new(Inner {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
            connections: OnceLock::new(),
            home: OnceLock::new(),
        }))
    }

    /// Sets how connections are reached. To be called once, before the first claim.
    pub fn bind(&self, connections: Arc<dyn Connections>) {
        if self.0.connections.set(connections).is_err() {
            tracing::warn!(
                "programming error: the session directory was connected to the listeners twice; the second connection is ignored"
            );
        }
    }

    /// Sets what decides about sessions that this node shares with others. To be called once, before the first claim.
    pub fn share(&self, home: Arc<dyn Home>) {
        let _ = self.0.home.set(home);
    }

    /// Claims the session for the connection `me`. If another connection owns it, that one is kicked, and
    /// `done` is called after its release. Two claims may wait per session: the one that the owner was
    /// kicked for, and the newest, which a newer one replaces. So clients that compete for a session get it
    /// in turns.
    pub fn claim(
        &self,
        key: SessionKey,
        user: Option<Arc<str>>,
        me: ConnectionRef,
        stamp: Hlc,
        done: Then<Claim>,
    ) {
        self.claim_for(key, user, Claimant::new(me, stamp, done));
    }

    /// The same for any claimant.
    pub fn claim_for(&self, key: SessionKey, user: Option<Arc<str>>, claimant: Claimant) {
        match self.0.home.get() {
            Some(home) => home.claim(key, user, claimant),
            None => self.claim_here(key, user, claimant),
        }
    }

    /// The same if this node decides about the session.
    pub fn claim_here(&self, key: SessionKey, user: Option<Arc<str>>, mut claimant: Claimant) {
        let now_ms = self.now_ms();
        claimant.connect = Connect::of(&claimant, now_ms);
        let after = enter(&mut self.shard(&key), &key, user, claimant, now_ms);
        self.end(&key, after);
    }

    /// Releases the session, or withdraws a waiting claim. Does nothing for a connection that has neither.
    pub fn release(&self, key: &SessionKey, me: ConnectionRef) {
        match self.0.home.get() {
            Some(home) => home.release(key, me),
            None => self.release_here(key, me),
        }
    }

    /// Releases the sessions of all connections that are gone with their node, and withdraws their claims.
    pub fn release_lost(&self, is_lost: impl Fn(&ConnectionRef) -> bool) {
        let mut lost = Vec::new();
        for shard in &self.0.shards {
            for (key, owner) in &lock(shard).owners {
                // Claims first. A session that is granted to a lost connection would never be released.
                let next = owner.next.as_deref();
                let newest = next.and_then(|next| next.newest.as_deref());
                let claimants = [newest, next].into_iter().flatten();
                let connections = claimants.map(|claimant| claimant.connection);
                let connections = connections.chain([owner.connection]);
                let found = connections.filter(|connection| is_lost(connection));
                lost.extend(found.map(|connection| (key.clone(), connection)));
            }
        }
        // Not in the order of a random hash, so that a simulation repeats itself.
        lost.sort_by(|one, other| one.0.cmp(&other.0));
        for (key, connection) in lost {
            self.release_here(&key, connection);
        }
    }

    /// Forgets the owners of the chosen sessions. Either this node decides about them from now on, and what it knows from
    /// earlier times may be wrong, or it no longer does. Waiting claims end as [`Claim::Undecided`], and have to be repeated.
    pub fn forget_owners(&self, is_chosen: impl Fn(&SessionKey) -> bool) {
        let mut waiting = Vec::new();
        for shard in &self.0.shards {
            let owners = &mut lock(shard).owners;
            let forgotten = owners.extract_if(|key, _| is_chosen(key));
            waiting.extend(forgotten.filter_map(|(_, owner)| Some(*owner.next?)));
            owners.shrink_to(2 * owners.len());
        }
        leave_all_undecided(waiting);
    }

    /// Another node decides about the chosen sessions from now on. Their waiting claims end as [`Claim::Undecided`], and
    /// have to be repeated: an owner may release its session to the other node, which does not know them.
    pub fn forget_waiting(&self, is_chosen: impl Fn(&SessionKey) -> bool) {
        let mut waiting = Vec::new();
        for shard in &self.0.shards {
            let owners = &mut lock(shard).owners;
            let chosen = owners.iter_mut().filter(|(key, _)| is_chosen(key));
            waiting.extend(chosen.filter_map(|(_, owner)| Some(*owner.next.take()?)));
        }
        leave_all_undecided(waiting);
    }

    /// Records an owner that another node had accepted before this one decided. If two connections own the session,
    /// the one with the older claim is kicked. It may have released the session in the meantime. A waiting claim that is
    /// older than the new owner's is refused, as if it had arrived late.
    fn restore(&self, key: SessionKey, user: Option<Arc<str>>, claimant: &Claimant) {
        let (connection, stamp, now_ms) = (claimant.connection, claimant.stamp, self.now_ms());
        let mut restored = Owner {
            connection,
            stamp,
            connect: Connect::of(claimant, now_ms),
            user,
            next: None,
        };
        let (mut is_wanted, mut late) = (false, Vec::new());
        let older = match self.shard(&key).owners.entry(key.clone()) {
            Entry::Vacant(vacant) => {
                vacant.insert(restored);
                return;
            }
            Entry::Occupied(mut occupied) => {
                let owner = occupied.get_mut();
                if owner.connection == connection {
                    return;
                }
                if owner.stamp < stamp {
                    restored.next = owner.next.take();
                    late = restored.take_late(now_ms);
                    is_wanted = restored.next.is_some();
                    std::mem::replace(owner, restored).connection
                } else {
                    connection
                }
            }
        };
        for (done, claim) in late {
            done(claim);
        }
        self.kick(&key, older);
        if is_wanted {
            self.kick(&key, connection);
        }
    }

    /// The same as [`Dict::release`] if this node decides about the session.
    pub fn release_here(&self, key: &SessionKey, me: ConnectionRef) {
        let after = leave(&mut self.shard(key), key, me);
        self.end(key, after);
    }

    fn end(&self, key: &SessionKey, after: AfterUnlock) {
        match after {
            AfterUnlock::Answer(done, claim) => done(claim),
            AfterUnlock::Refuse { owner, done } => {
                let connections = self.0.connections.get();
                if connections.is_some_and(|connections| !connections.check(key, owner)) {
                    self.release_here(key, owner);
                }
                done(Claim::OtherUser);
            }
            AfterUnlock::Kick { owner, replaced } => {
                if let Some((done, claim)) = replaced {
                    done(claim);
                }
                self.kick(key, owner);
            }
            AfterUnlock::Grant {
                claimant,
                is_wanted,
            } => {
                (claimant.done)(Claim::Granted { took_over: true });
                if is_wanted {
                    self.kick(key, claimant.connection);
                }
            }
            AfterUnlock::Nothing => {}
        }
    }

    /// If the owner has released the session in the meantime, its generation makes the kick harmless.
    fn kick(&self, key: &SessionKey, owner: ConnectionRef) {
        match self.0.connections.get() {
            Some(connections) => {
                // The claim of a connection may arrive after its node has ended, and after `release_lost`.
                if !connections.kick(key, owner) {
                    self.release_here(key, owner);
                }
            }
            None => tracing::error!(
                "cannot close the older connection of a session: the session directory is not connected to the listeners yet"
            ),
        }
    }

    /// The connection that owns the session.
    pub fn owner(&self, key: &SessionKey) -> Option<ConnectionRef> {
        let owners = &self.shard(key).owners;
        owners.get(key).map(|owner| owner.connection)
    }

    /// Number of sessions that have an owner.
    pub fn len(&self) -> usize {
        let shards = self.0.shards.iter();
        shards.map(|shard| lock(shard).owners.len()).sum()
    }

    /// Whether no session has an owner.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A single node needs no time, because its stamps decide.
    fn now_ms(&self) -> i64 {
        self.0.home.get().map_or(0, |home| home.now_ms())
    }

    fn shard(&self, key: &SessionKey) -> MutexGuard<'_, Shard> {
        let shard = self.0.hasher.hash_one(key) as usize % SHARDS;
        lock(&self.0.shards[shard])
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock()
}

/// Answers claims, the oldest first, and the ones behind them.
fn leave_all_undecided(mut claimants: Vec<Claimant>) {
    claimants.sort_unstable_by_key(|claimant| (claimant.stamp, claimant.connection.node));
    for first in claimants {
        let mut waiting = Some(first);
        while let Some(claimant) = waiting {
            (claimant.done)(Claim::Undecided);
            waiting = claimant.newest.map(|newest| *newest);
        }
    }
}

fn enter(
    shard: &mut Shard,
    key: &SessionKey,
    user: Option<Arc<str>>,
    claimant: Claimant,
    now_ms: i64,
) -> AfterUnlock {
    let after_ended = (shard.ended).refusal(key, user.as_ref(), &claimant, now_ms);
    let entry = match shard.owners.entry(key.clone()) {
        Entry::Vacant(vacant) => {
            if let Some(claim) = after_ended {
                return AfterUnlock::Answer(claimant.done, claim);
            }
            vacant.insert(Owner {
                connection: claimant.connection,
                stamp: claimant.stamp,
                connect: claimant.connect,
                user,
                next: None,
            });
            return AfterUnlock::Answer(claimant.done, Claim::Granted { took_over: false });
        }
        Entry::Occupied(occupied) => occupied.into_mut(),
    };
    if entry.user != user {
        let (owner, done) = (entry.connection, claimant.done);
        return AfterUnlock::Refuse { owner, done };
    }
    if entry.connection == claimant.connection {
        return AfterUnlock::Answer(claimant.done, Claim::Granted { took_over: false });
    }
    let owner = entry.connection;
    // A node repeats a claim that has no answer in time. Behind itself, the claim would kick its own connection.
    if let Some(waiting) = entry.waiting(claimant.connection) {
        let earlier = std::mem::replace(&mut waiting.done, claimant.done);
        let replaced = Some((earlier, Claim::Undecided));
        return AfterUnlock::Kick { owner, replaced };
    }
    if claimant.only_if_free {
        return AfterUnlock::Answer(claimant.done, Claim::Superseded);
    }
    if let Some(claim) = entry.refusal(&claimant, now_ms).or(after_ended) {
        return AfterUnlock::Answer(claimant.done, claim);
    }
    let place = match &mut entry.next {
        Some(next) => &mut next.newest,
        none => none,
    };
    let superseded = place.replace(Box::new(claimant));
    let replaced = superseded.map(|older| (older.done, Claim::Superseded));
    AfterUnlock::Kick { owner, replaced }
}

fn leave(shard: &mut Shard, key: &SessionKey, me: ConnectionRef) -> AfterUnlock {
    let Shard { owners, ended } = shard;
    let Some(entry) = owners.get_mut(key) else {
        return AfterUnlock::Nothing;
    };
    let is_mine = |claimant: &mut Box<Claimant>| claimant.connection == me;
    if entry.connection == me {
        if let Some(connect) = entry.connect {
            ended.remember(key, entry.user.as_ref(), connect);
        }
        let Some(mut claimant) = entry.next.take() else {
            owners.remove(key);
            return AfterUnlock::Nothing;
        };
        entry.connection = claimant.connection;
        entry.stamp = claimant.stamp;
        entry.connect = claimant.connect;
        entry.next = claimant.newest.take();
        let is_wanted = entry.next.is_some();
        return AfterUnlock::Grant {
            claimant,
            is_wanted,
        };
    }
    let withdrawn = match entry.next.take_if(is_mine) {
        Some(mut claimant) => {
            entry.next = claimant.newest.take();
            Some(claimant)
        }
        None => (entry.next.as_mut()).and_then(|next| next.newest.take_if(is_mine)),
    };
    withdrawn.map_or(AfterUnlock::Nothing, |claimant| {
        AfterUnlock::Answer(claimant.done, Claim::Superseded)
    })
}
