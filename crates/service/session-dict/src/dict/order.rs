//! The order of a client's CONNECTs, and the memory of connections that have ended.
//!
//! A CONNECT gets a stamp when it is read, which can be seconds before it claims its session. On a single node the stamps
//! decide. In a cluster a clock may be wrong, so a lower stamp is only a suspicion: the claimant's node
//! [confirms it](super::claims) with the ages of both CONNECTs, which depend on no clock's setting.

use std::ops::Range;
use std::sync::Arc;

use ahash::RandomState;
use bifrust_model::{Hlc, MAX_DRIFT_MS, SessionKey};
use hashbrown::HashMap;

use super::{Claim, Claimant};

/// For claims without a [`ConnectTime`]: one that is older than another one by a time in this range, in milliseconds, has
/// arrived late. Clocks differ by less, and a greater difference means that one of them is wrong.
const LATE_MS: Range<u64> = MAX_DRIFT_MS..30_000;

/// Number of sessions in each of the two generations of [`Ended`]. It fills a hash table of 512 places.
const GENERATION: usize = 448;

/// When a node read a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectTime {
    /// The stamp that the CONNECT got then.
    pub stamp: Hlc,
    /// Milliseconds since then.
    pub age_ms: u64,
}

/// What the dictionary keeps of a CONNECT.
#[derive(Clone, Copy)]
pub(super) struct Connect {
    stamp: Hlc,
    /// When it was read, by [`Home::now_ms`](super::Home::now_ms). Too late by the time that its claim was under way.
    read_ms: i64,
    /// Whether the connection has neither a will nor a persistent session.
    stores_nothing: bool,
}

impl Connect {
    /// The CONNECT of a claim that has just arrived.
    pub(super) fn of(claimant: &Claimant, now_ms: i64) -> Option<Self> {
        claimant.connect_time.map(|time| Self {
            stamp: time.stamp,
            read_ms: now_ms.saturating_sub_unsigned(time.age_ms),
            stores_nothing: claimant.asks_for_rows,
        })
    }

    fn outdates(self, other: Self, now_ms: i64) -> Option<Claim> {
        let time = ConnectTime {
            stamp: self.stamp,
            age_ms: u64::try_from(now_ms.saturating_sub(self.read_ms)).unwrap_or(0),
        };
        (other.stamp < self.stamp).then_some(Claim::Outdated(time))
    }
}

/// The answer to a claim that is older than a rival's. `rival` has the stamp of that claim, and its CONNECT.
pub(super) fn refusal(
    claimant: &Claimant,
    rival: (Hlc, Option<Connect>),
    now_ms: i64,
) -> Option<Claim> {
    match (claimant.connect, rival) {
        (Some(own), (_, Some(rival))) => rival.outdates(own, now_ms),
        (_, (stamp, _)) => {
            let late_ms = stamp.millis().saturating_sub(claimant.stamp.millis());
            LATE_MS.contains(&late_ms).then_some(Claim::Superseded)
        }
    }
}

/// The latest CONNECT of each session whose connection has ended recently, by a hash of the session and its user. The older
/// generation is forgotten when the recent one is full.
#[derive(Default)]
pub(super) struct Ended {
    hasher: RandomState,
    recent: HashMap<u64, Connect, RandomState>,
    older: HashMap<u64, Connect, RandomState>,
}

impl Ended {
    fn get(&self, hash: u64) -> Option<Connect> {
        let found = self.recent.get(&hash).or_else(|| self.older.get(&hash));
        found.copied()
    }

    pub(super) fn remember(&mut self, key: &SessionKey, user: Option<&Arc<str>>, connect: Connect) {
        let hash = self.hasher.hash_one((key, user));
        if self.get(hash).is_some_and(|it| it.stamp > connect.stamp) {
            return;
        }
        if self.recent.len() >= GENERATION {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        self.recent.insert(hash, connect);
    }

    /// The answer to a claim that is older than an ended connection. If neither has a will or a persistent session, the
    /// claim can undo nothing. It is then granted, because its client may have published without waiting for CONNACK.
    pub(super) fn refusal(
        &self,
        key: &SessionKey,
        user: Option<&Arc<str>>,
        claimant: &Claimant,
        now_ms: i64,
    ) -> Option<Claim> {
        let own = claimant.connect?;
        let ended = self.get(self.hasher.hash_one((key, user)))?;
        let is_harmless = own.stores_nothing && ended.stores_nothing;
        ended.outdates(own, now_ms).filter(|_| !is_harmless)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, TenantNumber};

    use super::*;

    #[test]
    fn only_the_last_ended_connections_are_remembered() {
        let key = |number: usize| SessionKey {
            tenant: TenantNumber(1),
            client: ClientId::new(&number.to_string()).unwrap(),
        };
        let connect = Connect {
            stamp: Hlc(1),
            read_ms: 0,
            stores_nothing: false,
        };
        let mut ended = Ended::default();
        let numbers = 0..=3 * GENERATION;
        (numbers.clone()).for_each(|number| ended.remember(&key(number), None, connect));
        let hash = |number| ended.hasher.hash_one((&key(number), None::<&Arc<str>>));
        let known = numbers.filter(|number| ended.get(hash(*number)).is_some());
        assert!(known.eq(2 * GENERATION..=3 * GENERATION));
    }
}
