//! What outlives the processes of a seed: the skipped time, the rights of users, and the counts of drops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_model::ClientInfo;
use bifrust_mqtt::{Audience, Diagnosis, Services};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthRequest, Counter, Gauge, Granted, Histogram,
    Meter, Meters, Refusal, Review,
};
use parking_lot::Mutex;

use super::ledger::{Drops, REASONS};
use super::tenants::{Client, User};
use crate::auth::Provider;

#[derive(Default)]
pub(crate) struct Environment {
    skipped_seconds: AtomicU64,
    /// The topics that users may not subscribe to.
    forbidden: Mutex<BTreeSet<(User, u8)>>,
    rights_version: AtomicU64,
    /// `bifrust_messages_dropped` of all processes together.
    dropped: [Counter; REASONS.len()],
    /// The diagnosis of each process, which has the drops of each client for `bifrust explain`.
    diagnoses: Mutex<Vec<Diagnosis>>,
}

impl Environment {
    pub(crate) fn skipped(&self) -> Duration {
        Duration::from_secs(self.skipped_seconds.load(Ordering::Relaxed))
    }

    pub(super) fn skip(&self, time: Duration) {
        self.skipped_seconds
            .fetch_add(time.as_secs(), Ordering::Relaxed);
    }

    pub(super) fn forbidden(&self) -> BTreeSet<(User, u8)> {
        self.forbidden.lock().clone()
    }

    pub(super) fn set_right(&self, right: (User, u8), is_allowed: bool) {
        if is_allowed {
            self.forbidden.lock().remove(&right);
        } else {
            self.forbidden.lock().insert(right);
        }
        self.rights_version.fetch_add(1, Ordering::Relaxed);
    }

    /// The provider of a process. `delays` makes some answers late.
    pub(crate) fn auth(self: &Arc<Self>, delays: Provider) -> Arc<dyn Auth> {
        let environment = self.clone();
        Arc::new(Rights {
            environment,
            delays,
        })
    }

    pub(crate) fn observe_drops(&self, services: &Services) {
        services
            .inbox
            .observe_losses(services.diagnosis.loss_observer());
        self.diagnoses.lock().push(services.diagnosis.clone());
    }

    /// Ends the circle of references through the clocks of the diagnoses.
    pub(super) fn close(&self) {
        self.diagnoses.lock().clear();
    }

    pub(super) fn drops(&self) -> Drops {
        self.dropped.each_ref().map(Counter::value)
    }

    pub(super) fn drops_of(&self, client: Client) -> Drops {
        let (tenant, id) = (client.user.settings().name(), client.id());
        let read =
            |it: &Diagnosis| it.trouble_of_client(&tenant, &id, Audience::Operator, usize::MAX);
        let all: Vec<_> = self.diagnoses.lock().iter().flat_map(read).collect();
        REASONS.map(|reason| {
            let drops = all.iter().filter(|it| it.last.drop_reason == Some(reason));
            drops.map(|it| it.count).sum()
        })
    }
}

impl Meters for Environment {
    fn counter(&self, meter: Meter) -> Counter {
        let has = |reason: &&str| meter.labels.iter().any(|(_, value)| value == reason);
        match REASONS.iter().position(has) {
            Some(at) if meter.name == "bifrust_messages_dropped" => self.dropped[at].clone(),
            _ => Counter::default(),
        }
    }

    fn gauge(&self, _: Meter) -> Gauge {
        Gauge::default()
    }

    fn histogram(&self, _: Meter) -> Histogram {
        Histogram::default()
    }
}

struct Rights {
    environment: Arc<Environment>,
    delays: Provider,
}

impl Auth for Rights {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let name = request.credentials.user_name;
        let granted = name.as_deref().and_then(User::named).map(|user| Granted {
            tenant: user.settings().name(),
            user: name.map(Into::into),
        });
        self.delays
            .answer(Ok(granted.ok_or(Refusal::BadUserOrPassword)))
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let Action::Subscribe { filter, .. } = action else {
            return self.delays.answer(Ok(true));
        };
        let user = client.user.as_deref().and_then(User::named);
        let topic = filter.split('/').nth(1).and_then(|it| it.parse().ok());
        let is_allowed = |right| !self.environment.forbidden.lock().contains(&right);
        self.delays
            .answer(Ok(user.zip(topic).is_some_and(is_allowed)))
    }

    fn version(&self) -> u64 {
        self.environment.rights_version.load(Ordering::Relaxed)
    }

    fn review(&self, _: &Arc<ClientInfo>, _: u64) -> Review {
        Review::NewRules
    }
}
