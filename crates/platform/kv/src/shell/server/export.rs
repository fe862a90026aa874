//! Gives the ranges that this node leads to the backups of other nodes.

use std::sync::Arc;
use std::time::Instant;

use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::Read;
use bytes::Bytes;
use parking_lot::MutexGuard;

use super::{Answer, Inner, LocalRange, Server};
use crate::backup::exports::{self, Exported, Exports, Wanted};
use crate::backup::part::{PAGE_BYTES, Part as _, Place};
use crate::backup::{LocalPart, Service};
use crate::rows::meta;
use crate::shell::reader::Job;
use crate::shell::router::wire::{AnswerHeader, Failure};
use crate::{Coprocessor, ExecuteError, OpenError, QueryError, RangeId, Then};

impl<C: Coprocessor> Server<C> {
    /// Keeps a snapshot of a range, if this node leads it.
    pub(super) fn export(
        &self,
        local: LocalRange<C>,
        key: &[u8],
        from: NodeId,
        wanted: Bytes,
        done: Then<Answer>,
    ) {
        let Ok(Wanted { backup, .. }) = exports::decode(wanted) else {
            return done(Answer::refusal(Failure::Failed));
        };
        let (inner, handle) = (self.inner.clone(), local.handle.clone());
        let may_read = move |may: Result<(), ExecuteError>| {
            if let Err(error) = may {
                return local.refuse(Failure::from(error), done);
            }
            let part = match inner.snapshot_of(local.range) {
                Ok(part) => (local.range.0, Arc::new(part)),
                Err(error) => return done(failed(&error)),
            };
            let part = inner.exports().add(Instant::now(), from, backup, part);
            let exported = exports::encode(&Exported {
                node: inner.node.0.to_be_bytes().to_vec(),
                range: part.header(),
            });
            done(Answer::of(inner.node, local.handle.bounds(), exported));
        };
        handle.read(key, Box::new(may_read));
    }

    /// Answers with a page of a kept snapshot, wherever its range is by now.
    pub(super) fn read_exported(&self, from: NodeId, wanted: Bytes, done: Then<Answer>) {
        let found = exports::decode(wanted).ok().and_then(|wanted: Wanted| {
            let part = self.inner.exports().find(Instant::now(), from, &wanted)?;
            Some((part, wanted.from))
        });
        let Some((part, from)) = found else {
            return done(Answer::refusal(Failure::Failed));
        };
        let job = Box::new(PageJob { part, from, done });
        self.inner.readers.queries.submit(TenantNumber(0), job);
    }

    /// Drops the snapshots of backups that have ended, until the task is dropped.
    pub(crate) async fn expire_exports(self) {
        loop {
            tokio::time::sleep(exports::KEEP_EVERY).await;
            self.inner.exports().expire(Instant::now());
        }
    }
}

impl<C: Coprocessor> Inner<C> {
    fn snapshot_of(&self, range: RangeId) -> Result<LocalPart, OpenError> {
        let rows = crate::detached(self.store.snapshot(), C::KEYSPACES);
        let range = meta::descriptor(&*rows, range)?;
        LocalPart::new(rows.into(), Service::of::<C>(), range)
    }

    fn exports(&self) -> MutexGuard<'_, Exports> {
        self.exports.lock()
    }
}

struct PageJob {
    part: Arc<LocalPart>,
    from: Place,
    done: Then<Answer>,
}

impl Job for PageJob {
    fn run(self: Box<Self>, _: &dyn Read) {
        (self.done)(match self.part.page(self.from, PAGE_BYTES) {
            Ok(page) => Answer {
                result: Ok(exports::encode(&page)),
                header: AnswerHeader::default(),
            },
            Err(error) => failed(&error),
        });
    }

    fn refuse(self: Box<Self>, error: QueryError) {
        (self.done)(Answer::refusal(Failure::from(error)));
    }
}

fn failed(error: &dyn std::error::Error) -> Answer {
    tracing::error!(%error, "could not read a range for a backup");
    Answer::refusal(Failure::Failed)
}
