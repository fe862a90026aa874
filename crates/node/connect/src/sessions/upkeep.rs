//! Looks after the sessions to which no route connects: those with dead letters, and those that are left over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{LocalSet, spawn_blocking};
use tokio::time::sleep;

use super::api::Api;
use super::{Wanted, add_wanted, filters, letters_id, queued, unwanted};
use crate::config::{Broker, Route, Source};
use crate::link::{Renewal, renew_session};
use crate::status::{self, Health, Notice, Part};

/// Renewals are rare, because each interrupts a replay. Mosquitto ends sessions without announcing an expiry.
const RENEW_EVERY: Duration = Duration::from_secs(6 * 3600);

/// The pause after a failure doubles between these limits. A broker may refuse the client id for good.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_LONGEST: Duration = Duration::from_secs(600);

/// `statuses` has the order of `routes`. The tasks work while the caller runs the returned set.
pub(crate) fn start_upkeep(
    source: &Source,
    routes: &[Route],
    statuses: &[Arc<status::Route>],
) -> LocalSet {
    let (tasks, mut ids) = (LocalSet::new(), BTreeSet::new());
    for (route, status) in routes.iter().zip(statuses) {
        let id = letters_id(route, routes);
        if !route.may_discard && ids.insert(id.clone()) {
            // A command that waits for readiness then cannot collide with the first renewal.
            let health = Health::new(status.clone(), Part::LettersSession);
            health.prepare("connecting");
            tasks.spawn_local(keep_letters(source.broker.clone(), id, health));
        }
    }
    if source.api_key.is_some() {
        tasks.spawn_local(report_left_over(source.clone(), routes.into()));
    }
    tasks
}

/// Connects to the session often enough that it never expires.
async fn keep_letters(broker: Broker, session: String, health: Health) {
    let (mut interval, mut retry, mut was_present) = (RENEW_EVERY, RETRY_FIRST, None);
    loop {
        let pause = match renew_session(&broker, &session).await {
            Ok(Renewal {
                is_present,
                is_marked,
                expiry_seconds,
            }) => {
                if is_marked {
                    health.notice(Notice::SessionMarked);
                }
                match (was_present.replace(is_present), is_present) {
                    (None, false) => {
                        tracing::warn!(%session, "the session for dead letters is missing, so a refused message stops the route unless another session keeps it; run `bifrust-connect sessions`")
                    }
                    (Some(true), false) => health.notice(Notice::LettersLost(session.clone())),
                    _ => {}
                }
                let expiry = expiry_seconds.filter(|it| *it > 0).unwrap_or(u32::MAX);
                interval = RENEW_EVERY.min(Duration::from_secs(expiry.into()) / 8);
                retry = RETRY_FIRST;
                interval
            }
            Err(why) => {
                tracing::warn!(%session, "the session for dead letters cannot be renewed, and may expire: {why}; trying again");
                retry = RETRY_LONGEST.min(retry * 2);
                retry.min(interval)
            }
        };
        health.end_preparation();
        // The processes of a shared route would otherwise keep taking the session from each other.
        sleep(pause.mul_f64(0.75 + fastrand::f64() / 4.0)).await;
    }
}

/// Asks until the API answers, because the broker may start after the connector.
async fn report_left_over(source: Source, routes: Arc<[Route]>) {
    let mut retry = RETRY_FIRST;
    loop {
        let (source, routes) = (source.clone(), routes.clone());
        let Ok(Err(error)) = spawn_blocking(move || log_left_over(&source, &routes)).await else {
            return;
        };
        if retry == RETRY_FIRST {
            tracing::warn!("left-over sessions are unknown: {error:#}; trying again");
        }
        retry = RETRY_LONGEST.min(retry * 2);
        sleep(retry).await;
    }
}

fn log_left_over(source: &Source, routes: &[Route]) -> anyhow::Result<()> {
    let (mut wanted, own) = (Wanted::new(), source.broker.user_name());
    add_wanted(routes, &mut wanted);
    // Only the broker knows which user a certificate stands for.
    let is_own = |user: Option<&str>| user == own || own.is_none() && source.has_certificate;
    for (session, client) in unwanted(&Api::new(source, None)?, is_own, routes, &wanted)? {
        let messages = queued(&client);
        if client["connected"] != true && (messages > 0 || filters(&client).next().is_some()) {
            tracing::warn!(
                session,
                messages,
                "this session is left over, unless another config or --instance uses it; it may fill up and refuse publishers, and `bifrust-connect sessions` says how to end it"
            );
        }
    }
    Ok(())
}
