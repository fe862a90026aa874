//! Splits ranges at the keys that an operator chooses.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bifrust_formats::types::Range;
use bifrust_kv::{Core, Driver, Stores};
use bifrust_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::cluster::replicas::Replicas;
use crate::cluster::slot::ClusterSlot;
use crate::cluster::survey::hex;
use crate::error::Error;
use crate::node_names::{parse_id, with_names};
use crate::nodes::{NodeRequest, Nodes};
use crate::outage::answer;

/// Number of ranges per node from which none is split.
const RANGES_PER_NODE_MAX: usize = bifrust_kv::balance::BUSY_RANGES_MAX as usize;

/// Maximum time for the splits of one request, and the pause between two checks.
const SPLIT_WITHIN: Duration = Duration::from_secs(20);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Time after which a split is proposed again: its log entry may have been lost with a change of leader.
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_secs(3);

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

/// Makes a range of the service begin at each key, and returns the number of new ranges.
pub async fn split_at(
    broker: &Broker,
    slot: &ClusterSlot,
    service: &'static str,
    mut keys: Vec<Vec<u8>>,
) -> Result<usize, Error> {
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
        split(broker, service, key, until).await?;
    }
    Ok(keys.len())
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
) -> Result<(), Error> {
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
        return Err(Error::conflict(format!(
            "nothing was split: the nodes that store this service lead {ranges} ranges, and their limit is {max} \
             ({RANGES_PER_NODE_MAX} per node); add nodes first"
        )));
    }
    Ok(())
}

/// Returns when a range begins at `key`.
async fn split(broker: &Broker, service: &str, key: &[u8], until: Instant) -> Result<(), Error> {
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
            return Err(Error::unavailable(format!(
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
                "learners": [], "joining": [], "leaving": [], "behind": [],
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
