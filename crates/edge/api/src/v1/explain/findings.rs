//! The answer of an explanation, and the checks that both kinds of explanation make.

use std::sync::Arc;

use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::clients::{Found, Target};
use bifrust_model::{Tenant, TenantName};
use bifrust_registry::TenantStatus;

use super::advice;
use super::history::{HISTORY_MAX, History, Whose};
use crate::problem::Problem;
use crate::types::{Explanation, Finding, LastDisconnect, Level, MissingNode, Trouble};
use crate::v1::entry::cause_of;

/// An explanation in the making.
pub(super) struct Findings {
    /// Whether the caller has a key of one tenant.
    pub(super) is_of_tenant: bool,
    findings: Vec<Finding>,
    pub(super) missing_nodes: Vec<MissingNode>,
    pub(super) last_disconnect: Option<LastDisconnect>,
}

impl From<Findings> for Explanation {
    fn from(all: Findings) -> Self {
        Self {
            findings: all.findings,
            missing_nodes: all.missing_nodes,
            last_disconnect: all.last_disconnect,
        }
    }
}

impl Findings {
    /// Reports a subscription if it is dormant.
    pub(super) fn add_dormant(&mut self, level: Level, it: &bifrust_inbox::ListedSubscription) {
        if it.dormant.is_some() {
            let filter = it.filter.as_str();
            let text = format!(
                "The subscription {filter:?} is dormant: at their last check, the topic rules forbade it."
            );
            self.add(level, "dormant_subscription", text, advice::DORMANT);
        }
    }

    /// Reports why no message arrives below `$SYS/`, if there is such a reason.
    pub(super) fn add_silent_sys(&mut self, level: Level, why: Option<&str>) {
        if let Some(why) = why {
            self.add(
                level,
                "no_sys_topics",
                format!("{why}."),
                advice::SILENT_SYS,
            );
        }
    }

    /// No findings yet.
    pub(super) fn for_caller(caller: &Caller) -> Self {
        Self {
            is_of_tenant: caller.tenant.is_some(),
            findings: Vec::new(),
            missing_nodes: Vec::new(),
            last_disconnect: None,
        }
    }

    pub(super) fn add(&mut self, level: Level, code: &str, text: String, advice: &str) {
        self.findings.push(Finding {
            level,
            code: code.to_owned(),
            text,
            advice: Some(advice.to_owned()).filter(|advice| !advice.is_empty()),
            trouble: None,
        });
    }

    pub(super) fn ok(&mut self, code: &str, text: String) {
        self.add(Level::Ok, code, text, "");
    }

    pub(super) fn add_trouble(&mut self, level: Level, whose: &str, trouble: Trouble) {
        self.findings.push(Finding {
            level,
            code: trouble.last.step.clone(),
            text: advice::sentence(whose, &trouble),
            advice: advice::for_client(&trouble.last),
            trouble: Some(trouble),
        });
    }

    /// Replaces the advice on the messages that were dropped for this reason.
    pub(super) fn advise_on_drops(&mut self, reason: &str, advice: &str) {
        for finding in &mut self.findings {
            let trouble = finding.trouble.as_ref();
            if trouble.is_some_and(|it| it.last.drop_reason.as_deref() == Some(reason)) {
                finding.advice = Some(advice.to_owned());
            }
        }
    }

    /// Says how far back the history reaches, because an empty history does not prove that nothing was lost.
    /// `created_at` is when the client's persistent session began.
    pub(super) fn add_horizon(&mut self, horizon: Option<(&str, &str)>, created_at: Option<&str>) {
        let Some((at, why)) = horizon else {
            return;
        };
        let text = format!(
            "Dropped messages and refusals from before {at} may be forgotten, because {why}."
        );
        if created_at.is_some_and(|created_at| created_at < at) {
            let advice = "The session is older, so it may have lost messages that are not shown. The nodes' logs have the first drop of a session.";
            self.add(Level::Warning, "history_begins", text, advice);
        } else {
            self.ok("history_begins", text);
        }
    }

    /// The newest trouble on all nodes, newest first.
    pub(super) async fn history(
        &mut self,
        broker: &Broker,
        tenant: &TenantName,
        of: Whose,
    ) -> Vec<Trouble> {
        let (tenant, is_of_tenant) = (tenant.to_string(), self.is_of_tenant);
        // The detail begins with the group.
        let compares_details = matches!(of, Whose::Groups(_));
        let answers = broker
            .nodes
            .ask_all(&History {
                tenant,
                of,
                is_of_tenant,
            })
            .await;
        if !answers.missing.is_empty() {
            self.missing_nodes = MissingNode::all(&answers.missing);
        }
        let mut all: Vec<_> = (answers.answered.into_iter()).flat_map(|it| it.1).collect();
        all.sort_by(|one, other| other.last.at.cmp(&one.last.at));
        let mut merged: Vec<Trouble> = Vec::new();
        // The messages of one receiver can be dropped on several nodes.
        for trouble in all {
            let is_alike = |it: &&mut Trouble| {
                it.last.drop_reason.is_some()
                    && cause_of(&it.last) == cause_of(&trouble.last)
                    && (!compares_details || it.last.detail == trouble.last.detail)
            };
            match merged.iter_mut().find(is_alike) {
                Some(newer) => {
                    newer.count += trouble.count;
                    newer.first_at = trouble.first_at.min(std::mem::take(&mut newer.first_at));
                }
                None => merged.push(trouble),
            }
        }
        merged.truncate(HISTORY_MAX);
        merged
    }

    /// The tenant, if it exists; adds a finding if it does not, or is suspended.
    pub(super) async fn tenant(
        &mut self,
        broker: &Broker,
        name: &TenantName,
    ) -> Result<Option<Arc<Tenant>>, Problem> {
        let tenant = broker.find_tenant(name).await?;
        if tenant.is_none() && broker.services.registry.was_deleted(name) {
            let text = format!("The tenant {name} was deleted, so all its clients are refused.");
            let advice = "`bifrust tenant create` or `bifrust apply` creates it again, without its data. `bifrust restore \
                          --tenant` brings it back from a backup.";
            self.add(Level::Problem, "no_tenant", text, advice);
        } else if tenant.is_none() {
            let text =
                format!("The tenant {name} does not exist: none of its clients was accepted yet.");
            let advice = "Check its name with `bifrust tenant list`. A client names its tenant in its user name, as \
                          TENANT/USER, unless the listener or the certificate does.";
            self.add(Level::Problem, "no_tenant", text, advice);
        }
        let status = |tenant: &Arc<Tenant>| broker.services.registry.tenant_status(tenant.number);
        if tenant.as_ref().map(status) == Some(TenantStatus::Suspended) {
            let text = format!("The tenant {name} is suspended, so all its clients are refused.");
            self.add(
                Level::Problem,
                "tenant_suspended",
                text,
                "An admin can end the suspension with `bifrust tenant resume`.",
            );
        }
        Ok(tenant)
    }
}

/// A client with what the cluster has of it; `None` if it has neither a connection nor a session.
pub(super) async fn find<'a>(
    broker: &'a Broker,
    tenant: &TenantName,
    client: &str,
) -> Result<Option<(Target<'a>, Found)>, Problem> {
    let found = async {
        let target = Target::new(broker, tenant, client).await?;
        let found = target.find().await?;
        Ok::<_, Problem>((target, found))
    };
    match found.await {
        Err(problem) if problem.status == axum::http::StatusCode::NOT_FOUND => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_is_older_than_the_history_gets_a_warning() {
        let mut all = Findings::for_caller(&Caller::local(0));
        for created_at in [Some("1"), Some("3"), None] {
            all.add_horizon(Some(("2", "a node was started then")), created_at);
        }
        let levels: Vec<_> = all.findings.iter().map(|it| it.level).collect();
        assert_eq!(levels, [Level::Warning, Level::Ok, Level::Ok]);
    }
}
