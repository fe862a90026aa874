//! Finds the tenants that have retained messages.

use bifrust_kv::QueryError;
use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::Retain;
use crate::store::{Found, Query};
use crate::{RetainError, Then};

impl Retain {
    /// Finds the first tenant from the number `first` on that has retained messages.
    pub fn next_owner(
        &self,
        first: TenantNumber,
        done: Then<Result<Option<TenantNumber>, RetainError>>,
    ) {
        self.owner_from(first.key().to_vec().into(), done);
    }

    fn owner_from(&self, from: Bytes, done: Then<Result<Option<TenantNumber>, RetainError>>) {
        let retain = self.clone();
        let answered = move |answer: Result<(Found, Option<Bytes>), QueryError>| match answer {
            Ok((Found { next: None, .. }, Some(range_end))) => retain.owner_from(range_end, done),
            Ok((Found { next: key, .. }, _)) => {
                let number = key.and_then(|key| key.first_chunk().copied());
                done(Ok(number.map(u64::from_be_bytes).map(TenantNumber)));
            }
            Err(error) => done(Err(error.into())),
        };
        let query = Query::FirstKey(from.clone());
        self.0.range.query_range(&from, query, Box::new(answered));
    }
}
