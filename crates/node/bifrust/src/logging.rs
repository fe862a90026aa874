//! Log lines on stderr.

use std::io::IsTerminal as _;

use bifrust_node::config::{Log, LogFormat};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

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
        .with_target("lsm_tree", engine);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    let all = tracing_subscriber::registry();
    let started = match log.format {
        LogFormat::Text => all.with(lines.with_filter(filter)).try_init(),
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true);
            all.with(lines.with_filter(filter)).try_init()
        }
    };
    started.map_err(|error| anyhow::anyhow!("logging cannot be started: {error}"))
}
