//! The operations of `bifrust backup`.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifrust_management::backup::{BackupSlot, Wish};
use bytes::Bytes;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::extract::{Path, Query};
use crate::handler::{Routes, routes};
use crate::problem::Problem;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(begin_backup))
        .routes(routes!(get_backup_piece))
        .routes(routes!(end_backup))
}

/// Begin a backup
///
/// Answers with the header of the backup, which contains its id. `bifrust backup` uses these operations.
#[utoipa::path(post, path = "/v1/backup", tag = "backup", security(("key" = ["admin"])),
    responses((status = 200, description = "The header", content(("application/octet-stream")))))]
async fn begin_backup(State(slot): State<BackupSlot>) -> Result<Response, Problem> {
    Ok(slot.begin().await.map(octets)?)
}

/// Read a piece of a backup
///
/// Pieces are read in order. The last one is the end mark of the backup. Piece 0 is the header; request it at any time to
/// keep the backup from ending after a minute without a request.
#[utoipa::path(get, path = "/v1/backup/{id}/{number}", tag = "backup", security(("key" = ["admin"])),
    params(("id" = String, Path, description = "The id of the backup."),
        ("number" = u64, Path, description = "The number of the piece.")),
    responses((status = 200, description = "The piece", content(("application/octet-stream")))))]
async fn get_backup_piece(
    State(slot): State<BackupSlot>,
    Path((id, number)): Path<(String, u64)>,
) -> Result<Response, Problem> {
    Ok(slot.ask(id, Wish::Piece(number)).await.map(octets)?)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Ending {
    /// Set this if you have kept only a part of the backup, such as one tenant, or could not save it.
    partial: Option<bool>,
}

/// End a backup
///
/// If all pieces were read and `partial` is not set, the dashboard shows this backup as the last one.
#[utoipa::path(delete, path = "/v1/backup/{id}", tag = "backup", security(("key" = ["admin"])),
    params(("id" = String, Path, description = "The id of the backup."), Ending),
    responses((status = 204, description = "The backup has ended")))]
async fn end_backup(
    State(slot): State<BackupSlot>,
    Path(id): Path<String>,
    Query(ending): Query<Ending>,
) -> Result<StatusCode, Problem> {
    let is_partial = ending.partial.unwrap_or_default();
    slot.ask(id, Wish::End { is_partial }).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn octets(bytes: Bytes) -> Response {
    ([(header::CONTENT_TYPE, "application/octet-stream")], bytes).into_response()
}
