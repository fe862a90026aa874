//! Reads and deletes retained messages for the API.

use std::time::Duration;

use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_retain::{Cursor, PageLimit, RetainError};

use super::Broker;
use crate::error::Error;
use crate::outage::{self, answer};

/// Maximum size of the messages that one page reads, in bytes.
const PAGE_BYTES: usize = 4 << 20;

/// Maximum time to wait for a page.
const READ_WITHIN: Duration = Duration::from_secs(15);

/// Maximum time to wait for a removal. It goes on after that.
const REMOVE_WITHIN: Duration = Duration::from_secs(45);

impl Broker {
    /// Reads one page of retained messages.
    pub async fn scan_retained(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        from: Option<Cursor>,
        messages: usize,
    ) -> Result<bifrust_retain::Page, Error> {
        let (retain, now_ms) = (&self.services.retain, self.services.clock.now_ms());
        let limit = PageLimit {
            messages,
            bytes: PAGE_BYTES,
        };
        let page = answer(outage::RETAINED, READ_WITHIN, |done| {
            retain.scan(tenant, filter, from, limit, now_ms, done)
        });
        (page.await.unwrap_or(Err(RetainError::Stopping))).map_err(failed)
    }

    /// Deletes retained messages as [`bifrust_retain::Retain::remove`] does, and returns their number.
    pub async fn remove_retained(
        &self,
        tenant: TenantNumber,
        filter: Option<TopicFilter>,
        age: Duration,
    ) -> Result<u64, Error> {
        let (retain, now_ms) = (&self.services.retain, self.services.clock.now_ms());
        let removed = answer(outage::RETAINED, REMOVE_WITHIN, |done| {
            retain.remove(tenant, filter, age, now_ms, done)
        });
        match removed.await {
            Some(result) => result.map_err(failed),
            None => Err(Error::unavailable(
                "the deletion is not finished and goes on; repeat the request to wait for its end",
            )),
        }
    }
}

fn failed(error: RetainError) -> Error {
    Error::unavailable(match error {
        RetainError::Refused(why) => format!("retained messages cannot be deleted now: {why}"),
        RetainError::Unknown => "the store did not confirm the deletion; repeat it".to_owned(),
        error => error.to_string(),
    })
}
