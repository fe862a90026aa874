//! Divides the links of a node among several threads.

use std::sync::Arc;

use tokio::runtime::Handle;

/// The runtimes that serve links, each on a thread of its own. A link stays with the one that has started it.
pub(super) struct LinkThreads(Vec<Arc<Handle>>);

impl LinkThreads {
    pub(super) fn new(runtimes: Vec<Handle>) -> Self {
        Self(runtimes.into_iter().map(Arc::new).collect())
    }

    /// The runtime with the fewest links. The result counts as one more until it is dropped.
    pub(super) fn take_emptiest(&self) -> Option<Arc<Handle>> {
        let all = self.0.iter();
        all.min_by_key(|runtime| Arc::strong_count(runtime))
            .cloned()
    }
}
