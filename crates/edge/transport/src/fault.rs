//! A deliberate violation of the MQTT standard. A test of the conformance suite checks that it finds it.
//!
//! It exists only in builds with the feature `planted-faults`.

/// One violation. The environment variable `BIFRUST_TEST_FAULT` selects it by its number, which no fault of
/// `bifrust-mqtt` has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Fault {
    /// WebSocket text frames are accepted like binary ones.
    TextFrameTaken = 23,
}

/// Whether this fault is active.
#[cfg(not(feature = "planted-faults"))]
#[inline]
pub(crate) const fn planted(_: Fault) -> bool {
    false
}

/// Whether this fault is active.
#[cfg(feature = "planted-faults")]
pub(crate) fn planted(fault: Fault) -> bool {
    use std::sync::OnceLock;
    static PLANTED: OnceLock<Option<u8>> = OnceLock::new();
    let number = PLANTED.get_or_init(|| std::env::var("BIFRUST_TEST_FAULT").ok()?.parse().ok());
    *number == Some(fault as u8)
}
