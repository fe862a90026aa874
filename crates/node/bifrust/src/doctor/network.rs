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
        let takes_certificates = (listener.tls.as_ref())
            .is_some_and(|tls| tls.clients.is_some() || config.self_service.is_some());
        let which = match listener.transport {
            Transport::Tcp | Transport::Tls => continue,
            _ if !listener.websocket.allowed_origins.is_empty() => continue,
            _ if config.needs_no_password(listener) => "because it needs no password",
            _ if takes_certificates => "if the browser shows a client certificate",
            _ => continue,
        };
        found.push(Found::Warning(format!(
            "{} refuses the web pages of other hosts {which}; to let pages connect, list their origins in allowed_origins",
            listener.address
        )));
    }
    found
}
