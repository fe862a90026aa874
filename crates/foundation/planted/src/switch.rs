//! Which fault is planted.

use std::cell::Cell;

use crate::AnyFault;

thread_local! {
    static OF_THREAD: Cell<Option<AnyFault>> = const { Cell::new(None) };
}

/// Plants a fault for all that the current thread runs, in place of the one that it has.
///
/// # Panics
///
/// In a build without debug assertions, where the fault would have no effect.
pub fn plant(fault: impl Into<AnyFault>) {
    let fault = fault.into();
    OF_THREAD.set(Some(fault));
    assert!(
        crate::planted(fault),
        "a release build has no planted faults; build with `--profile quick` instead"
    );
}

/// Removes the fault of the current thread.
pub fn remove() {
    OF_THREAD.set(None);
}

/// Whether a test fails if the fault is planted.
pub fn is_found(fault: impl Into<AnyFault>, test: fn()) -> bool {
    plant(fault);
    let result = std::panic::catch_unwind(test);
    remove();
    result.is_err()
}

#[cfg(debug_assertions)]
#[inline]
pub(crate) fn is_on(fault: AnyFault) -> bool {
    use std::sync::LazyLock;

    /// The number of the protocol fault that all threads have.
    static OF_PROGRAM: LazyLock<Option<u8>> =
        LazyLock::new(|| std::env::var("BIFRUST_TEST_FAULT").ok()?.parse().ok());

    OF_THREAD.get() == Some(fault)
        || matches!(fault, AnyFault::Protocol(fault) if *OF_PROGRAM == Some(fault as u8))
}

#[cfg(debug_assertions)]
#[cfg(test)]
mod tests {
    use crate::{channel, lease, plant, planted, remove};

    #[test]
    fn only_the_planted_fault_is_on_and_only_in_its_thread() {
        let is_on = || planted(lease::Fault::DriftIgnored);
        plant(lease::Fault::DriftIgnored);
        assert!(is_on());
        assert!(!planted(lease::Fault::GrantedBehind));
        assert!(!planted(channel::Fault::DriftIgnored));
        assert!(!std::thread::spawn(is_on).join().unwrap());
        remove();
        assert!(!is_on());
    }
}
