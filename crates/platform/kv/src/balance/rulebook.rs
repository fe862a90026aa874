//! Stores the operators' rules for all ranges, such as the number of voters. They can be set on any node, reach all
//! others, and survive restarts.
//!
//! ```text
//! decide --> this node's disk --> its row in the landscape --> other nodes: newer than their rules?
//!                                                                   '--> their disks and their rows
//! ```
//!
//! The newest rules apply. Every node publishes the rules that it knows, so that a node that was
//! away learns them from any other.

use bifrust_cluster::{Cluster, RowKey, RowKind, RowName, Snapshot};
use bifrust_model::record::{self, RecordError};
use bifrust_model::{Hlc, NodeId};
use bifrust_storage::{StorageError, Store, WriteBatch};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::balance::Rules;
use crate::rows::meta;
use crate::{Clock, OpenError};

const VERSION: u8 = 1;

/// Row of the landscape in which a node publishes the rules that it knows.
const ROW: &str = "rules";

/// Rules, and when they were decided. If two have the same stamp, all nodes prefer the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StampedRules {
    stamp: Hlc,
    rules: Rules,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StampedRecord {
    #[prost(fixed64, tag = "1")]
    stamp: u64,
    #[prost(bytes = "bytes", tag = "2")]
    rules: Bytes,
}

impl StampedRules {
    fn encode(&self) -> Bytes {
        let record = StampedRecord {
            stamp: self.stamp.0,
            rules: self.rules.encode(),
        };
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let found: StampedRecord = record::decode(bytes, VERSION)?;
        Ok(Self {
            stamp: Hlc(found.stamp),
            rules: Rules::decode(found.rules)?,
        })
    }
}

/// The operators' rules, as this node knows them.
pub struct RuleBook {
    node: NodeId,
    cluster: Cluster,
    clock: Clock,
    stored: StoredRules,
}

/// The newest rules, in memory and on disk.
struct StoredRules {
    store: Store,
    latest: Mutex<StampedRules>,
    /// Held during a write. Without it, older rules could be written last.
    writing: tokio::sync::Mutex<()>,
}

impl RuleBook {
    /// Loads the rules that this node has stored. `first` counts until an operator has decided.
    pub fn open(
        node: NodeId,
        cluster: Cluster,
        store: Store,
        clock: Clock,
        first: Rules,
    ) -> Result<Self, OpenError> {
        let known = meta::rules(store.read())?
            .map(StampedRules::decode)
            .transpose();
        let known = known.map_err(|source| OpenError::Record {
            what: "rules for ranges".to_owned(),
            source,
        })?;
        let first = StampedRules {
            stamp: Hlc::default(),
            rules: first,
        };
        Ok(Self {
            node,
            cluster,
            clock,
            stored: StoredRules::new(store, known.unwrap_or(first)),
        })
    }

    /// The newest rules that any node has stored. This node's disk may not have them yet.
    pub(crate) fn newest(&self) -> Rules {
        let seen = self.cluster.landscape().topology();
        let heard = row_key().and_then(|key| latest(&seen, &key));
        heard.into_iter().fold(self.stored.latest(), Ord::max).rules
    }

    /// The rules that this node has stored.
    pub fn rules(&self) -> Rules {
        self.stored.latest().rules
    }

    /// Sets the rules for all ranges. They are durable on this node when this returns, and reach
    /// the others within seconds.
    pub async fn decide(&self, rules: Rules) -> Result<(), StorageError> {
        let after = Hlc(self.stored.latest().stamp.0.saturating_add(1));
        let stamp = self.clock.stamp().max(after);
        self.stored.store_newer(StampedRules { stamp, rules }).await
    }

    /// Takes over newer rules from other nodes, and publishes the rules that this node knows.
    pub(crate) async fn exchange(&self) -> Result<(), StorageError> {
        let Some(key) = row_key() else {
            return Ok(());
        };
        let seen = self.cluster.landscape().topology();
        if let Some(heard) = latest(&seen, &key) {
            self.stored.store_newer(heard).await?;
        }
        let known = self.stored.latest();
        let own = seen
            .host(self.node)
            .and_then(|own| Some(own.rows.get(&key)?.value.clone()));
        let row = known.encode();
        if known.stamp > Hlc::default() && own.as_ref() != Some(&row) {
            // Fails while the node leaves, or if there is no room; the next round tries again.
            let _ = self.cluster.put_row(key, row).await;
        }
        Ok(())
    }
}

impl StoredRules {
    fn new(store: Store, latest: StampedRules) -> Self {
        Self {
            store,
            latest: Mutex::new(latest),
            writing: tokio::sync::Mutex::default(),
        }
    }

    fn latest(&self) -> StampedRules {
        *self.lock()
    }

    /// Stores the rules, unless newer ones are known.
    async fn store_newer(&self, decided: StampedRules) -> Result<(), StorageError> {
        let _writing = self.writing.lock().await;
        if decided <= self.latest() {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        meta::put_rules(&mut batch, decided.encode());
        let (tell, is_synced) = oneshot::channel();
        let synced = move || tell.send(()).unwrap_or_default(); // Fails only while the node stops.
        // A write blocks while the disk hangs, and the caller's thread also exchanges messages with other nodes.
        let store = self.store.clone();
        let written = tokio::task::spawn_blocking(move || store.write(batch, Box::new(synced)));
        written.await.map_err(|_| StorageError::Closed)??;
        is_synced.await.map_err(|_| StorageError::Closed)?;
        *self.lock() = decided;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, StampedRules> {
        self.latest.lock()
    }
}

fn row_key() -> Option<RowKey> {
    let name = RowName::new(ROW).ok()?;
    let kind = RowKind::Topology;
    Some(RowKey { kind, name })
}

/// The newest rules that live nodes publish. Rules that this version cannot decode are ignored.
fn latest(seen: &Snapshot, key: &RowKey) -> Option<StampedRules> {
    let decided = seen
        .rows(key)
        .filter_map(|row| StampedRules::decode(row.value.clone()).ok());
    decided.max()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[tokio::test]
    async fn older_rules_never_replace_newer_ones() {
        let [first, older, later] = [0, 1, 2].map(|stamp: u16| StampedRules {
            stamp: Hlc(stamp.into()),
            rules: Rules {
                learners: stamp,
                ..Rules::default()
            },
        });
        let store = Store::memory(crate::keyspaces());
        let stored = StoredRules::new(store.clone(), first);
        let (one, other) = tokio::join!(stored.store_newer(later), stored.store_newer(older));
        one.and(other).unwrap();
        assert_eq!(stored.latest(), later);
        let record = meta::rules(store.read()).unwrap().unwrap();
        assert_eq!(StampedRules::decode(record).unwrap(), later);
    }

    proptest! {
        #[test]
        fn rules_round_trip(stamp: u64, learners: u16) {
            let rules = Rules { learners, ..Rules::default() };
            let decided = StampedRules { stamp: Hlc(stamp), rules };
            prop_assert_eq!(StampedRules::decode(decided.encode()).unwrap(), decided);
        }

        #[test]
        fn any_bytes_decode_or_give_an_error(bytes: Vec<u8>) {
            let _ = StampedRules::decode(bytes.into());
        }
    }
}
