//! `bifrust cluster drain`: begins a drain when the cluster can do without the node, and waits for its end.

use std::num::NonZeroU32;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use bifrust_api::types::{Cluster, ClusterHealth};
use bifrust_text::time::format_duration;
use hyper::{Method, StatusCode};

use super::{counted, forced};
use crate::escape::printable;
use crate::manage::{Client, Refusal, Unread};
use crate::node_names::with_names;

/// Time between two looks at a node that is being drained.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Time between two requests for a drain that the node refuses.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// How long a drain waits for the other nodes to do without this one, unless `--timeout` is given.
const OTHERS_WITHIN: Duration = Duration::from_secs(15);

struct Drain<'a> {
    node: &'a Client,
    /// The beginning of the paths for the node to drain.
    path: &'a str,
    rate: NonZeroU32,
    timeout: Option<Duration>,
    is_forced: bool,
    started: Instant,
}

/// Returns what to tell the operator when the node has no clients and leads no range.
pub(super) fn run(
    node: &Client,
    path: &str,
    rate: NonZeroU32,
    timeout: Option<Duration>,
    is_forced: bool,
) -> anyhow::Result<&'static str> {
    let drain = Drain {
        node,
        path,
        rate,
        timeout,
        is_forced,
        started: Instant::now(),
    };
    drain.ask("it could not begin")?;
    drain.wait_for_end()?;
    if let Some(health) = drain.status().ok().and_then(|it| it.health) {
        for warning in failing_restarts(&health) {
            eprintln!("warning: {}", printable(&with_names(warning)));
        }
    }
    if is_forced {
        return Ok(
            "this node has no clients and leads no range; with --force, it was not checked whether the other nodes have a majority without it\n",
        );
    }
    // Another node may have failed, or been drained by force, while the clients moved.
    drain.ask("this node has no clients any more, but it must not be stopped")?;
    Ok("this node can be stopped: it has no clients, and the other nodes have its data\n")
}

impl Drain<'_> {
    /// Asks for the drain until the node finds that the others can do without it. `state` is for the error.
    fn ask(&self, state: &str) -> anyhow::Result<()> {
        let path = format!("{}/drain/{}", self.path, self.rate);
        let (since, mut told) = (Instant::now(), None);
        loop {
            let ([force], within) = (forced(self.is_forced), self.seconds_left());
            let query = [force, ("within_seconds", within.as_deref())];
            let asked = (self.node).send::<Unread>(Method::POST, &path, &query, &());
            let Err(error) = asked else {
                return Ok(());
            };
            if !self.is_worth_waiting(&error) {
                return Err(error);
            }
            if let Some(timeout) = self.passed_timeout() {
                let timeout = format_duration(timeout);
                bail!("the drain has not ended within {timeout}; {state}: {error}");
            }
            if self.timeout.is_none() && since.elapsed() > OTHERS_WITHIN {
                bail!("the drain has failed; {state}: {error}");
            }
            let why = error.to_string();
            if told.as_ref() != Some(&why) {
                eprintln!("waiting: {why}");
                told = Some(why);
            }
            sleep(ASK_EVERY);
        }
    }

    /// What is left of `--timeout`, to which the node adapts the rate of its drain.
    fn seconds_left(&self) -> Option<String> {
        let left = self.timeout?.saturating_sub(self.started.elapsed());
        Some(u32::try_from(left.as_secs()).ok()?.to_string())
    }

    /// Not for a node that has not started, or has no other node to drain to.
    fn is_worth_waiting(&self, error: &anyhow::Error) -> bool {
        let refusal = error.downcast_ref::<Refusal>();
        refusal.is_some_and(|refusal| refusal.status == StatusCode::CONFLICT)
            && self.status().is_ok_and(|cluster| {
                let mut others = cluster.nodes.iter().filter(|one| one.id != cluster.node);
                cluster.clients.is_some() && others.any(|one| one.state == "alive")
            })
    }

    /// The cluster as the node to drain sees it.
    fn status(&self) -> anyhow::Result<Cluster> {
        self.node.get(self.path, &[])
    }

    fn passed_timeout(&self) -> Option<Duration> {
        (self.timeout).filter(|timeout| self.started.elapsed() > *timeout)
    }

    fn wait_for_end(&self) -> anyhow::Result<()> {
        let (mut has_begun, mut told) = (false, None);
        loop {
            if let Some(timeout) = self.passed_timeout() {
                bail!(
                    "the drain has not ended within {}; it goes on until the node stops or `bifrust cluster resume` is run",
                    format_duration(timeout)
                );
            }
            let cluster = self.status()?;
            let own = cluster.nodes.iter().find(|one| one.id == cluster.node);
            let own = own.ok_or_else(|| anyhow!("the node does not list itself"))?;
            if !own.draining {
                // The node publishes that it is draining within a second.
                if has_begun {
                    bail!("the node accepts clients again: `bifrust cluster resume` was run");
                }
                sleep(LOOK_EVERY);
                continue;
            }
            has_begun = true;
            if (cluster.clients, own.leads) == (Some(0), 0) && !cluster.announces_drain {
                return Ok(());
            }
            let left = (cluster.clients.unwrap_or_default(), own.leads);
            if told.replace(left) != Some(left) {
                eprintln!("{}", progress(left.0, left.1));
            }
            sleep(LOOK_EVERY);
        }
    }
}

/// The warnings of the health that a node would not start again. Each warning names its nodes.
fn failing_restarts(health: &ClusterHealth) -> Vec<&str> {
    let causes = health.causes.iter().filter(|it| it.kind == "failed_reload");
    causes.map(|it| it.message.as_str()).collect()
}

fn progress(clients: usize, leads: u32) -> String {
    let (clients, ranges) = (counted(clients, "client"), counted(leads as usize, "range"));
    format!("the node still has {clients} and leads {ranges}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_has_singulars_and_plurals() {
        assert_eq!(
            progress(0, 1),
            "the node still has 0 clients and leads 1 range"
        );
        assert_eq!(
            progress(1, 2),
            "the node still has 1 client and leads 2 ranges"
        );
    }

    #[test]
    fn a_drain_repeats_only_the_warnings_that_a_restart_would_fail() {
        let causes = ["slow_logins", "failed_reload"]
            .map(|kind| serde_json::json!({"kind": kind, "state": "healthy", "is_warning": true, "message": kind, "page": ""}));
        let health = serde_json::json!({"state": "healthy", "causes": causes});
        let health: ClusterHealth = serde_json::from_value(health).unwrap();
        assert_eq!(failing_restarts(&health), ["failed_reload"]);
    }
}
