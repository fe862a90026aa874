//! The HTTP service of a tenant, behind a circuit breaker of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bifrust_egress::{Cause, Endpoint, RequestError};
use bifrust_plugin_api::AuthError;
use parking_lot::{Mutex, MutexGuard};

use super::{Checked, format, results};
use crate::methods::breaker::Breaker;
use crate::methods::pool::Failure;
use crate::methods::share::LIMITS;

pub(super) struct TenantServer {
    endpoint: Endpoint,
    breaker: Mutex<Breaker>,
    /// Whether the server has to show by a valid answer that it expects these requests. Until then, each other response
    /// counts as an outage, so the breaker protects a web site whose URL a tenant has entered.
    is_unproven: AtomicBool,
}

impl TenantServer {
    pub(super) fn new(endpoint: Endpoint) -> Arc<Self> {
        let breaker = Breaker::new(LIMITS.breaker_failures, LIMITS.breaker_pause).into();
        Arc::new(Self {
            is_unproven: endpoint.egress().needs_consent().into(),
            endpoint,
            breaker,
        })
    }

    pub(super) async fn ask(
        self: Arc<Self>,
        cause: Cause,
        check: Vec<u8>,
    ) -> Result<Checked, AuthError> {
        self.breaker()
            .check(Instant::now())
            .map_err(AuthError::Failed)?;
        let egress = self.endpoint.egress().clone();
        egress
            .run(self.request(cause, check))
            .await
            .ok_or(AuthError::Busy)?
    }

    async fn request(self: Arc<Self>, cause: Cause, check: Vec<u8>) -> Result<Checked, AuthError> {
        let turn = self
            .endpoint
            .turn(cause, check.len())
            .await
            .ok_or(AuthError::Busy)?;
        self.breaker()
            .begin(Instant::now())
            .map_err(AuthError::Failed)?;
        let body = format::request(&[check]);
        let result = match turn
            .post(&[("content-type", "application/json")], body)
            .await
        {
            Ok(response) => results(&response, 1),
            Err(error @ RequestError::TooLarge { .. }) => Err(Failure::Rejected(error.to_string())),
            Err(error) => Err(Failure::Outage(error.to_string())),
        };
        let result = match result {
            Err(Failure::Rejected(why)) if self.is_unproven.load(Ordering::Relaxed) => {
                Err(Failure::Outage(why))
            }
            result => result.inspect(|_| self.is_unproven.store(false, Ordering::Relaxed)),
        };
        self.breaker().end(
            Instant::now(),
            result.as_ref().err().and_then(Failure::outage),
        );
        result
            .map(|mut one| one.remove(0))
            .map_err(|failure| failure.error())
    }

    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock()
    }
}
