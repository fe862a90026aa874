//! Claims of sessions that nodes share: the node that leads a session's range decides which connection owns the
//! session.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use ahash::RandomState;
use bifrust_model::record::RecordError;
use bifrust_model::{NodeRef, SessionKey};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use hashbrown::HashMap;

use crate::{Claim, Claimant, ConnectionRef, Dict, Home, Question, Then};

#[cfg(test)]
mod tests;

/// How often a release is repeated. Each attempt takes up to 10 s.
const RELEASES_MAX: u32 = 6;

/// How long a claim is repeated while the node that decides changes, and the pause between two attempts. Connections
/// end earlier if their CONNECT cannot be answered, which ends their claims.
const CLAIM_FOR: Duration = Duration::from_secs(30);
const CLAIM_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Pause before a claim that was refused because of its user is made a second time. Meanwhile the node that decides
/// checks whether the owner still exists.
const CONFIRM_AFTER: Duration = Duration::from_millis(200);

/// Size in bytes from which the sessions of this node continue in another message.
const MESSAGE_BYTES: usize = 64 << 10;

/// What claims need of their node.
pub trait Surroundings: Send + Sync {
    /// The time.
    fn now(&self) -> Instant;

    /// Calls `then` after a pause.
    fn after(&self, pause: Duration, then: Box<dyn FnOnce() + Send>);

    /// Asks the node that decides about the session, where [`Dict::answer`] answers. `done` gets nothing if there is no
    /// answer.
    fn ask_leader(&self, key: &SessionKey, question: Bytes, done: Then<Option<Bytes>>);

    /// Asks a connection of this node to release its session.
    fn kick(&self, key: &SessionKey, connection: ConnectionRef);
}

/// The claims of connections on this node, until each connection has released its session. Clones share them.
#[derive(Clone, Default)]
pub struct Claims(Arc<Inner>);

#[derive(Default)]
struct Inner {
    claimed: Mutex<HashMap<ConnectionRef, Claimed, RandomState>>,
    node: OnceLock<Weak<dyn Surroundings>>,
}

struct Claimed {
    /// The encoded question, for a node that begins to decide about sessions.
    question: Bytes,
    is_granted: bool,
}

/// When a claim is made again.
#[derive(Clone, Copy)]
struct Attempts {
    /// Until when it is repeated without a decision.
    until: Instant,
    was_refused: bool,
}

impl Attempts {
    /// The pause before the next attempt, if this answer is not final.
    fn next(&mut self, answer: Claim, now: Instant) -> Option<Duration> {
        match answer {
            Claim::Undecided if now < self.until => Some(CLAIM_AGAIN_AFTER),
            Claim::OtherUser if !std::mem::replace(&mut self.was_refused, true) => {
                Some(CONFIRM_AFTER)
            }
            _ => None,
        }
    }
}

impl Claims {
    /// Sets the node. To be called once, before the first claim.
    pub fn connect(&self, node: Weak<dyn Surroundings>) {
        let _ = self.0.node.set(node);
    }

    fn node(&self) -> Option<Arc<dyn Surroundings>> {
        self.0.node.get()?.upgrade()
    }

    /// Records the answer to a claim. Returns whether the connection still wants the session.
    fn handle_answer(&self, connection: ConnectionRef, claim: Claim) -> bool {
        let mut claims = self.lock();
        let Some(claimed) = claims.get_mut(&connection) else {
            return false;
        };
        claimed.is_granted = matches!(claim, Claim::Granted { .. } | Claim::GrantedWithoutRows);
        if !claimed.is_granted {
            claims.remove(&connection);
        }
        true
    }

    /// Passes the claims of all connections that own a session to `send`, several in each message, for
    /// [`Dict::restore_owned`].
    pub fn send_owned(&self, send: impl FnMut(Bytes)) {
        let (mut messages, mut message) = (Vec::new(), BytesMut::new());
        for claimed in self.lock().values().filter(|claimed| claimed.is_granted) {
            let question = &claimed.question;
            message.put_u32_le(u32::try_from(question.len()).unwrap_or(u32::MAX));
            message.put_slice(question);
            if message.len() >= MESSAGE_BYTES {
                messages.push(message.split().freeze());
            }
        }
        if !message.is_empty() {
            messages.push(message.freeze());
        }
        // The claims are not locked any more: `send` may lead to a kick, which looks at them.
        messages.into_iter().for_each(send);
    }

    /// Number of connections of this node that own a session.
    pub fn count_granted(&self) -> u64 {
        let claims = self.lock();
        claims.values().filter(|claimed| claimed.is_granted).count() as u64
    }

    /// Asks the node that decides about a session, again if that has changed meanwhile.
    fn ask_for(
        &self,
        key: SessionKey,
        question: Bytes,
        claimant: Claimant,
        mut attempts: Attempts,
    ) {
        let Some(node) = self.node() else {
            self.lock().remove(&claimant.connection);
            return (claimant.done)(Claim::Undecided);
        };
        let (claims, of, again) = (self.clone(), key.clone(), question.clone());
        let connection = claimant.connection;
        let answered = move |answer: Option<Bytes>| {
            let claim = answer.and_then(|answer| Claim::decode(answer).ok());
            let claim = claim.unwrap_or(Claim::Undecided);
            let is_wanted = claims.lock().contains_key(&connection);
            if let Some(node) = claims.node()
                && is_wanted
                && let Some(pause) = attempts.next(claim, node.now())
            {
                let ask = Box::new(move || claims.ask_for(of, again, claimant, attempts));
                return node.after(pause, ask);
            }
            if !claims.handle_answer(connection, claim) {
                // Another node may have decided about the release than about the claim.
                claims.give_up(of, connection, RELEASES_MAX);
            }
            (claimant.done)(claim);
        };
        node.ask_leader(&key, question, Box::new(answered));
    }

    /// Another node asks a connection of this node to release its session.
    pub fn handle_kick(&self, question: Bytes) -> Result<(), RecordError> {
        let (key, connection) = subject(question)?;
        self.kick_here(&key, connection);
        Ok(())
    }

    /// Another node asks whether a connection of this node still wants its session.
    pub fn handle_check(&self, question: Bytes) -> Result<(), RecordError> {
        let (key, connection) = subject(question)?;
        self.check_here(&key, connection);
        Ok(())
    }

    /// Releases the session again if the connection has no claim. Returns whether it has one.
    pub fn check_here(&self, key: &SessionKey, connection: ConnectionRef) -> bool {
        let has_claim = self.has(&connection);
        if !has_claim {
            // The node that decides has not heard of the release, or has learned of the claim later.
            self.give_up(key.clone(), connection, RELEASES_MAX);
        }
        has_claim
    }

    /// Asks a connection of this node to release its session.
    pub fn kick_here(&self, key: &SessionKey, connection: ConnectionRef) {
        if self.check_here(key, connection)
            && let Some(node) = self.node()
        {
            node.kick(key, connection);
        }
    }

    /// Whether the connection has claimed a session. Connections of several nodes have the same slots: the node counts.
    fn has(&self, connection: &ConnectionRef) -> bool {
        #[cfg(test)]
        if tests::ARE_NODES_IGNORED.get() {
            let node = connection.node;
            let mut own = self.lock().keys().copied().collect::<Vec<_>>().into_iter();
            return own.any(|own| ConnectionRef { node, ..own } == *connection);
        }
        self.lock().contains_key(connection)
    }

    /// Tells the node that decides that the connection does not want the session.
    fn give_up(&self, key: SessionKey, connection: ConnectionRef, tries_left: u32) {
        let Some(node) = self.node() else {
            return;
        };
        let question = Question::Release {
            key: key.clone(),
            connection,
        };
        let (claims, of) = (self.clone(), key.clone());
        let answered = move |answer: Option<Bytes>| {
            if answer.is_none() && tries_left > 0 {
                claims.give_up(of, connection, tries_left - 1);
            }
        };
        node.ask_leader(&key, question.encode(), Box::new(answered));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ConnectionRef, Claimed, RandomState>> {
        let claimed = self.0.claimed.lock();
        claimed.unwrap_or_else(PoisonError::into_inner)
    }
}

/// The session and the connection that an encoded question is about.
fn subject(question: Bytes) -> Result<(SessionKey, ConnectionRef), RecordError> {
    let (Question::Claim {
        key, connection, ..
    }
    | Question::Release { key, connection }) = Question::decode(question)?;
    Ok((key, connection))
}

impl Home for Claims {
    fn claim(&self, key: SessionKey, user: Option<Arc<str>>, claimant: Claimant) {
        let connection = claimant.connection;
        let question = Question::Claim {
            key: key.clone(),
            user,
            connection,
            stamp: claimant.stamp,
            only_if_free: claimant.only_if_free,
            asks_for_rows: claimant.asks_for_rows,
        };
        let question = question.encode();
        let claimed = Claimed {
            question: question.clone(),
            is_granted: false,
        };
        self.lock().insert(connection, claimed);
        let now = self.node().map_or_else(Instant::now, |node| node.now());
        let attempts = Attempts {
            until: now + CLAIM_FOR,
            was_refused: false,
        };
        self.ask_for(key, question, claimant, attempts);
    }

    fn release(&self, key: &SessionKey, me: ConnectionRef) {
        self.lock().remove(&me);
        self.give_up(key.clone(), me, RELEASES_MAX);
    }
}

impl Dict {
    /// Answers another node's question about a session about which this node decides. `has_rows` tells whether a client has
    /// a stored session or a will.
    pub fn answer(
        &self,
        from: NodeRef,
        question: Bytes,
        has_rows: impl FnOnce(&SessionKey) -> bool,
        done: Then<Bytes>,
    ) {
        match Question::decode(question) {
            Ok(Question::Claim {
                key,
                user,
                connection,
                stamp,
                only_if_free,
                asks_for_rows,
            }) => {
                // A free session is granted before this returns. Another one's owner may still store rows.
                let is_without_rows = asks_for_rows && !has_rows(&key);
                let done = Box::new(move |claim| match claim {
                    Claim::Granted { took_over: false } if is_without_rows => {
                        done(Claim::GrantedWithoutRows.encode());
                    }
                    claim => done(claim.encode()),
                });
                let mut claimant = Claimant::new(connection, stamp, done);
                claimant.only_if_free = only_if_free;
                self.claim_here(key, user, claimant);
            }
            Ok(Question::Release { key, connection }) => {
                self.release_here(&key, connection);
                done(Bytes::new());
            }
            Err(error) => {
                tracing::error!(node = %from.id, %error, "could not decode another node's request to connect a session");
                done(Bytes::new());
            }
        }
    }

    /// Records the claims from a message of [`Claims::send_owned`].
    pub fn restore_owned(&self, mut message: Bytes) {
        while message.len() >= 4 {
            let length = message.get_u32_le() as usize;
            let claim = (length <= message.len()).then(|| message.split_to(length));
            let Some(Ok(Question::Claim {
                key,
                user,
                connection,
                stamp,
                ..
            })) = claim.map(Question::decode)
            else {
                return tracing::error!(
                    "could not decode another node's list of connected sessions"
                );
            };
            self.restore(key, user, connection, stamp);
        }
    }
}
