//! Carries the requests of the exchange of usage to the other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use bifrust_api::{Nodes, OtherNode, UsageLevels};
use bifrust_model::NodeId;
use bifrust_usage::{Exchange, Ledger, LevelsWanted, NodeLevels, POLL_EVERY};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep_until;

use super::every;
use crate::runtime::Runtime;

type Others = HashMap<NodeId, OtherNode>;

/// Answers the other nodes, and this node's API.
pub(super) fn serve(ledger: &Ledger, nodes: &Nodes) {
    let asked = ledger.clone();
    nodes.serve(move |UsageLevels(wanted)| {
        std::future::ready(asked.levels(&wanted, Instant::now()))
    });
}

pub(super) fn start(runtime: &Runtime, ledger: &Ledger, nodes: &Nodes) {
    let woken = Arc::new(Notify::new());
    let waker = woken.clone();
    let exchange = Exchange::new(ledger, move || waker.notify_one());
    let (tell, polls) = mpsc::channel(1);
    runtime.spawn("usage-members", list_others(nodes.clone(), tell));
    runtime.spawn("peers", run(exchange, polls, woken));
}

/// Has its own task, so that no client waits for the membership.
async fn list_others(nodes: Nodes, tell: mpsc::Sender<Others>) {
    let mut polls = every(POLL_EVERY);
    loop {
        polls.tick().await;
        let others = nodes.other_nodes().await.into_iter();
        let others = others.map(|node| (node.id(), node)).collect();
        if tell.send(others).await.is_err() {
            return;
        }
    }
}

/// Each request has its own task, so that a node that hangs delays no other node's answer.
async fn run(mut exchange: Exchange, mut polls: mpsc::Receiver<Others>, woken: Arc<Notify>) {
    // The exchange has at most one request under way to each node.
    let (answered, mut answers) = mpsc::unbounded_channel();
    let mut others = Others::new();
    loop {
        let next_step = exchange.next_step();
        tokio::select! {
            Some(listed) = polls.recv() => {
                others = listed;
                exchange.poll(&Vec::from_iter(others.keys().copied()), Instant::now());
            }
            Some((node, answer)) = answers.recv() => exchange.handle_answer(node, answer, Instant::now()),
            () = woken.notified() => {}
            () = sleep_until(next_step.unwrap_or_else(Instant::now).into()), if next_step.is_some() => {}
        }
        while let Ok((node, answer)) = answers.try_recv() {
            exchange.handle_answer(node, answer, Instant::now());
        }
        for (id, wanted) in exchange.step(Instant::now()) {
            let (node, answered) = (others.get(&id).cloned(), answered.clone());
            tokio::spawn(async move { drop(answered.send((id, ask(node, wanted).await))) });
        }
    }
}

async fn ask(node: Option<OtherNode>, wanted: LevelsWanted) -> Option<NodeLevels> {
    node?.ask(&UsageLevels(wanted)).await.ok()
}
