//! What pruning does with the things that no document can bring back: it keeps them, or counts them before they go.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_formats::difference::difference_of;
use bifrust_management::broker::Broker;
use bifrust_model::TenantName;
use bifrust_registry::{Change, Item, Kind, Mark, Target, User};
use futures_util::future::join_all;

use crate::types::{CurrentUse, Difference};
use crate::v1::users::removals::Sessions;

/// Maximum time for the nodes to report what the deleted tenants store.
const COUNTED_WITHIN: Duration = Duration::from_secs(10);

/// What becomes of the things that a document does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pruning {
    /// They stay.
    Off,
    /// They go if a document can bring them back.
    KeepsData,
    /// They go.
    DeletesData,
}

impl Pruning {
    /// What becomes of the persistent sessions of removed users.
    pub(super) fn sessions(self) -> Sessions {
        match self {
            Self::DeletesData => Sessions::End,
            Self::Off | Self::KeepsData => Sessions::Stay,
        }
    }
}

/// What a pruning document lacks, apart from plain removals.
#[derive(Default)]
pub(super) struct Lacking {
    /// What stays as it is.
    pub(super) kept: Vec<Difference>,
    /// What the changes of lacking tenants, and those of authorities, mean.
    pub(super) warnings: BTreeMap<Target, String>,
    /// The removals of the marks by which earlier pruning has kept sessions and revocations.
    pub(super) remains: Vec<Change>,
}

impl Lacking {
    /// Notes that an item stays as it is.
    pub(super) fn keep(&mut self, target: Target, why: &str) {
        let nothing = Change {
            target,
            before: None,
            after: None,
        };
        self.kept.push(Difference {
            action: "keep".to_owned(),
            ..difference_of(&nothing, vec![why.to_owned()])
        });
    }

    /// Says for each deleted tenant what goes with it.
    pub(super) async fn count_data(&mut self, broker: &Broker, changes: &[Change]) {
        let deleted =
            (changes.iter()).filter(|it| it.target.kind == Kind::Tenant && it.after.is_none());
        let names = Vec::from_iter(deleted.filter_map(|it| it.target.tenant.clone()));
        let counting = Vec::from_iter(names.iter().map(|name| data_of(broker, name)));
        for (name, data) in names.iter().zip(join_all(counting).await) {
            self.warnings
                .extend(data.map(|it| (Target::tenant(name), it)));
        }
    }

    /// A removal for each user whose kept sessions end. That makes a preview count these sessions.
    pub(super) fn earlier_removals(&self) -> impl Iterator<Item = Change> {
        (self.remains.iter()).filter_map(|it| match Mark::of(&it.target)? {
            Mark::KeptSessions(tenant, user) => Some(Change {
                target: Target::user(&tenant, &user),
                before: Some(Item::User(User::default())),
                after: None,
            }),
            _ => None,
        })
    }

    pub(super) fn differences_of_remains(&self) -> impl Iterator<Item = Difference> {
        self.remains.iter().filter_map(|change| {
            let (kind, name) = match (Mark::of(&change.target)?, change.before.as_ref()?) {
                (Mark::KeptSessions(_, user), _) => ("sessions", user),
                (Mark::KeptRevocations(_), Item::Mark { text, .. }) => (
                    "revocations",
                    format!("(certificates: {})", text.split_whitespace().count()),
                ),
                _ => return None,
            };
            Some(Difference {
                kind: kind.to_owned(),
                name,
                ..difference_of(change, Vec::new())
            })
        })
    }
}

async fn data_of(broker: &Broker, name: &TenantName) -> Option<String> {
    let (services, registry) = (&broker.services, &broker.services.registry);
    let tenant = registry.known(name)?.number;
    let account = tokio::time::timeout(COUNTED_WITHIN, services.account_with_totals(tenant)).await;
    let stored = match account {
        Ok(account) => {
            let used = CurrentUse::of(&account.total());
            format!(
                "persistent sessions: {}, queued messages: {}, retained messages: {}",
                used.persistent_sessions, used.queued_messages, used.retained_topics
            )
        }
        Err(_) => "and all sessions and messages, which could not be counted".to_owned(),
    };
    let [users, keys, bans] =
        [Kind::User, Kind::Key, Kind::Ban].map(|it| registry.count(tenant, it));
    Some(format!(
        "its data is deleted with it; users: {users}, keys: {keys}, bans: {bans}, {stored}"
    ))
}
