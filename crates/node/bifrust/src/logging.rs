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
    let engine = level.min(if level >= LevelFilter::DEBUG {
        LevelFilter::INFO
    } else {
        LevelFilter::WARN
    });
    let filter = Targets::new()
        .with_default(level)
        .with_target("bifrust::event", events)
        .with_target("bifrust::audit", LevelFilter::INFO)
        .with_target("fjall", engine)
        .with_target("lsm_tree", engine)
        // This module warns only when it declines a compaction, which `storage` expects and repeats.
        .with_target(
            "lsm_tree::compaction::worker",
            engine.min(LevelFilter::ERROR),
        );
    let is_json = matches!(log.format, LogFormat::Json);
    bifrust_log_lines::start_with_node_names(filter, is_json, bifrust_api::node_names::name_of)
}
