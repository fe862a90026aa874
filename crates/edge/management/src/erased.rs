//! A shared pointer that keeps the build fast.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// Like an `Arc<T>`, but the compiler proves only once that `T` is `Send` and `Sync`.
///
/// With a plain `Arc`, the compiler repeats that proof for each future that holds the pointer. The services of a node
/// consist of thousands of types, and the API has hundreds of such futures.
pub struct Erased<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Erased<T> {
    /// Moves the value to the heap.
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T: Default + Send + Sync + 'static> Default for Erased<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: Send + Sync + 'static> From<Arc<T>> for Erased<T> {
    fn from(value: Arc<T>) -> Self {
        Self(value)
    }
}

impl<T> Clone for Erased<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Erased<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
