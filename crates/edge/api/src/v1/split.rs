//! Splits ranges for an operator, ahead of a load.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use axum::extract::State;
use bifrust_cluster::PROTOCOL_0_3;
use bifrust_kv::{Core, Driver, Stores};
use bifrust_model::{NodeId, TenantName, TenantNumber, Topic};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use crate::broker::{Broker, answer};
use crate::cluster::ClusterSlot;
use crate::extract::{Json, Query, Running};
use crate::handler::{Routes, routes};
use crate::node_names::{parse_id, with_names};
use crate::nodes::{NodeRequest, Nodes};
use crate::parse::{client_id, topic_filter};
use crate::problem::Problem;
use crate::replicas::Replicas;
use crate::service_shares::WORDS;
use crate::survey::hex;
use crate::types::{Range, SplitReport};

/// Number of ranges per node from which none is split.
const RANGES_PER_NODE_MAX: usize = bifrust_kv::balance::BUSY_RANGES_MAX as usize;

/// Maximum length of `at`. The key stays in the bounds of two ranges for good.
const AT_BYTES_MAX: usize = 1024;

/// Maximum time for the splits of one request, and the pause between two checks.
const SPLIT_WITHIN: Duration = Duration::from_secs(20);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Time after which a split is proposed again: its log entry may have been lost with a change of leader.
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(split_range))
}

/// Asks the leader of a range to propose a split. A repetition does no harm.
#[derive(Serialize, Deserialize)]
struct ProposeSplit {
    service: String,
    key: Vec<u8>,
}

impl NodeRequest for ProposeSplit {
    const NAME: &'static str = "ranges.split";
    /// The error says why the split was not proposed.
    type Answer = Result<(), String>;
}

impl ProposeSplit {
    fn run(&self, core: &mut Core) -> Result<(), String> {
        let mut ranges = core.survey().into_iter();
        let range =
            ranges.find(|one| one.service == self.service && one.bounds.contains(&self.key));
        let range = range.ok_or("the range has moved to other nodes")?;
        let proposed = core.split(range.id, range.status.boundary, &self.key);
        proposed.map(drop).map_err(|why| why.to_string())
    }
}

/// Lets all nodes ask this one to split a range that it leads.
pub fn serve_splits(nodes: &Nodes, driver: &Driver) {
    let driver = driver.clone();
    nodes.serve(move |split: ProposeSplit| {
        let driver = driver.clone();
        let proposed = answer(&[], ProposeSplit::TIMEOUT, move |done| {
            driver.call(move |core| done(split.run(core)));
        });
        async {
            (proposed.await).unwrap_or_else(|| Err("its leader is busy or stopping".to_owned()))
        }
    });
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
                    Topic::new(at.clone().into()).map_err(|why| Problem::invalid(why.to_string()));
                (
                    "topic",
                    topic.map(|topic| bifrust_retain::split_key(tenant, &topic)),
                )
            }
        };
        let invalid =
            |why: Problem| Problem::invalid(format!("at is not a {what}: {}", why.detail));
        Ok(vec![key.map_err(invalid)?])
    }
}

/// Split the ranges of a service ahead of a load
///
/// The nodes then spread the new ranges among themselves. A split cannot be undone. A repeated request changes nothing,
/// and answers with 0 new ranges. Answers 409 on a node without a cluster, while a node runs a version before 0.3.0,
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
            "this node shares its data with no other, so it has one range per service; only a cluster splits ranges",
        ));
    }
    if broker.services.registry.cluster_version() < PROTOCOL_0_3 {
        return Err(Problem::conflict(
            "ranges can be split once all nodes run version 0.3.0 or later; upgrade or evict the others",
        ));
    }
    let tenant = broker.find_tenant(&name).await?.ok_or_else(|| {
        Problem::not_found(format!(
            "there is no tenant {name}; create it with `bifrust tenant create`"
        ))
    })?;
    let mut keys = place.keys(tenant.number)?;
    let replicas = Replicas::ask(&broker.nodes).await;
    keys.retain(|key| range_with(&replicas, service, key).is_none_or(|it| it.start != hex(key)));
    let (stores, mut nodes) = (
        Stores::of(&slot.cluster()?.landscape().load()),
        broker.nodes.ids().await,
    );
    nodes.retain(|node| stores.takes(*node, service));
    check_room(&replicas, service, &nodes, keys.len())?;
    let until = Instant::now() + SPLIT_WITHIN;
    for key in &keys {
        split(&broker, service, key, until).await?;
    }
    let new_ranges = keys.len();
    Ok(Json(SplitReport { new_ranges }))
}

/// The range that contains `key`. A replica that lags behind a split still reports wider bounds.
fn range_with<'a>(replicas: &'a Replicas, service: &str, key: &[u8]) -> Option<&'a Range> {
    let key = hex(key);
    let contains = |range: &&Range| {
        range.service == service
            && range.start <= key
            && range.end.as_ref().is_none_or(|end| key < *end)
    };
    replicas
        .ranges()
        .filter(contains)
        .max_by_key(|range| &range.start)
}

/// Fails if `more` ranges would exceed the limit of the nodes that store a service, or are `willing` to.
fn check_room(
    replicas: &Replicas,
    service: &str,
    willing: &[NodeId],
    more: usize,
) -> Result<(), Problem> {
    let of_service = replicas.ranges().filter(|range| range.service == service);
    let voters = of_service.flat_map(|range| range.voters.iter().cloned());
    let nodes: BTreeSet<_> = voters
        .chain(willing.iter().map(ToString::to_string))
        .collect();
    let counts = |range: &&Range| {
        range.service == service || range.leader.as_ref().is_some_and(|it| nodes.contains(it))
    };
    let (ranges, max) = (
        replicas.ranges().filter(counts).count(),
        nodes.len() * RANGES_PER_NODE_MAX,
    );
    // Without any node, the service is down, which the split itself reports.
    if more > 0 && max > 0 && ranges + more > max {
        return Err(Problem::conflict(format!(
            "nothing was split: the nodes that store this service lead {ranges} ranges, and their limit is {max} \
             ({RANGES_PER_NODE_MAX} per node); add nodes first"
        )));
    }
    Ok(())
}

/// Returns when a range begins at `key`.
async fn split(broker: &Broker, service: &str, key: &[u8], until: Instant) -> Result<(), Problem> {
    let request = ProposeSplit {
        service: service.to_owned(),
        key: key.to_vec(),
    };
    let (mut propose_at, mut why) = (Instant::now(), String::new());
    loop {
        let replicas = Replicas::ask(&broker.nodes).await;
        let range = range_with(&replicas, service, key);
        if range.is_some_and(|range| range.start == hex(key)) {
            return Ok(());
        }
        match range.and_then(|range| parse_id(range.leader.as_ref()?)) {
            None => why = "the range has no leader".to_owned(),
            Some(leader) if Instant::now() >= propose_at => {
                why = match broker.nodes.ask(leader, &request).await {
                    Ok(Ok(())) => {
                        propose_at = Instant::now() + PROPOSE_AGAIN_AFTER;
                        "the replicas of the range have not applied it yet".to_owned()
                    }
                    Ok(Err(refusal)) => refusal,
                    Err(silence) => with_names(&format!("node {leader} {silence}")),
                };
            }
            Some(_) => {}
        }
        if Instant::now() >= until {
            return Err(Problem::unavailable(format!(
                "the split is not complete, and may still take effect: {why}; see `bifrust cluster status`, and repeat \
                 the request"
            )));
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_limit_counts_what_the_nodes_of_the_service_lead() {
        let range = |id: usize, service: &str, node: u128| {
            let node = NodeId(node).to_string();
            let range = json!({
                "id": id.to_string(), "service": service, "start": "", "leader": node, "term": 1, "voters": [node],
                "learners": [],
            });
            serde_json::from_value(range).unwrap()
        };
        let sessions = (0..30).map(|id| range(id, "inbox", 1));
        let ranges = sessions.chain([range(30, "dist", 1), range(31, "retain", 2)]);
        let replicas = Replicas::new(vec![(NodeId(1), ranges.collect())]);
        assert!(check_room(&replicas, "inbox", &[], 1).is_ok());
        let refusal = check_room(&replicas, "inbox", &[], 2).unwrap_err().detail;
        assert!(
            refusal.contains("lead 31 ranges, and their limit is 32"),
            "{refusal}"
        );
        assert!(check_room(&replicas, "inbox", &[NodeId(3)], 2).is_ok());
    }
}
