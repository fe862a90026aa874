//! The operations of `bifrust restore --tenant`.

use axum::extract::{Request, State};
use bifrust_management::backup::intake::{IntakeSlot, PIECE_BYTES_MAX};
use bifrust_management::error::Error;

use crate::extract::{Json, Path, reserve_for_body};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Began, Restored};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(begin_restore))
        .routes(routes!(put_restore_piece))
}

/// Begin to restore a tenant
///
/// `bifrust restore --tenant` uses these operations.
#[utoipa::path(post, path = "/v1/restore/{tenant}", tag = "backup", security(("key" = ["admin", "unscoped"])),
    responses((status = 200, description = "The restore has begun", body = Began)))]
async fn begin_restore(
    State(slot): State<IntakeSlot>,
    Path(tenant): Path<String>,
) -> Result<Json<Began>, Problem> {
    let id = slot.begin(tenant).await?;
    Ok(Json(Began { id }))
}

/// Store a piece of a tenant's backup
///
/// An empty piece completes the restore.
#[utoipa::path(put, path = "/v1/restore/{id}/{number}", tag = "backup", security(("key" = ["admin"])),
    params(("id" = String, Path, description = "The id of the restore."),
        ("number" = u64, Path, description = "The number of the piece.")),
    request_body(content(("application/octet-stream"))),
    responses((status = 200, description = "What was restored so far", body = Restored)))]
async fn put_restore_piece(
    State(slot): State<IntakeSlot>,
    Path((id, number)): Path<(String, u64)>,
    request: Request,
) -> Result<Json<Restored>, Problem> {
    reserve_for_body(&request).await?;
    let piece = async {
        let piece = axum::body::to_bytes(request.into_body(), PIECE_BYTES_MAX).await;
        piece.map_err(|error| {
            Error::invalid(format!("a piece of the backup has not come whole: {error}"))
        })
    };
    Ok(Json(slot.store(&id, number, piece).await?))
}
