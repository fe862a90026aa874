//! The wills that this node watches, because a connection waits for them or because the node has taken their claim from
//! another one. Uses no clock; times are in milliseconds since boot.

use ahash::RandomState;
use bifrust_kv::Then;
use bifrust_model::SessionKey;
use bifrust_session_dict::ConnectionRef;
use hashbrown::HashMap;

/// How long a node may hand a will to its receivers after it has asked for the claim, in milliseconds.
pub(crate) const CLAIM_MS: u64 = 3_000;

/// How long a node waits after it has taken a claim from another one, in milliseconds. By then that claim has run out,
/// even if one clock is 5 % too fast and the other 5 % too slow.
const TAKEN_MS: u64 = 3_400;

/// How long a connection waits for a node that answers but does not send the will, in milliseconds.
const PATIENCE_MS: u64 = 5_000;

/// The shortest and the longest pause between two looks at a will that another node sends, in milliseconds.
const PAUSE_MS: (u64, u64) = (5, 200);

/// A session, and the epoch of the connection that left the will.
pub(crate) type WillId = (SessionKey, u64);

/// Its size is limited by the number of connections, and of claims that other nodes had when they failed.
#[derive(Default)]
pub(crate) struct Awaited(HashMap<WillId, Entry, RandomState>);

struct Entry {
    since_ms: u64,
    waiters: Vec<(ConnectionRef, Then<()>)>,
    taken: Taken,
}

/// Whether this node has taken the claim from another one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Taken {
    No,
    /// It has sent the command, and has not seen the result yet.
    Asked,
    /// The other node can no longer renew its claim, which has run out at this time.
    FreeAt(u64),
}

/// The node that has the claim of a will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claimer {
    /// This node, or none.
    NoOther,
    /// Another node, which answers.
    Live,
    /// Another node, which does not answer at present.
    Away,
    /// Another node, which has ended.
    Lost,
}

/// What to do about a will that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Claim it and send it.
    Send,
    /// Take the claim from the other node.
    Take,
    /// Nothing, because another node may be sending it.
    Leave,
}

impl Awaited {
    /// Adds a connection that waits until the will is sent or gone.
    pub(crate) fn wait(&mut self, will: WillId, by: ConnectionRef, done: Then<()>, now_ms: u64) {
        self.entry(will, now_ms).waiters.push((by, done));
    }

    /// Removes a connection that has ended.
    pub(crate) fn cancel(&mut self, will: &WillId, by: ConnectionRef) {
        if let Some(entry) = self.0.get_mut(will) {
            entry.waiters.retain(|(connection, _)| *connection != by);
            if entry.waiters.is_empty() && entry.taken == Taken::No {
                self.0.remove(will);
            }
        }
    }

    /// The will is sent or gone. Returns the callbacks of the connections that wait for it.
    pub(crate) fn finish(&mut self, will: &WillId) -> Vec<Then<()>> {
        let waiters = self.0.remove(will).into_iter().flat_map(|it| it.waiters);
        waiters.map(|(_, done)| done).collect()
    }

    /// Decides about a will whose row was just read.
    pub(crate) fn step(&mut self, will: &WillId, claimer: Claimer, now_ms: u64) -> Step {
        let entry = self.0.get_mut(will);
        if claimer == Claimer::NoOther {
            return entry.map_or(Step::Send, |entry| entry.step_with_claim(now_ms));
        }
        let awaited = entry.filter(|entry| !entry.waiters.is_empty());
        let waited_ms = awaited.map(|entry| now_ms.saturating_sub(entry.since_ms));
        let takes = match (claimer, waited_ms) {
            (Claimer::Lost, _) | (Claimer::Away, Some(_)) => true,
            (_, Some(waited_ms)) => waited_ms >= PATIENCE_MS,
            (_, None) => {
                self.0.remove(will);
                false
            }
        };
        if !takes {
            return Step::Leave;
        }
        self.entry(will.clone(), now_ms).taken = Taken::Asked;
        Step::Take
    }

    /// The time until the next look at a will; `None` if it is not watched.
    pub(crate) fn pause_ms(&self, will: &WillId, now_ms: u64) -> Option<u64> {
        let age_ms = now_ms.saturating_sub(self.0.get(will)?.since_ms);
        Some((age_ms / 2).clamp(PAUSE_MS.0, PAUSE_MS.1))
    }

    fn entry(&mut self, will: WillId, now_ms: u64) -> &mut Entry {
        self.0.entry(will).or_insert_with(|| Entry {
            since_ms: now_ms,
            waiters: Vec::new(),
            taken: Taken::No,
        })
    }
}

impl Entry {
    fn step_with_claim(&mut self, now_ms: u64) -> Step {
        if self.taken == Taken::Asked {
            self.taken = Taken::FreeAt(now_ms + TAKEN_MS);
        }
        match self.taken {
            Taken::FreeAt(at_ms) if now_ms < at_ms => Step::Leave,
            _ => Step::Send,
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Incarnation, NodeId, NodeRef, TenantNumber};

    use super::*;

    const BY: ConnectionRef = ConnectionRef {
        node: NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        },
        shard: 0,
        slot: 0,
        generation: 0,
    };

    fn will() -> WillId {
        let (tenant, client) = (TenantNumber(1), ClientId::new("c").unwrap());
        (SessionKey { tenant, client }, 7)
    }

    fn awaited_since(now_ms: u64) -> Awaited {
        let mut awaited = Awaited::default();
        awaited.wait(will(), BY, Box::new(|()| ()), now_ms);
        awaited
    }

    #[test]
    fn a_claim_is_taken_from_a_running_node_only_for_a_connection_that_waits() {
        for claimer in [Claimer::Live, Claimer::Away] {
            assert_eq!(Awaited::default().step(&will(), claimer, 0), Step::Leave);
        }
        let step = |claimer, now_ms| awaited_since(10).step(&will(), claimer, now_ms);
        assert_eq!(step(Claimer::Away, 10), Step::Take);
        assert_eq!(step(Claimer::Live, 9 + PATIENCE_MS), Step::Leave);
        assert_eq!(step(Claimer::Live, 10 + PATIENCE_MS), Step::Take);
        assert_eq!(step(Claimer::NoOther, 10), Step::Send);
    }

    #[test]
    fn a_will_is_sent_only_after_the_claim_of_the_other_node_has_run_out() {
        let mut awaited = Awaited::default();
        let mut step = |claimer, now_ms| awaited.step(&will(), claimer, now_ms);
        assert_eq!(step(Claimer::Lost, 0), Step::Take);
        // The other node could renew its claim until the command was applied.
        assert_eq!(step(Claimer::NoOther, 9_000), Step::Leave);
        assert_eq!(step(Claimer::NoOther, 9_000 + CLAIM_MS), Step::Leave);
        assert_eq!(step(Claimer::NoOther, 9_000 + TAKEN_MS), Step::Send);
    }

    #[test]
    fn a_will_is_watched_while_a_connection_waits_or_this_node_has_taken_its_claim() {
        let mut awaited = awaited_since(0);
        awaited.cancel(&will(), BY);
        assert_eq!(awaited.pause_ms(&will(), 0), None);
        let mut awaited = awaited_since(0);
        assert_eq!(awaited.step(&will(), Claimer::Away, 0), Step::Take);
        awaited.cancel(&will(), BY);
        assert_eq!(awaited.pause_ms(&will(), 9_000), Some(PAUSE_MS.1));
        assert_eq!(awaited.step(&will(), Claimer::Live, 9_000), Step::Leave);
        assert_eq!(awaited.pause_ms(&will(), 9_000), None);
    }
}
