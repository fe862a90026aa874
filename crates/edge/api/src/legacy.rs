//! The routes of version 0.1.0 for cluster commands, backups and restores. They have the same handlers as their
//! counterparts under `/v1`, but need no key: they answer only programs on this machine that are not web pages, and
//! most of them only the node's own user and root.

use axum::Router;
use axum::extract::Request;
use axum::extract::connect_info::ConnectInfo;
use axum::http::{HeaderMap, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use serde_json::json;

use crate::listener::Peer;
use crate::problem::Problem;
use crate::server::Shared;
use crate::{backup, cluster, intake};

pub(crate) fn routes() -> Router<Shared> {
    Router::new()
        .route("/cluster/drain/{rate}", post(cluster::drain_node))
        .route("/cluster/resume", post(cluster::resume_node))
        .route("/cluster/leave", post(cluster::leave_cluster))
        .route("/cluster/share", post(cluster::share_data))
        .route("/cluster/nodes/{node}", delete(cluster::evict_node))
        .route("/backup", post(backup::begin_backup))
        .route("/restore/{tenant}", post(intake::begin_restore))
        .route_layer(middleware::from_fn(only_our_user))
        .route("/cluster", get(cluster::get_cluster))
        // These need the id that only the caller of the first request knows.
        .route("/backup/{id}/{number}", get(backup::get_backup_piece))
        .route("/backup/{id}", delete(backup::end_backup))
        .route("/restore/{id}/{number}", put(intake::put_restore_piece))
        .route_layer(middleware::from_fn(only_from_here))
        .route_layer(middleware::map_response(with_error_member))
}

/// Errors of these routes are `{"error": "..."}`.
async fn with_error_member(mut response: Response) -> Response {
    match response.extensions_mut().remove::<Problem>() {
        Some(problem) => {
            (problem.status, axum::Json(json!({"error": problem.detail}))).into_response()
        }
        None => response,
    }
}

/// Protects requests that stop nodes or reach stored data: other users of this machine could send them too.
async fn only_our_user(
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    if peer.our_user().await.is_some() {
        next.run(request).await
    } else {
        let why = "only the user that the node runs as, and root, may ask for this";
        Problem::forbidden(why).into_response()
    }
}

async fn only_from_here(
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
    request: Request,
    next: Next,
) -> Response {
    if !peer.is_local() {
        let why = "only programs on the node's own machine may use this";
        return Problem::forbidden(why).into_response();
    }
    if headers.contains_key(header::ORIGIN) {
        return Problem::forbidden("web pages may not send this request").into_response();
    }
    next.run(request).await
}
