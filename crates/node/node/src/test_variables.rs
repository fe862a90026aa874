//! The environment variables by which tests change a node's limits. `docs/internals/long-runs.md` describes them.
//!
//! `BIFRUST_TEST_NO_FSYNC` is read with the config, because it sets a public field of `Config`.

use std::sync::LazyLock;
use std::time::Duration;

pub(crate) struct TestVariables {
    pub(crate) split_bytes: Option<u64>,
    pub(crate) split_commands: Option<u32>,
    pub(crate) replace_after: Option<Duration>,
    pub(crate) leads_for: Option<Duration>,
    pub(crate) check_every: Option<Duration>,
    pub(crate) waits_percent: Option<u64>,
}

/// The first use logs a warning for each variable that is set.
pub(crate) static TEST_VARIABLES: LazyLock<TestVariables> = LazyLock::new(|| TestVariables {
    split_bytes: read("BIFRUST_TEST_SPLIT_BYTES"),
    split_commands: read("BIFRUST_TEST_SPLIT_COMMANDS"),
    replace_after: read("BIFRUST_TEST_REPLACE_AFTER_MS").map(Duration::from_millis),
    leads_for: read("BIFRUST_TEST_LEADS_FOR_MS").map(Duration::from_millis),
    check_every: read("BIFRUST_TEST_CHECK_EVERY_MS").map(Duration::from_millis),
    waits_percent: read("BIFRUST_TEST_WAITS_PERCENT"),
});

fn read<T: std::str::FromStr>(name: &str) -> Option<T> {
    let value = std::env::var(name).ok().filter(|it| !it.is_empty())?;
    let number = value.parse().ok();
    match number {
        Some(_) => tracing::warn!(value, "{name} is only for tests; unset it in production"),
        None => tracing::warn!(value, "{name} is ignored, because it is not a valid number"),
    }
    number
}
