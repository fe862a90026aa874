//! Which events a node logs.

use bifrust_log_lines::Targets;
use bifrust_node::config::{Log, LogFormat};
use tracing::level_filters::LevelFilter;

/// Starts logging to stderr.
pub(crate) fn start(log: &Log) -> anyhow::Result<()> {
    // Events of single connections have their own target, so that every log level is usable on a
    // node with many clients.
    let events = if log.has_connections {
        LevelFilter::DEBUG
    } else {
        LevelFilter::OFF
    };
    let level: LevelFilter = log.level.parse()?;
    let filter = Targets::new()
        .with_default(level)
        .with_target("bifrust::event", events)
        .with_target("bifrust::audit", LevelFilter::INFO);
    let is_json = matches!(log.format, LogFormat::Json);
    bifrust_log_lines::start_with_node_names(filter, is_json, bifrust_api::node_names::name_of)?;
    log::set_logger(&EngineFailures)
        .map_err(|error| anyhow::anyhow!("logging cannot be started: {error}"))?;
    log::set_max_level(log::LevelFilter::Error);
    Ok(())
}

/// Logs why a background thread of the storage engine has failed. The engine reports the cause only through the crate
/// `log`, and tells its callers only that something has failed.
struct EngineFailures;

impl log::Log for EngineFailures {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        // Other libraries use that crate too, and clients could fill the log through them.
        metadata.target() == "fjall::worker_pool"
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            tracing::error!(cause = %record.args(), "a flush or compaction of the storage engine has failed");
        }
    }

    fn flush(&self) {}
}
