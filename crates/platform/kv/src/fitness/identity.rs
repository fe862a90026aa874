//! Keeps a copy of a data folder, or an older state of it, from acting as the node. It would vote and confirm as the same
//! replicas, without what these have promised.
//!
//! Each node writes a rising number, its mark, to its disk every few seconds, and tells it in its answers to probes. Before
//! a node joins its cluster, it asks the others what they remember of its id.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_model::record;
use bifrust_model::{NodeId, NodeRef};
use bifrust_rpc::{CallError, Rpc};
use bifrust_storage::{Read, StorageError, Store, WriteBatch};
use bytes::Bytes;
use tokio::task::JoinSet;

use super::monitor::{REMEMBERED, outgoing};
use crate::KV_META;

const VERSION: u8 = 1;

const MARK_KEY: &[u8] = b"mark";

/// Maximum number of nodes that are remembered.
const NODES_MAX: usize = 4_096;

/// How long a node waits for the others. Those that are down must not delay its start for long.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// How long the others may take to notice that the node's last process has ended, and the pause between two questions.
const ENDED_WITHIN: Duration = Duration::from_secs(4);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Why a process must not act as the node whose data folder it has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Another process is that node.
    #[error(
        "node {node} already runs at {address}, so this data folder is a copy of its folder; to add a node, start it \
         with an empty folder (docs/operating/replace-node.md)"
    )]
    Running {
        /// The id in the folder.
        node: NodeId,
        /// Where the other process runs.
        address: String,
    },
    /// The node has written more than the folder has.
    #[error(
        "this data folder of node {node} is older than what the node at {witness} has seen of it, as after the restore \
         of a disk's snapshot; start the node with its latest folder, or with an empty one to copy the data from the \
         others (docs/operating/replace-node.md)"
    )]
    Outdated {
        /// The id in the folder.
        node: NodeId,
        /// The node that knows better.
        witness: SocketAddr,
    },
}

/// What a node remembers of another one.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Remembered {
    /// Its latest start; 0 if it is unknown.
    #[prost(uint64, tag = "1")]
    incarnation: u64,
    #[prost(uint64, tag = "2")]
    mark: u64,
    #[prost(string, tag = "3")]
    address: String,
    /// Whether the process of that start answers.
    #[prost(bool, tag = "4")]
    is_running: bool,
}

/// What a node remembers of all others, until it ends.
#[derive(Default)]
pub(super) struct Memory(BTreeMap<NodeId, Remembered>);

impl Memory {
    /// A node has answered a probe, with its mark if it has sent a report.
    pub(super) fn note(&mut self, node: NodeRef, address: SocketAddr, mark: Option<u64>) {
        if self.0.len() >= NODES_MAX && !self.0.contains_key(&node.id) {
            self.0.pop_first();
        }
        let known = self.0.entry(node.id).or_default();
        if node.incarnation.0 > known.incarnation {
            (known.incarnation, known.address) = (node.incarnation.0, address.to_string());
        }
        known.mark = mark
            .filter(|_| node.incarnation.0 == known.incarnation)
            .unwrap_or(known.mark);
    }

    /// The answer to a node that starts.
    pub(super) fn answer(&self, id: NodeId, is_answering: impl FnOnce(NodeRef) -> bool) -> Bytes {
        let mut known = self.0.get(&id).cloned().unwrap_or_default();
        let incarnation = bifrust_model::Incarnation(known.incarnation);
        known.is_running = is_answering(NodeRef { id, incarnation });
        record::encode(VERSION, &known)
    }
}

/// The mark in a store; 0 if it has none.
pub(super) fn stored_mark(read: &dyn Read) -> Result<u64, StorageError> {
    let row = read.get(KV_META, MARK_KEY)?;
    Ok(row
        .and_then(|row| row.first_chunk().copied())
        .map_or(0, u64::from_be_bytes))
}

pub(super) fn write_mark(batch: &mut WriteBatch, mark: u64) {
    batch.put(
        KV_META,
        MARK_KEY,
        Bytes::copy_from_slice(&mark.to_be_bytes()),
    );
}

/// Asks the nodes at `addresses` whether this process may join them as the node of `store`. To be called before any of
/// them has seen it as a member. With `accepts_loss`, the folder may lack the end of what the node has written.
///
/// Returns whether any of them has answered.
pub async fn check_identity(
    rpc: &Rpc,
    store: &Store,
    addresses: &[SocketAddr],
    accepts_loss: bool,
) -> Result<bool, IdentityError> {
    let own = rpc.here().id();
    // A row that cannot be read ends the start anyway.
    let mark = stored_mark(store.read()).ok().filter(|_| !accepts_loss);
    let until = Instant::now() + ENDED_WITHIN;
    loop {
        let mut questions = JoinSet::new();
        for address in addresses.iter().copied() {
            let asked = tokio::time::timeout(ANSWER_WITHIN, ask(rpc.clone(), address));
            questions.spawn(async move { Some((address, asked.await.ok()??)) });
        }
        let answers: Vec<_> = questions.join_all().await.into_iter().flatten().collect();
        match verdict(own, mark, &answers) {
            Err(IdentityError::Running { .. }) if Instant::now() < until => {
                tokio::time::sleep(ASK_EVERY).await
            }
            verdict => return verdict.map(|()| !answers.is_empty()),
        }
    }
}

async fn ask(rpc: Rpc, address: SocketAddr) -> Option<Remembered> {
    let peer = rpc.identify(address).await.ok()?;
    let node = rpc.node(peer.node, address).ok()?;
    match node.call(outgoing(REMEMBERED), ANSWER_WITHIN).await {
        Ok(body) => record::decode(body.payload, VERSION).ok(),
        // That node is starting too.
        Err(CallError::Refused { .. }) => Some(Remembered::default()),
        Err(_) => None,
    }
}

fn verdict(
    own: NodeRef,
    mark: Option<u64>,
    answers: &[(SocketAddr, Remembered)],
) -> Result<(), IdentityError> {
    let node = own.id;
    if let Some((_, known)) = answers.iter().find(|(_, known)| known.is_running) {
        let address = known.address.clone();
        return Err(IdentityError::Running { node, address });
    }
    let is_ahead = |known: &Remembered| {
        known.incarnation >= own.incarnation.0 || mark.is_some_and(|mark| known.mark > mark)
    };
    match answers.iter().find(|(_, known)| is_ahead(known)) {
        Some(&(witness, _)) => Err(IdentityError::Outdated { node, witness }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::Incarnation;

    use super::*;

    fn start(number: u64) -> NodeRef {
        NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(number),
        }
    }

    #[test]
    fn only_a_later_start_with_the_last_mark_passes_once_the_earlier_one_has_ended() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut memory = Memory::default();
        let judge = |memory: &Memory, own, mark, is_running| {
            let answer = memory.answer(NodeId(1), |node| is_running && node == start(5));
            verdict(
                start(own),
                mark,
                &[(address, record::decode(answer, VERSION).unwrap())],
            )
        };
        assert_eq!(judge(&memory, 1, Some(0), true), Ok(()), "an unknown node");
        memory.note(start(5), address, Some(40));
        memory.note(start(5), address, None);
        memory.note(start(4), address, Some(30));
        assert_eq!(judge(&memory, 6, Some(40), false), Ok(()));
        assert_eq!(judge(&memory, 6, None, false), Ok(()));
        let running = judge(&memory, 6, Some(40), true);
        assert!(matches!(running, Err(IdentityError::Running { .. })));
        for (own, mark) in [(5, 40), (6, 39)] {
            let outdated = judge(&memory, own, Some(mark), false);
            assert!(matches!(outdated, Err(IdentityError::Outdated { .. })));
        }
    }
}
