//! Deletes a partition's records of publishers that are gone, as [`crate::server::forget`] does for a session.

use bifrust_kv::Then;

use super::Groups;
use crate::PartitionKey;
use crate::server::Outcome;
use crate::server::forget::keep_gone;
use crate::store::PublisherRecord;
use crate::store::group::{Action, GroupAnswer, GroupQuery};

impl Groups {
    /// Checks the records after `after`, page by page.
    pub(crate) fn forget(
        self,
        key: PartitionKey,
        after: Option<PublisherRecord>,
        done: Then<Outcome>,
    ) {
        let (groups, asked) = (self.clone(), key.clone());
        let found = move |answer| match answer {
            Ok(GroupAnswer::Records(records)) if records.is_empty() => done(Outcome::Done),
            Ok(GroupAnswer::Records(records)) => {
                let (client, tenant, last) =
                    (self.client.clone(), key.tenant, records.last().cloned());
                keep_gone(
                    client,
                    tenant,
                    records,
                    Box::new(move |gone| self.forget_page(key, gone, last, done)),
                );
            }
            _ => done(Outcome::Failed),
        };
        groups.query(
            &asked,
            GroupQuery::Records {
                key: asked.clone(),
                after,
            },
            Box::new(found),
        );
    }

    fn forget_page(
        self,
        key: PartitionKey,
        gone: Vec<PublisherRecord>,
        last: Option<PublisherRecord>,
        done: Then<Outcome>,
    ) {
        if gone.is_empty() {
            return self.forget(key, last, done);
        }
        let (groups, changed) = (self.clone(), key.clone());
        let deleted = move |result: Result<_, _>| match result {
            Ok(_) => self.forget(key, last, done),
            Err(_) => done(Outcome::Failed),
        };
        groups.execute(&changed, Action::Forget(gone), Box::new(deleted));
    }
}
