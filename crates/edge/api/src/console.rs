//! Serves the files of the web console, which are part of the program. They hold no data: the console calls `/v1`.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::handler::ApiState;

/// No inline script or style, no HTML from strings, and no frame around it. The MQTT client may use any WebSocket, because
/// a load balancer can give the listener another host and port.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self' ws: wss:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal)+) => { &[$(($name, include_str!(concat!("../console/", $name)))),+] };
}

const FILES: &[(&str, &str)] = files![
    "api.js"
    "chart.js"
    "connection.js"
    "controls.css"
    "controls.js"
    "dom.js"
    "explorer.css"
    "explorer/details.js"
    "explorer/list.js"
    "explorer/plot.js"
    "explorer/session.js"
    "explorer/tree.js"
    "features.js"
    "fields.js"
    "filters.js"
    "findings.js"
    "format.js"
    "health.js"
    "icon.svg"
    "index.html"
    "interaction.js"
    "keep.js"
    "kinds.js"
    "layout.css"
    "live.js"
    "login.js"
    "main.js"
    "names.js"
    "packets.js"
    "pages/audit.js"
    "pages/client.js"
    "pages/clients.js"
    "pages/dashboard.js"
    "pages/group.js"
    "group/actions.js"
    "pages/groups.js"
    "pages/keys.js"
    "pages/mqtt.js"
    "pages/nodes.js"
    "pages/objects.js"
    "pages/overview.js"
    "pages/passwords.js"
    "pages/problems.js"
    "pages/settings.js"
    "pages/subscriptions.js"
    "pages/tenants.js"
    "pages/topics.js"
    "pages/trace.js"
    "pages/usage.js"
    "pages/users.js"
    "pages/why.js"
    "parts.css"
    "parts.js"
    "payload.js"
    "rights.js"
    "roles.js"
    "routes.js"
    "shell.js"
    "snippets.js"
    "sort.js"
    "transfer.js"
    "user/outcome.js"
    "user/password.js"
    "user/secrets.js"
    "user/topics.js"
];

pub(crate) fn routes() -> Router<ApiState> {
    let mut routes = Router::new().route("/console", get(Redirect::temporary("console/")));
    for &(name, text) in FILES {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let tag = format!("\"{:016x}\"", hasher.finish());
        let path = format!("/console/{}", name.trim_end_matches("index.html"));
        routes = routes.route(
            &path,
            get(async move |request: HeaderMap| file(name, text, &tag, &request)),
        );
    }
    routes
}

fn file(name: &str, text: &'static str, tag: &str, request: &HeaderMap) -> Response {
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        // Browsers ask each time, so that they get the new files after an upgrade.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, tag),
    ];
    if request
        .get(header::IF_NONE_MATCH)
        .is_some_and(|known| known == tag)
    {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, text).into_response()
}
