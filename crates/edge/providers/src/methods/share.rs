//! What the methods of all tenants share: the threads that verify signatures, and the caches of answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_plugin_api::AuthError;

use super::cache::Cache;
use super::jwt::yield_to_connections;
use super::pool::{Lane, Pool, Size};
use super::{Identity, ServerLimits, Surroundings};
use crate::later::later;

/// The limits of each method of a tenant. The cache and the queue are those of all tenants together.
pub(super) const LIMITS: ServerLimits = ServerLimits {
    // The endpoint has these two.
    timeout: Duration::MAX,
    concurrency: usize::MAX,
    queue_max: 50_000,
    cache_for: Duration::from_secs(60),
    cache_max: 100_000,
    breaker_failures: 5,
    breaker_pause: Duration::from_secs(5),
};

/// Work that a thread takes out once.
type Work = std::cell::Cell<Option<Box<dyn FnOnce() + Send>>>;

/// The threads and caches for the methods of tenants.
pub struct TenantShare {
    pool: Pool<Work, ()>,
    pub(super) connects: Arc<Cache<Arc<Identity>>>,
    pub(super) topics: Arc<Cache<bool>>,
    methods: AtomicU64,
}

impl TenantShare {
    /// Starts up to `threads` threads when they are needed.
    pub fn new(threads: usize, around: Surroundings<'_>) -> Result<Arc<Self>, String> {
        let size = Size {
            threads,
            batch: 1,
            queue: LIMITS.queue_max,
        };
        let pool = Pool::new(size, around, || {
            yield_to_connections();
            Box::new(|all: &[Work]| {
                Ok(all
                    .iter()
                    .filter_map(Work::take)
                    .map(|work| work())
                    .collect())
            })
        });
        Ok(Arc::new(Self {
            pool,
            connects: Arc::new(Cache::new(&LIMITS, around)?.shared()),
            topics: Arc::new(Cache::new(&LIMITS, around)?.shared()),
            methods: AtomicU64::new(0),
        }))
    }

    /// Runs work of a few milliseconds at most in the tenant's turn. It holds `bytes` while it waits.
    pub async fn compute<T: Send + 'static>(
        &self,
        tenant: Option<TenantName>,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AuthError> {
        let (answering, answer) = later();
        let work = Work::new(Some(Box::new(|| answering.answer(work()))));
        self.pool.submit(Lane::Connect(tenant), bytes, work).await?;
        Ok(answer.await)
    }

    /// A number that keeps the cached answers of one method apart from those of all others, and of its earlier versions.
    pub(super) fn number_method(&self) -> u64 {
        self.methods.fetch_add(1, Ordering::Relaxed)
    }
}
