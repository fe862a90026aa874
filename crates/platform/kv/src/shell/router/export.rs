//! Reads ranges from their leaders, for the backup of a node that does not have all of them.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::StorageError;
use bytes::Bytes;
use tokio::runtime::Handle;

use super::wire::{Failure, Method};
use super::{Requests, Router, query_error};
use crate::backup::RangeHeader;
use crate::backup::exports::{self, Exported, KEEP_EVERY, Wanted};
use crate::backup::part::{Page, Part, Place};
use crate::{Coprocessor, QueryError};

/// How long another node may take to answer. `bifrust backup` waits longer for this one.
const PATIENCE: Duration = Duration::from_secs(20);

/// Pause before a page is requested again.
const ASK_AGAIN: Duration = Duration::from_millis(200);

const LANE: TenantNumber = TenantNumber(0);

/// The ranges of one service that other nodes keep for a backup, until soon after this is dropped.
struct Kept {
    requests: Arc<Requests>,
    runtime: Handle,
    backup: u64,
}

struct RemotePart {
    kept: Arc<Kept>,
    node: NodeId,
    header: RangeHeader,
}

impl<C: Coprocessor> Router<C> {
    /// Has each leader take a snapshot of its range, with everything that was acknowledged before the call. Blocks.
    pub(crate) fn export(
        &self,
        runtime: &Handle,
        backup: u64,
    ) -> Result<Vec<Box<dyn Part>>, QueryError> {
        let kept = Arc::new(Kept {
            requests: self.requests.clone(),
            runtime: runtime.clone(),
            backup,
        });
        let deadline = Instant::now() + PATIENCE;
        let (mut parts, mut nodes) = (Vec::<Box<dyn Part>>::new(), BTreeSet::new());
        let mut next = Some(Bytes::new());
        while let Some(key) = next {
            let wanted = kept.wanted(None, Place::default());
            let asked = self
                .requests
                .ask(Method::Export, wanted, LANE, &key, deadline);
            let (answer, _) = runtime.block_on(asked).map_err(query_error)?;
            let Exported { node, range } =
                exports::decode(answer).map_err(|_| QueryError::Failed)?;
            let node = NodeId::read(&node).map_err(|_| QueryError::Failed)?;
            if nodes.insert(node) {
                runtime.spawn(keep(Arc::downgrade(&kept), node));
            }
            next = range.end.clone();
            let (kept, header) = (kept.clone(), range);
            parts.push(Box::new(RemotePart { kept, node, header }));
        }
        Ok(parts)
    }
}

impl Kept {
    fn wanted(&self, range: Option<u64>, from: Place) -> Bytes {
        let backup = self.backup;
        exports::encode(&Wanted {
            backup,
            range,
            from,
        })
    }

    async fn ask(&self, node: NodeId, wanted: Bytes, until: Instant) -> Result<Bytes, Failure> {
        let asked = (self.requests).ask_node(node, Method::ExportedPage, wanted, until);
        asked.await
    }
}

/// Tells a node regularly that the backup still runs.
async fn keep(kept: Weak<Kept>, node: NodeId) {
    loop {
        tokio::time::sleep(KEEP_EVERY).await;
        let Some(kept) = kept.upgrade() else {
            return;
        };
        let wanted = kept.wanted(None, Place::default());
        // If the node has lost the ranges, the next request for a page fails.
        let _ = kept.ask(node, wanted, Instant::now() + KEEP_EVERY).await;
    }
}

impl Part for RemotePart {
    fn header(&self) -> RangeHeader {
        self.header.clone()
    }

    /// The other node decides about the size of the page.
    fn page(&self, from: Place, _: usize) -> Result<Page, StorageError> {
        let Self { kept, node, header } = self;
        let wanted = kept.wanted(Some(header.id), from);
        let deadline = Instant::now() + PATIENCE;
        let why = loop {
            match (kept.runtime).block_on(kept.ask(*node, wanted.clone(), deadline)) {
                Ok(page) => match exports::decode(page) {
                    Ok(page) => return Ok(page),
                    Err(_) => break "its answer could not be decoded",
                },
                Err(Failure::Failed) => break "it was restarted, or could not read its disk",
                Err(_) if Instant::now() >= deadline => break "it does not answer",
                Err(_) => std::thread::sleep(ASK_AGAIN),
            }
        };
        Err(StorageError::Engine(format!(
            "node {node} did not send range {} for the backup: {why}; start a new backup",
            header.id
        )))
    }
}
