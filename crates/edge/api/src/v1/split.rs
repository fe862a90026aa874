//! Splits ranges for an operator, ahead of a load.

use axum::extract::State;
use bifrust_management::cluster::service_shares::WORDS;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::cluster::split::split_at;
use bifrust_management::error::Error;
use bifrust_management::parse::{client_id, topic_filter};
use bifrust_model::{TenantName, TenantNumber, Topic};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::extract::{Json, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::SplitReport;

/// Maximum length of `at`. The key stays in the bounds of two ranges for good.
const AT_BYTES_MAX: usize = 1024;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(split_range))
}

// In the query, because the audit log has no bodies.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Place {
    /// `sessions`, `retained` or `routes`.
    #[param(pattern = "^(sessions|retained|routes)$", example = "sessions")]
    service: String,
    /// The tenant whose data is split.
    #[param(example = "acme")]
    tenant: String,
    /// Where the new range begins: a client id or the beginning of one for `sessions`, a topic for `retained`, a topic
    /// filter for `routes`. Without it, the tenant gets ranges of its own.
    at: Option<String>,
}

impl Place {
    /// The name that the ranges of the service have.
    fn service(&self) -> Result<&'static str, Problem> {
        match WORDS.into_iter().find(|(word, _)| *word == self.service) {
            Some((_, "registry")) => Err(Problem::invalid(
                "the registry is always one range; service must be sessions, retained or routes",
            )),
            Some((_, service)) => Ok(service),
            None => Err(Problem::invalid(
                "service must be sessions, retained or routes",
            )),
        }
    }

    /// The keys at which ranges should begin.
    fn keys(&self, tenant: TenantNumber) -> Result<Vec<Vec<u8>>, Problem> {
        let Some(at) = &self.at else {
            let next = TenantNumber(tenant.0.saturating_add(1));
            return Ok(vec![tenant.key().to_vec(), next.key().to_vec()]);
        };
        if at.len() > AT_BYTES_MAX {
            return Err(Problem::invalid(format!(
                "at has more than {AT_BYTES_MAX} bytes; use its beginning"
            )));
        }
        let (what, key) = match self.service()? {
            "inbox" => (
                "client id",
                client_id(at).map(|id| bifrust_inbox::split_key(tenant, &id)),
            ),
            "dist" => (
                "topic filter",
                topic_filter(at).map(|filter| bifrust_dist::split_key(tenant, &filter)),
            ),
            _ => {
                let topic =
                    Topic::new(at.clone().into()).map_err(|why| Error::invalid(why.to_string()));
                (
                    "topic",
                    topic.map(|topic| bifrust_retain::split_key(tenant, &topic)),
                )
            }
        };
        let invalid = |why: Error| Problem::invalid(format!("at is not a {what}: {}", why.detail));
        Ok(vec![key.map_err(invalid)?])
    }
}

/// Split the ranges of a service ahead of a load
///
/// The nodes then spread the new ranges among themselves. A split cannot be undone. A repeated request changes nothing,
/// and answers with 0 new ranges. Answers 409 on a node without a cluster,
/// and if the nodes of the service would lead more than 32 ranges each.
#[utoipa::path(post, path = "/v1/cluster/split", tag = "cluster", security(("key" = ["admin"])), params(Place),
    responses((status = 200, description = "The ranges are split", body = SplitReport)))]
async fn split_range(
    State(slot): State<ClusterSlot>,
    Running(broker): Running,
    Query(place): Query<Place>,
) -> Result<Json<SplitReport>, Problem> {
    let service = place.service()?;
    let name = TenantName::new(&place.tenant).map_err(|why| Problem::invalid(why.to_string()))?;
    if broker.rule_book.is_none() {
        return Err(Problem::conflict(
            "this node is in no cluster, so it has one range per service; only a cluster splits ranges",
        ));
    }
    let tenant = broker.existing_tenant(&name).await?;
    let keys = place.keys(tenant.number)?;
    let new_ranges = split_at(&broker, &slot, service, keys).await?;
    Ok(Json(SplitReport { new_ranges }))
}
