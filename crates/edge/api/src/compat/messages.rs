//! BifroMQ's operations on messages. They check topics as topic names, and `/retain` keeps the QoS; BifroMQ does neither.

use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use bifrust_management::parse::qos_of;
use bifrust_mqtt::{Draft, Unpublished};
use bytes::Bytes;
use utoipa::IntoParams;

use super::headers::{optional, required};
use crate::extract::{Body, OfKnownTenant, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(bifromq_publish))
        .routes(routes!(bifromq_retain, bifromq_expire_retained))
}

/// The headers of a message.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
struct Head {
    /// The topic name.
    topic: String,
    /// The QoS.
    #[param(maximum = 2)]
    qos: u8,
    /// After this time, the message is no longer delivered.
    #[param(minimum = 1)]
    expiry_seconds: Option<u32>,
}

fn number<T: FromStr>(name: &str, text: &str) -> Result<T, Problem> {
    let invalid = |_| {
        Problem::invalid(format!(
            "the header {name} is not a number in its range: {text:?}"
        ))
    };
    text.parse().map_err(invalid)
}

fn draft(headers: &HeaderMap, payload: Bytes) -> Result<Draft, Problem> {
    let expiry = optional(headers, "expiry_seconds")?;
    let head = Head {
        topic: required(headers, "topic")?.to_owned(),
        qos: number("qos", required(headers, "qos")?)?,
        expiry_seconds: expiry
            .map(|text| number("expiry_seconds", text))
            .transpose()?,
    };
    if head.expiry_seconds == Some(0) {
        return Err(Problem::invalid(
            "the header expiry_seconds must be above 0",
        ));
    }
    Ok(Draft {
        topic: head.topic,
        payload,
        qos: qos_of(head.qos)?,
        retain: false,
        expiry_seconds: head.expiry_seconds,
        properties: Bytes::new(),
    })
}

/// The answer that BifroMQ gives. `bad_topic` is the operation's status for an invalid topic.
fn refusal(error: Unpublished, bad_topic: StatusCode) -> Problem {
    let status = match error {
        Unpublished::Crowded | Unpublished::Quota(_) => {
            return Problem::invalid("BACK_PRESSURE_REJECTED");
        }
        Unpublished::Topic(_) | Unpublished::Reserved => bad_topic,
        Unpublished::Qos(_) => StatusCode::BAD_REQUEST,
        Unpublished::RetainDisabled => StatusCode::UNAUTHORIZED,
        _ => return error.into(),
    };
    Problem::new(status, error.to_string())
}

/// Publish a message, as BifroMQ's POST /pub
///
/// The body is the payload. `client_type` and `client_meta_*` are accepted and ignored.
#[utoipa::path(post, path = "/bifromq/pub", tag = "bifromq", security(("key" = ["operator"])),
    params(("tenant_id" = String, Header, description = "The tenant."), Head),
    request_body(content = String, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "`OK`, or `NO_MATCH` if no subscription matched", body = String),
        (status = 400, description = "A header is invalid, or `BACK_PRESSURE_REJECTED`"),
        (status = 403, description = "The topic is invalid"),
        (status = 413, description = "The message is larger than the tenant allows")))]
async fn bifromq_publish(
    Running(broker): Running,
    OfKnownTenant(name): OfKnownTenant,
    headers: HeaderMap,
    Body(payload): Body,
) -> Result<&'static str, Problem> {
    let draft = draft(&headers, payload)?;
    let tenant = broker.tenant_for_writing(&name).await?;
    match broker.publish(tenant, draft).await {
        Ok(true) => Ok("OK"),
        Ok(false) => Ok("NO_MATCH"),
        Err(error) => Err(refusal(error, StatusCode::FORBIDDEN)),
    }
}

/// Store a retained message, as BifroMQ's POST /retain
///
/// The body is the payload; an empty one deletes the message. Current subscribers get nothing.
#[utoipa::path(post, path = "/bifromq/retain", tag = "bifromq", security(("key" = ["operator"])),
    params(("tenant_id" = String, Header, description = "The tenant."), Head),
    request_body(content = String, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "`RETAINED`, or `CLEARED` for an empty payload", body = String),
        (status = 400, description = "A header is invalid, or `EXCEED_LIMIT`"),
        (status = 401, description = "The tenant allows no retained messages"),
        (status = 413, description = "The message is larger than the tenant allows")))]
async fn bifromq_retain(
    Running(broker): Running,
    OfKnownTenant(name): OfKnownTenant,
    headers: HeaderMap,
    Body(payload): Body,
) -> Result<&'static str, Problem> {
    let answer = if payload.is_empty() {
        "CLEARED"
    } else {
        "RETAINED"
    };
    let draft = draft(&headers, payload)?;
    let tenant = broker.tenant_for_writing(&name).await?;
    match broker.retain(tenant, draft).await {
        Ok(()) => Ok(answer),
        Err(Unpublished::Quota(_)) => Err(Problem::invalid("EXCEED_LIMIT")),
        Err(error) => Err(refusal(error, StatusCode::BAD_REQUEST)),
    }
}

/// Delete old retained messages, as BifroMQ's DELETE /retain
///
/// Topics that begin with `$` are included.
#[utoipa::path(delete, path = "/bifromq/retain", tag = "bifromq", security(("key" = ["operator"])),
    params(
        ("tenant_id" = String, Header, description = "The tenant."),
        ("expiry_seconds" = u32, Header, description = "Messages older than this are deleted; 0 deletes all.")),
    responses(
        (status = 200, description = "The messages are deleted"),
        (status = 429, description = "Some messages may remain; repeat the request")))]
async fn bifromq_expire_retained(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    headers: HeaderMap,
) -> Result<(), Problem> {
    let seconds: u32 = number("expiry_seconds", required(&headers, "expiry_seconds")?)?;
    if let Some(tenant) = broker.find_tenant(&name).await? {
        let age = Duration::from_secs(seconds.into());
        let removed = broker.remove_retained(tenant.number, None, age).await;
        removed.map_err(|problem| Problem::new(StatusCode::TOO_MANY_REQUESTS, problem.detail))?;
    }
    Ok(())
}
