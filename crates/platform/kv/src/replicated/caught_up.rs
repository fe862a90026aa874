//! Waits until the replicas on this node have everything that was acknowledged. A backup reads them.

use std::time::{Duration, Instant};

use bifrust_model::TenantNumber;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{Coprocessor, Driver, OpenError, QueryError, RangeId, Router, Wire};

/// How long the leaders may take to answer, and the replicas to catch up.
const PATIENCE: Duration = Duration::from_secs(30);

/// Pause between two looks at a replica that is behind.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Waits for all ranges of one service. Fails if this node has no replica of one of them.
pub(super) async fn wait_until_caught_up<C>(
    router: Router<C>,
    driver: Driver,
) -> Result<(), OpenError>
where
    C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
{
    let deadline = Instant::now() + PATIENCE;
    let mut from = Bytes::new();
    loop {
        let position = router.position(TenantNumber(0), &from, deadline).await;
        let position = position.map_err(OpenError::Behind)?;
        while stored(&driver, position.range).await? < position.applied {
            if Instant::now() >= deadline {
                return Err(OpenError::Behind(QueryError::NoLeader));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        match position.end {
            Some(end) => from = end,
            None => return Ok(()),
        }
    }
}

/// The position up to which the store has the rows of the replica on this node. Asks for those that are deferred.
async fn stored(driver: &Driver, range: RangeId) -> Result<u64, OpenError> {
    let (tell, told) = oneshot::channel();
    driver.call(move |core| {
        let _ = tell.send(core.store_rows(range)); // Received below.
    });
    let stored = told.await.map_err(|_| OpenError::Stopping)?;
    stored.ok_or(OpenError::NotHere)
}
