//! Asks whether every key of a service has a leader. What nodes publish cannot tell: no node reports a range that has
//! lost all of its replicas.

use std::pin::Pin;
use std::time::{Duration, Instant};

use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::Node;
use crate::{Coprocessor, Router, Wire};

/// How long the leader of one range may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// The ranges of one service, whatever the type of its coprocessor.
pub(super) trait Coverage: Send + Sync {
    /// Whether the leaders of all ranges answer.
    fn is_led(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}

impl<C> Coverage for Router<C>
where
    C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
{
    fn is_led(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(async {
            let mut from = Some(Bytes::new());
            while let Some(key) = from {
                let deadline = Instant::now() + PATIENCE;
                match self.position(TenantNumber(0), &key, deadline).await {
                    Ok(position) => from = position.end,
                    Err(_) => return false,
                }
            }
            true
        })
    }
}

impl Node {
    pub(crate) async fn are_all_ranges_led(&self) -> bool {
        let services: Vec<_> = (self.owner.services().iter())
            .map(|hosted| hosted.coverage.clone())
            .collect();
        for service in services {
            if !service.is_led().await {
                return false;
            }
        }
        true
    }
}
