//! What the node's ports keep from other machines and from web pages.

use bifrust_node::Config;
use bifrust_node::config::Transport;

use super::Found;

pub(super) fn check(config: &Config) -> Vec<Found> {
    let missing = bifrust_node::check_addresses(config)
        .err()
        .unwrap_or_default();
    let mut found = Vec::from_iter(missing.0.iter().map(|it| Found::Error(it.to_string())));
    if let Some(api) = (config.api).filter(|api| config.api_access.metrics.is_closed_at(*api)) {
        found.push(Found::Warning(format!(
            "/metrics answers 401 at {api}; to let Prometheus read it, set api.metrics_token_file"
        )));
    }
    for listener in &config.listeners {
        if matches!(listener.transport, Transport::Ws | Transport::Wss)
            && listener.websocket.allowed_origins.is_empty()
            && config.needs_no_password(listener)
        {
            found.push(Found::Warning(format!(
                "{} needs no password, so it refuses the web pages of other hosts; to let one connect, add its origin \
                 to allowed_origins",
                listener.address
            )));
        }
    }
    found
}
