//! Logs browsers in and out, and makes links that do so.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::access::login::{IDLE_SECONDS, Login};
use bifrust_management::broker::Broker;

use super::keys::scope;
use crate::cookie;
use crate::extract::{Json, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{CallerInfo, Link, NewLink};

/// Tells the console after how many seconds to renew the login, if the issuer has a limit.
const RENEW_AFTER_HEADER: &str = "x-bifrust-renew-after";

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(preview_login, log_in, log_out))
        .routes(routes!(create_link))
}

/// A new login with the rights of the caller.
async fn login_of(broker: &Broker, caller: Caller, now: u64) -> Result<Login, Problem> {
    let tenant = match &caller.tenant {
        Some(name) => Some(broker.existing_tenant(name).await?.number),
        None => None,
    };
    Ok(caller.into_login(tenant, Time(now)))
}

/// The headers that give a browser this login.
fn cookie_of(
    api: &ApiState,
    broker: &Broker,
    request: &HeaderMap,
    mut login: Login,
) -> Result<HeaderMap, Problem> {
    login.needs_prefix = true;
    let mut value = broker.logins.cookie_of(&login)?;
    if value.len() > cookie::VALUE_BYTES_MAX {
        tracing::warn!(
            caller = login.name,
            "the issuer's refresh token is too large for cookies, so this login ends within an hour"
        );
        login.drop_refresh_token(login.expires_at.saturating_sub(IDLE_SECONDS));
        value = broker.logins.cookie_of(&login)?;
    }
    let mut headers = cookie::setting(request, api.tls.is_some(), &value);
    if let Some(seconds) = login.renew_after {
        headers.insert(RENEW_AFTER_HEADER, seconds.into());
    }
    Ok(headers)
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
/// renewal, for 12 hours at most, and only as long as its key or access token. A login by single sign-on is renewed at
/// the issuer: 401 if that refuses, and 503 if it does not answer.
#[utoipa::path(post, path = "/v1/login", tag = "console", security(("key" = ["viewer", "filtered"])),
    responses((status = 204, description = "The response sets the cookie")))]
async fn log_in(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Time(now) = Time::now();
    let mut login = match caller.login.clone() {
        Some(login) => login,
        // A local administrator needs no cookie, and browsers would show it to all ports of this machine.
        None if caller.is_local() => return Ok(StatusCode::NO_CONTENT.into_response()),
        None => login_of(&broker, caller.clone(), now).await?,
    };
    let is_renewal = !headers.contains_key(header::AUTHORIZATION);
    let renewed = match &api.oidc {
        Some(oidc) if is_renewal && login.refresh_token.is_some() => {
            Box::pin(oidc.renew(&mut login, caller.tenant.as_ref(), now)).await
        }
        _ => {
            login = login.renewed(now);
            Ok(())
        }
    };
    Ok(match renewed.map_err(Problem::from) {
        Ok(()) => {
            let mut cookies = cookie_of(&api, &broker, &headers, login)?;
            if !is_renewal && cookie::attempt(&headers, api.tls.is_some()).is_some() {
                for (name, line) in &cookie::setting_attempt(&headers, api.tls.is_some(), "") {
                    cookies.append(name, line.clone());
                }
            }
            (StatusCode::NO_CONTENT, cookies).into_response()
        }
        // The login keeps its end, but the issuer may have replaced its refresh token before the failure.
        Err(problem) if problem.status.is_server_error() => {
            (cookie_of(&api, &broker, &headers, login)?, problem).into_response()
        }
        Err(Problem { detail, .. }) => {
            let ended = Problem::new(
                StatusCode::UNAUTHORIZED,
                format!("this login has ended: {detail}"),
            );
            (cookie::setting(&headers, api.tls.is_some(), ""), ended).into_response()
        }
    })
}

/// Log a browser out
#[utoipa::path(delete, path = "/v1/login", tag = "console", security(("key" = ["viewer", "filtered"])),
    responses((status = 204, description = "The response deletes the cookie")))]
async fn log_out(
    State(api): State<ApiState>,
    caller: Caller,
    headers: HeaderMap,
) -> impl IntoResponse {
    if let Some((oidc, login)) = api.oidc.as_ref().zip(caller.login) {
        oidc.end(login).await;
    }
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
            "{} has the role {}, so it cannot create a link with the role {}",
            caller.in_words(),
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
