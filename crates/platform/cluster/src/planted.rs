//! Faults that tests plant on purpose, to check that the other tests find them.

/// Whether the named fault is planted: only in builds with the feature `planted-faults`, and only if
/// `BIFRUST_PLANTED` names it.
pub(crate) fn planted(bug: &str) -> bool {
    cfg!(feature = "planted-faults") && {
        static CHOSEN: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
        let chosen = CHOSEN.get_or_init(|| std::env::var("BIFRUST_PLANTED").ok());
        chosen.as_deref() == Some(bug)
    }
}
