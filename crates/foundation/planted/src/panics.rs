//! Panics in the threads of a node; the node has to end with the thread's name.

use std::cell::RefCell;
use std::path::PathBuf;

const IS_POSSIBLE: bool = cfg!(all(feature = "planted-faults", debug_assertions));

thread_local! {
    static OF_THREAD: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// A folder in which a test creates a file with the name of the thread that has to panic.
#[derive(Debug)]
pub struct Trigger(Option<PathBuf>);

impl Trigger {
    /// Sets the folder for the next node that the current thread starts.
    #[cfg(feature = "planted-faults")]
    pub fn plant(folder: PathBuf) {
        OF_THREAD.set(Some(folder));
    }

    /// Takes the planted folder, or reads the environment variable `BIFRUST_TEST_PANICS`.
    pub fn take() -> Self {
        if !IS_POSSIBLE {
            return Self(None);
        }
        let of_program = || std::env::var_os("BIFRUST_TEST_PANICS").map(PathBuf::from);
        Self(OF_THREAD.take().or_else(of_program))
    }

    /// Panics if the folder has a file for the current thread.
    #[inline]
    pub fn check(&self) {
        if IS_POSSIBLE
            && let Some(folder) = &self.0
            && let Some(name) = std::thread::current().name()
        {
            assert!(!folder.join(name).exists(), "planted by a test");
        }
    }
}
