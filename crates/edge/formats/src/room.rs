//! Lets work on a large file ask for memory before it takes that memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Small amounts add up to this size before the node is asked. So a small request works on a node that is low on memory.
const STEP_BYTES: usize = 2 << 20;

/// The memory that one request may take. Clones share it.
///
/// The node measures what it uses whenever it is asked. So nothing has to be given back, and the errors of estimates do
/// not add up.
#[derive(Clone)]
pub struct Room(Arc<Shared>);

struct Shared {
    ask: Box<dyn Fn(usize) -> Result<(), String> + Send + Sync>,
    unasked: AtomicUsize,
    refusal: OnceLock<String>,
}

impl Room {
    /// `ask` fails, with the reason, if the node lacks so many further bytes.
    pub fn new(ask: impl Fn(usize) -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            ask: Box::new(ask),
            unasked: AtomicUsize::new(0),
            refusal: OnceLock::new(),
        }))
    }

    /// A room that refuses nothing.
    pub fn unlimited() -> Self {
        Self::new(|_| Ok(()))
    }

    /// Call this before about so many bytes are allocated.
    pub fn take(&self, bytes: usize) -> Result<(), String> {
        let earlier = self.0.unasked.fetch_add(bytes, Ordering::Relaxed);
        if earlier.saturating_add(bytes) < STEP_BYTES {
            return Ok(());
        }
        self.0.unasked.store(0, Ordering::Relaxed);
        let asked = (self.0.ask)(bytes.saturating_add(STEP_BYTES));
        asked.map_err(|why| self.0.refusal.get_or_init(|| why).clone())
    }

    /// Why the room has refused memory. That tells a lack of memory from a mistake in the file.
    pub fn refusal(&self) -> Option<String> {
        self.0.refusal.get().cloned()
    }
}
