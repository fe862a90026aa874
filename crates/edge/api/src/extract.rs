//! Parts of a request for handlers. Unlike axum's extractors of the same names, these fail with a [`Problem`].

mod body;

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::cluster::readiness::Readiness;
use bifrust_model::TenantName;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::body::{Body, reserve_for_body, structure_bytes, with_json};
use crate::handler::ApiState;
use crate::problem::Problem;

/// The services of the node; 503 while it starts or stops.
pub(crate) struct Running(pub(crate) Arc<Broker>);

impl Running {
    pub(crate) fn of(api: &ApiState) -> Result<Self, Problem> {
        if api.health.readiness() == Readiness::Stopping {
            return Err(Problem::unavailable(
                "this node is stopping; ask another one",
            ));
        }
        let broker = api.broker.get().map(Self);
        broker.ok_or_else(|| Problem::unavailable("the node is starting"))
    }
}

impl FromRequestParts<ApiState> for Running {
    type Rejection = Problem;

    async fn from_request_parts(_: &mut Parts, api: &ApiState) -> Result<Self, Problem> {
        Self::of(api)
    }
}

/// The tenant that the request names: `{tenant}` in the path, or the header `tenant_id` of BifroMQ's operations. The
/// guard has checked the name and the caller's scope. The tenant may not exist.
#[derive(Clone)]
pub(crate) struct OfTenant(pub(crate) TenantName);

impl FromRequestParts<ApiState> for OfTenant {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, Problem> {
        let tenant = parts.extensions.get().cloned();
        tenant.ok_or_else(|| Problem::invalid("the request names no tenant"))
    }
}

/// Like [`OfTenant`], for an operation that would create the tenant: 404 if its name may be mistyped.
pub(crate) struct OfKnownTenant(pub(crate) TenantName);

impl FromRequestParts<ApiState> for OfKnownTenant {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &ApiState) -> Result<Self, Problem> {
        let OfTenant(tenant) = OfTenant::from_request_parts(parts, api).await?;
        api.refuse_unknown(&tenant)?;
        Ok(Self(tenant))
    }
}

impl FromRequestParts<ApiState> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, Problem> {
        let caller = parts.extensions.get().cloned();
        caller.ok_or_else(|| Problem::forbidden("the request is not authenticated"))
    }
}

/// Replaces the beginning of axum's text, which speaks of deserializing into a target type.
fn invalid(part: &str, text: &str) -> Problem {
    let cause = text.split_once(": ").map_or(text, |(_, cause)| cause);
    Problem::invalid(format!("invalid {part}: {cause}"))
}

/// Parameters in the path.
pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<ApiState> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &ApiState) -> Result<Self, Problem> {
        match axum::extract::Path::from_request_parts(parts, api).await {
            Ok(path) => Ok(Self(path.0)),
            Err(error) => Err(Problem::invalid(error.body_text())),
        }
    }
}

/// Parameters in the query. A handler can have several of these. The guard refuses parameters that the OpenAPI document
/// does not list.
pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<ApiState> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &ApiState) -> Result<Self, Problem> {
        match axum::extract::Query::try_from_uri(&parts.uri) {
            Ok(query) => Ok(Self(query.0)),
            Err(error) => Err(invalid("query", &error.body_text())),
        }
    }
}

/// A JSON body of a request or response. The request's `Content-Type` does not matter, so that `curl -d` works, and an
/// empty body counts as `{}`.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(body) => {
                let media_type = HeaderValue::from_static("application/json");
                ([(header::CONTENT_TYPE, media_type)], body).into_response()
            }
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}
