//! `/oidc`: what a browser or the command line needs before a login by single sign-on. It takes no credentials.
//!
//! ```text
//! POST /oidc -> cookie with the attempt -> the issuer's page -> /console/?code=…&state=… -> POST /v1/login
//! ```
//!
//! The issuer sends the browser back to the console, which passes the answer on. So the login itself is a request from
//! the same origin, as with a key, and the node never redirects to an address that a request has named.

use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bifrust_formats::fields::Time;
use bifrust_management::access::oidc::Oidc;
use serde_json::json;

use crate::config::Access;
use crate::cookie;
use crate::extract::{Json, Running};
use crate::guard::TenantsOnly;
use crate::handler::ApiState;
use crate::problem::Problem;

/// Maximum size of the console's address, which has to fit into a cookie.
const ADDRESS_BYTES_MAX: usize = 1024;

pub(crate) fn routes() -> Router<ApiState> {
    Router::new().route("/oidc", get(info).post(begin))
}

/// Present in the requests to `api.tenant_address`.
type OfTenants = Option<Extension<TenantsOnly>>;

fn configured(api: &ApiState, port: OfTenants) -> Result<&Oidc, Problem> {
    let why =
        "this node has no single sign-on; add the section [oidc] to its config, or use an API key";
    let oidc = api.oidc.as_ref().ok_or_else(|| Problem::not_found(why))?;
    // The console would otherwise offer tenants a login that no rule allows on their port.
    if port.is_some() && !oidc.has_rule_for_tenant() {
        return Err(Problem::not_found(
            "this port has no single sign-on, because no rule in oidc.rules names a tenant; use an API key",
        ));
    }
    Ok(oidc)
}

async fn info(State(api): State<ApiState>, port: OfTenants) -> Result<Response, Problem> {
    Ok(Json(configured(&api, port)?.info()).into_response())
}

async fn begin(
    State(api): State<ApiState>,
    Running(broker): Running,
    port: OfTenants,
    request: HeaderMap,
) -> Result<Response, Problem> {
    let oidc = configured(&api, port)?;
    let (attempt, url) = oidc.begin(console_url(&api.access, &request)?).await?;
    let value = broker.logins.cookie_of_attempt(&attempt, Time::now().0)?;
    let mut headers = cookie::setting_attempt(&request, api.tls.is_some(), &value);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok((headers, Json(json!({"url": url}))).into_response())
}

/// The address at which the browser has the console. Only the browser knows what a proxy has put in front of the node.
fn console_url(access: &Access, request: &HeaderMap) -> Result<String, Problem> {
    let text = |name| request.get(name).and_then(|it| it.to_str().ok());
    let origin = text(header::ORIGIN).filter(|_| cookie::is_from_console(request));
    let origin = origin
        .ok_or_else(|| Problem::forbidden("only the console can begin a login; open /console/"))?;
    let host_of = |text: &str| {
        Some(
            Authority::try_from(text)
                .ok()
                .filter(|_| !text.contains('@'))?
                .host()
                .to_owned(),
        )
    };
    let authority = origin
        .strip_prefix("https://")
        .or_else(|| origin.strip_prefix("http://"));
    let host = authority.and_then(host_of).unwrap_or_default();
    let is_own_address = access.serves(&host)
        && text(header::HOST)
            .and_then(host_of)
            .is_some_and(|it| it == host);
    if !is_own_address && !access.names(&host) {
        return Err(Problem::forbidden(format!(
            "a login cannot return to {origin:?}, which is not an address of this node; add its host name to api.hosts"
        )));
    }
    let url = format!(
        "{origin}{}console/",
        cookie::base_path(request).unwrap_or("/")
    );
    if !url.ends_with("/console/")
        || url.contains(['?', '#', '\\'])
        || url.len() > ADDRESS_BYTES_MAX
    {
        return Err(Problem::invalid(
            "the header X-BifRust-Console must be the path before console/, such as / or /eu/",
        ));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(host: &str, origin: &str, base: &str, site: &str) -> Option<String> {
        let access = Access {
            hosts: vec!["mqtt.test".to_owned()],
            requests_per_second: 1,
            audit_file: None,
            is_dev: false,
            metrics: crate::MetricsAccess::Loopback,
        };
        let all = [
            ("host", host),
            ("origin", origin),
            ("x-bifrust-console", base),
            ("sec-fetch-site", site),
        ];
        let request = all.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        console_url(&access, &request.into_iter().collect()).ok()
    }

    #[test]
    fn a_login_returns_only_to_the_console_of_this_node() {
        for (host, origin, base, expected) in [
            (
                "10.0.0.1:8091",
                "http://10.0.0.1:8091",
                "/",
                Some("http://10.0.0.1:8091/console/"),
            ),
            (
                "[::1]:1",
                "http://[::1]:1",
                "/",
                Some("http://[::1]:1/console/"),
            ),
            (
                "mqtt.test",
                "https://mqtt.test:8443",
                "/eu/",
                Some("https://mqtt.test:8443/eu/console/"),
            ),
            (
                "10.0.0.1:8091",
                "https://mqtt.test",
                "/",
                Some("https://mqtt.test/console/"),
            ),
            (
                "mqtt.test",
                "https://mqtt.test",
                ".other.test/",
                Some("https://mqtt.test/console/"),
            ),
            ("mqtt.test", "https://other.test", "/", None),
            ("other.test", "https://other.test", "/", None),
            ("10.0.0.1", "https://10.0.0.2", "/", None),
            ("mqtt.test", "https://other.test/@mqtt.test", "/", None),
            ("mqtt.test", "https://other.test@mqtt.test", "/", None),
            ("mqtt.test", "null", "/", None),
            (
                "mqtt.test",
                "https://mqtt.test",
                "/out?to=//other.test/",
                None,
            ),
        ] {
            assert_eq!(
                url(host, origin, base, "same-origin").as_deref(),
                expected,
                "{origin} {base}"
            );
        }
        assert_eq!(
            url("mqtt.test", "https://mqtt.test", "/", "cross-site"),
            None
        );
    }
}
