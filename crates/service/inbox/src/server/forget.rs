//! Deletes a session's records of publishers that are gone. Unlike [`Task::Tidy`], this also works if a split has put
//! the publishers into other ranges.
//!
//! The records are read first. A publisher that has neither a session nor a will afterwards can repeat nothing that
//! they contain. If it has returned and published since, its record has changed, and stays.

use std::sync::Arc;

use bifrust_kv::{Client, Then};
use bifrust_model::{SessionKey, TenantNumber};

use super::{Hub, Outcome, Task, Tasks};
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::store::{Answer, Command, Forget, PublisherRecord, Query, Store};

/// Milliseconds before a pass through the records. Passes are rare, because each record costs a query.
const DELAY_MS: u64 = 300_000;

impl Hub {
    pub(super) fn plan_tidying(&self, session: SessionKey, incarnation: u64) {
        let forget = Task::Forget {
            session: session.clone(),
            incarnation,
        };
        self.timer.add(self.clock.now_ms() + DELAY_MS, forget);
        self.timer.add_now(Task::Tidy {
            session,
            incarnation,
        });
    }
}

impl Tasks {
    /// Checks the records after `after`, page by page.
    pub(super) fn forget(
        &self,
        session: SessionKey,
        incarnation: u64,
        after: Option<PublisherRecord>,
        done: Then<Outcome>,
    ) {
        let (tasks, key) = (self.clone(), Prefix::new(&session));
        let query = Query::Records {
            session: session.clone(),
            incarnation,
            after,
        };
        let found = move |answer| match answer {
            Ok(Answer::Records(records)) if records.is_empty() => done(Outcome::Done),
            Ok(Answer::Records(records)) => tasks.forget_page(session, incarnation, records, done),
            _ => done(Outcome::Failed),
        };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }

    fn forget_page(
        self,
        session: SessionKey,
        incarnation: u64,
        records: Vec<PublisherRecord>,
        done: Then<Outcome>,
    ) {
        let (ranges, tenant, last) = (self.client.clone(), session.tenant, records.last().cloned());
        let checked = move |records: Vec<PublisherRecord>| {
            if records.is_empty() {
                return self.forget(session, incarnation, last, done);
            }
            let command = Command::Forget(Forget {
                session: session.clone(),
                incarnation,
                records,
            });
            let (tasks, lane) = (self.clone(), session.clone());
            let deleted = move |outcome| match outcome {
                Outcome::Done => tasks.forget(session, incarnation, last, done),
                Outcome::Failed => done(outcome),
            };
            self.settle(&lane, command, Box::new(deleted));
        };
        keep_gone(ranges, tenant, records, Box::new(checked));
    }
}

/// Returns the records of those publishers that have neither a session nor a will.
pub(super) fn keep_gone(
    ranges: Client<Store>,
    tenant: TenantNumber,
    records: Vec<PublisherRecord>,
    done: Then<Vec<PublisherRecord>>,
) {
    let if_gone: Start<PublisherRecord, Option<PublisherRecord>> = Arc::new(move |record, done| {
        let client = record.publisher.clone();
        let key = Prefix::of(tenant, &client);
        let query = Query::HasRows(SessionKey { tenant, client });
        let answered = move |answer| {
            done(matches!(answer, Ok(Answer::Exists(false))).then_some(record));
        };
        ranges.query(key.as_bytes(), query, Box::new(answered));
    });
    gather(
        records,
        if_gone,
        Box::new(move |gone| done(gone.into_iter().flatten().collect())),
    );
}
