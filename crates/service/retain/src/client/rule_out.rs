//! Rules out filters without retained messages, with one query for each range instead of a scan for each filter.

use bifrust_kv::{QueryError, Then};
use bifrust_model::{TenantNumber, TopicFilter};
use bytes::Bytes;

use super::Retain;
use crate::store::{Found, Query, prefix};

impl Retain {
    /// Passes the numbers of those filters to `done` for which a [scan](Self::scan) would find no message. It may leave
    /// some out, for example if a range does not answer.
    pub fn rule_out<'a>(
        &self,
        tenant: TenantNumber,
        filters: impl Iterator<Item = (u64, &'a TopicFilter)>,
        done: Then<Vec<u64>>,
    ) {
        let prefixes = filters.map(|(number, filter)| (prefix(tenant, filter).into(), number));
        let mut prefixes: Vec<_> = prefixes.collect();
        prefixes.sort_unstable();
        self.rule_out_rest(prefixes, Vec::new(), done);
    }

    fn rule_out_rest(
        &self,
        mut rest: Vec<(Bytes, u64)>,
        mut empty: Vec<u64>,
        done: Then<Vec<u64>>,
    ) {
        let Some((first, _)) = rest.first().cloned() else {
            return done(empty);
        };
        let query = Query::Occupied(rest.iter().map(|(prefix, _)| prefix.clone()).collect());
        let retain = self.clone();
        let answered = move |answer: Result<(Found, Option<Bytes>), QueryError>| {
            let Ok((found, end)) = answer else {
                return done(empty);
            };
            let here =
                rest.partition_point(|(prefix, _)| end.as_ref().is_none_or(|end| prefix < end));
            for (at, (prefix, number)) in (0..).zip(rest.drain(..here.max(1))) {
                // The topics that match may go on in the next range.
                let goes_on = end.as_ref().is_some_and(|end| end.starts_with(&prefix));
                if !goes_on && found.occupied.binary_search(&at).is_err() {
                    empty.push(number);
                }
            }
            retain.rule_out_rest(rest, empty, done);
        };
        self.0.range.query_range(&first, query, Box::new(answered));
    }
}
