//! Asks a chain of authentication methods about credentials, without a connection.

use std::time::Duration;

use crate::extract::{Json, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{AuthTest, AuthTestReport};

/// Maximum time for the answers of a chain.
const ANSWER_WITHIN: Duration = Duration::from_secs(25);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(test_auth))
}

/// Show what each authenticator of this node answers for credentials
///
/// The methods ask their servers as for a real client, so a wrong password counts toward locking an account.
#[utoipa::path(post, path = "/v1/auth/test", tag = "diagnosis", security(("key" = ["admin"])), request_body = AuthTest,
    responses((status = 200, description = "The answers", body = AuthTestReport)))]
async fn test_auth(
    Running(broker): Running,
    Json(test): Json<AuthTest>,
) -> Result<Json<AuthTestReport>, Problem> {
    let report = (broker.test_auth)(test).map_err(Problem::invalid)?;
    let report = tokio::time::timeout(ANSWER_WITHIN, report).await;
    report
        .map(Json)
        .map_err(|_| Problem::unavailable("the methods did not answer in time"))
}
