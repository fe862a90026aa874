//! Logs browsers in and out, and makes links that do so.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::access::login::{LIFETIME_SECONDS, Login};
use bifrust_management::broker::Broker;

use super::keys::scope;
use crate::cookie;
use crate::extract::{Json, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{CallerInfo, Link, NewLink};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(preview_login, log_in, log_out))
        .routes(routes!(create_link))
}

/// A new login with the rights of the caller.
async fn login_of(broker: &Broker, caller: Caller, now: u64) -> Result<Login, Problem> {
    let tenant = match caller.tenant {
        Some(name) => Some((
            name.to_string(),
            broker.existing_tenant(&name).await?.number.0,
        )),
        None => None,
    };
    let (key, name, role) = (caller.key, caller.name, caller.role);
    Ok(Login {
        key,
        name,
        role,
        tenant,
        expires_at: now,
        ends_at: now + LIFETIME_SECONDS,
        needs_prefix: false,
    })
}

/// Show whom a link would log in
///
/// The bearer token is the secret of the link, which stays valid. The console asks before a link replaces another login.
#[utoipa::path(get, path = "/v1/login", tag = "console", security(("key" = ["viewer", "filtered"])),
    responses((status = 200, description = "The caller after the login", body = CallerInfo)))]
async fn preview_login(State(api): State<ApiState>, caller: Caller) -> Json<CallerInfo> {
    super::caller::info_of(&api, caller)
}

/// Log a browser in, or renew its login
///
/// Exchanges an API key, or the secret of a link as the bearer token, for an `HttpOnly` cookie. The cookie counts on all
/// nodes, in requests from the same origin that have the header `X-BifRust-Console`. It works for an hour after each
/// renewal, for 12 hours at most, and only as long as its key.
#[utoipa::path(post, path = "/v1/login", tag = "console", security(("key" = ["viewer", "filtered"])),
    responses((status = 204, description = "The response sets the cookie")))]
async fn log_in(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Time(now) = Time::now();
    let mut login = match caller.login {
        Some(login) => login,
        // A local administrator needs no cookie, and browsers would show it to all ports of this machine.
        None if caller.key.is_none() => return Ok(StatusCode::NO_CONTENT.into_response()),
        None => login_of(&broker, caller, now).await?,
    };
    login.needs_prefix = true;
    let value = broker.logins.cookie_of(&login.renewed(now))?;
    let cookie = cookie::setting(&headers, api.tls.is_some(), &value);
    Ok((StatusCode::NO_CONTENT, cookie).into_response())
}

/// Log a browser out
#[utoipa::path(delete, path = "/v1/login", tag = "console", security(("key" = ["viewer", "filtered"])),
    responses((status = 204, description = "The response deletes the cookie")))]
async fn log_out(State(api): State<ApiState>, headers: HeaderMap) -> impl IntoResponse {
    let cookie = cookie::setting(&headers, api.tls.is_some(), "");
    (StatusCode::NO_CONTENT, cookie)
}

/// Create a link that logs a browser in once
///
/// For portals, which send their customers to the console. The link works for five minutes, at any node, as long as this
/// node runs. The login ends when the key of this request does.
#[utoipa::path(post, path = "/v1/login/links", tag = "console", security(("key" = ["viewer", "filtered"])),
    request_body = NewLink,
    responses((status = 201, description = "The link", body = Link),
        (status = 404, description = "The tenant does not exist")))]
async fn create_link(
    State(api): State<ApiState>,
    Running(broker): Running,
    mut caller: Caller,
    Json(new): Json<NewLink>,
) -> Result<(StatusCode, Json<Link>), Problem> {
    if caller.login.is_some() {
        return Err(Problem::forbidden(
            "a login cannot create links, which would outlast it; use an API key",
        ));
    }
    let role = new.role.unwrap_or(caller.role);
    if role > caller.role {
        return Err(Problem::forbidden(format!(
            "the key {} has the role {}, so it cannot create a link with the role {}",
            caller.name,
            caller.role.name(),
            role.name()
        )));
    }
    let (maker, Time(now)) = (Holder::of(&caller), Time::now());
    caller.tenant = scope(&caller, new.tenant)?;
    (caller.role, caller.name) = (role, format!("link:{}", caller.name));
    let login = login_of(&broker, caller, now).await?;
    let (secret, expires_at) = broker.logins.link_to(login, maker, now)?;
    // In the fragment, which reaches no server's log, and which a preview of the link does not use up.
    let path = format!("/console/#login={secret}");
    let expires_at = Time(expires_at).to_string();
    Ok((
        StatusCode::CREATED,
        Json(Link {
            path,
            https: api.tls.is_some(),
            expires_at,
        }),
    ))
}
