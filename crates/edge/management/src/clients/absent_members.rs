//! Applies join rules to the absent members of groups.
//!
//! With `QoS0OfflineQueue`, the publisher's node can pick an absent member for a message of QoS 0. A route does not name
//! its member's user, and an absent member cannot report that it is dormant. So each node reads the sessions itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::{Exclusion, MemberId};
use bifrust_inbox::{ListedSubscription, StoredSession};
use bifrust_model::{Qos, SessionKey, Tenant, TenantNumber, TopicFilter};
use bifrust_mqtt::{JoinRule, Services};
use bifrust_providers::PasswordAuth;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::ask::read;
use super::offline::{admits, client_of};
use crate::error::Error;
use crate::outage::{self, answer};

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Members are judged this often without a known change, because their connections can have made subscriptions dormant.
const JUDGE_EVERY: Duration = Duration::from_secs(60);

/// A tenant is not judged again before this time has passed for each session that was read.
const PAUSE_PER_SESSION: Duration = Duration::from_millis(5);

const READ_WITHIN: Duration = Duration::from_secs(15);

/// Number of sessions that are read at once, and of the subscriptions in one read.
const AT_ONCE: usize = 16;
const SUBSCRIPTIONS_AT_ONCE: usize = 256;

/// The task that keeps this node from picking absent members that a join rule excludes.
pub struct AbsentMembers {
    /// The services of the node.
    pub services: Services,
    /// The users of the node.
    pub passwords: Option<Arc<PasswordAuth>>,
}

/// The last judgement of a tenant's members.
struct Judged {
    /// The versions of the tenant's join rules, and of all users and roles.
    versions: (u64, u64),
    at: Instant,
    sessions: u32,
    _exclusions: Vec<Exclusion>,
}

impl Judged {
    fn is_valid(&self, versions: (u64, u64)) -> bool {
        let age = self.at.elapsed();
        age < PAUSE_PER_SESSION * self.sessions || self.versions == versions && age < JUDGE_EVERY
    }
}

impl AbsentMembers {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let (services, mut all) = (&self.services, BTreeMap::<TenantNumber, Judged>::new());
        let status = bifrust_threads::JobStatus::new("applying join rules to absent members");
        loop {
            let (mut earlier, mut result) = (std::mem::take(&mut all), Ok(()));
            for (name, rules_version) in services.join_rules.tenants() {
                let tenant = services.registry.known(&name);
                let Some(tenant) = tenant.filter(|it| it.settings.load().qos0_offline_queue) else {
                    continue;
                };
                let versions = (rules_version, services.auth.version());
                let mut judged = earlier.remove(&tenant.number);
                if !judged.as_ref().is_some_and(|it| it.is_valid(versions)) {
                    // After a failed read, the earlier judgement holds until the next look.
                    match self.judge(&tenant, versions).await {
                        None => result = Err("routes or sessions cannot be read"),
                        new => judged = new,
                    }
                }
                all.extend(judged.map(|it| (tenant.number, it)));
            }
            drop(earlier);
            status.report(&result);
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// `None` if a read fails.
    async fn judge(&self, tenant: &Tenant, versions: (u64, u64)) -> Option<Judged> {
        let (dist, rules) = (&self.services.dist, &self.services.join_rules);
        let (mut exclusions, mut sessions) = (Vec::new(), 0);
        for filter in rules.groups(&tenant.name) {
            let Some(rule) = rules.of(&tenant.name, &filter) else {
                continue;
            };
            let members = answer(outage::ROUTES, READ_WITHIN, |done| {
                dist.members_of_group(tenant.number, &filter, done);
            });
            let mut members = members.await?.ok()?;
            members.retain(MemberId::is_durable);
            sessions += members.len() as u32;
            for some in members.chunks(AT_ONCE) {
                let reads = some
                    .iter()
                    .map(|it| self.exclusion(tenant, (&filter, &rule), it));
                for exclusion in join_all(Vec::from_iter(reads)).await {
                    exclusions.extend(exclusion.ok()?);
                }
            }
        }
        Some(Judged {
            versions,
            at: Instant::now(),
            sessions,
            _exclusions: exclusions,
        })
    }

    /// Also judges a connected member, whose exclusion counts from when it leaves.
    async fn exclusion(
        &self,
        tenant: &Tenant,
        (filter, rule): (&TopicFilter, &JoinRule),
        member: &MemberId,
    ) -> Result<Option<Exclusion>, Error> {
        let MemberId::Inbox { client, .. } = member else {
            return Ok(None);
        };
        let key = SessionKey {
            tenant: tenant.number,
            client: client.clone(),
        };
        let Some(session) = read(|done| self.services.inbox.stored_session(&key, done)).await?
        else {
            return Ok(None);
        };
        let client = client_of(&tenant.name, &session);
        let is_admitted = |qos| admits(rule, self.passwords.as_deref(), &session, &client, qos);
        if is_admitted(Qos::AtMostOnce) == Some(true) {
            return Ok(None);
        }
        let subscription = self.subscription(&session, filter).await?;
        let excluded = subscription
            .filter(|it| !is_admitted(it.options.qos).unwrap_or_else(|| it.dormant.is_none()));
        Ok(excluded.map(|it| {
            let load = self.services.dist.load_of(tenant.number, member);
            load.exclude(filter.clone(), it.options.qos)
        }))
    }

    async fn subscription(
        &self,
        session: &StoredSession,
        filter: &TopicFilter,
    ) -> Result<Option<ListedSubscription>, Error> {
        let (inbox, mut after) = (&self.services.inbox, None);
        loop {
            let page = read(|done| {
                inbox.stored_subscriptions(session, after, SUBSCRIPTIONS_AT_ONCE, done)
            });
            let (listed, last) = page.await?;
            let found = listed.into_iter().find(|it| it.filter == *filter);
            if found.is_some() || last.is_none() {
                return Ok(found);
            }
            after = last;
        }
    }
}
