//! Services whose answers the tests control: permissions, tenant settings, and the time when a
//! message becomes durable.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, ArcSwapOption};
use bifrust_dist::{Deliverer, Matched, Pick, Publication, PublishError, Then};
use bifrust_model::{ClientInfo, Settings, TenantName};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthRequest, Granted, Review,
    SettingsSource,
};
use tokio::sync::Semaphore;

/// Permissions that a test changes while clients are connected.
#[derive(Default)]
pub(super) struct Rules {
    pub(super) version: AtomicU64,
    /// No client may subscribe to this filter.
    pub(super) no_filter: ArcSwapOption<String>,
    /// No client may publish to this topic.
    pub(super) no_topic: ArcSwapOption<String>,
    /// This client must be disconnected.
    pub(super) no_client: ArcSwapOption<String>,
}

/// Accepts all clients except `undecided` and `failing`; the user name is the tenant. Topics below `forbidden`
/// are not permitted, and checks of those below `unknown` fail.
pub(super) struct AllClients {
    /// Delays the answers for clients called `slow`.
    pub(super) gate: Arc<Semaphore>,
    /// Number of requests for clients called `slow`.
    pub(super) asked: Arc<AtomicUsize>,
    pub(super) rules: Arc<Rules>,
}

impl Auth for AllClients {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let name = request
            .credentials
            .user_name
            .unwrap_or_else(|| "default".into());
        let granted = Granted {
            tenant: TenantName::new(&name).unwrap(),
            user: None,
        };
        if request.client_id == "undecided" {
            return Answer::Later(Box::pin(std::future::pending()));
        }
        if request.client_id == "failing" {
            return Answer::Now(Err(AuthError::Failed("no database".to_owned())));
        }
        if request.client_id.starts_with("slow") {
            return Answer::Later(Box::pin(async move { Ok(Ok(granted)) }));
        }
        Answer::Now(Ok(Ok(granted)))
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let topic = match action {
            Action::Publish { topic, .. } => topic,
            Action::Subscribe { filter, .. } | Action::Unsubscribe { filter } => filter,
        };
        let taken = match action {
            Action::Publish { .. } => self.rules.no_topic.load_full(),
            Action::Subscribe { .. } => self.rules.no_filter.load_full(),
            Action::Unsubscribe { .. } => None,
        };
        let is_taken = taken.is_some_and(|taken| *taken == topic);
        let access = if topic.starts_with("unknown") {
            Err(AuthError::Failed("access check failed".to_owned()))
        } else {
            Ok(!topic.starts_with("forbidden") && !is_taken)
        };
        if client.client.as_str().starts_with("slow") {
            let gate = self.gate.clone();
            self.asked.fetch_add(1, Ordering::SeqCst);
            return Answer::Later(Box::pin(async move {
                // Closed while a test holds its only permit.
                let _open = gate.acquire().await;
                access
            }));
        }
        Answer::Now(access)
    }

    fn version(&self) -> u64 {
        self.rules.version.load(Ordering::SeqCst)
    }

    fn review(&self, client: &Arc<ClientInfo>, _version: u64) -> Review {
        let no_client = self.rules.no_client.load_full();
        if no_client.is_some_and(|id| *id == client.client.as_str()) {
            Review::Revoked
        } else {
            Review::NewRules
        }
    }
}

/// Settings that a test changes.
pub(super) struct Changing(pub(super) Arc<ArcSwap<Settings>>);

impl SettingsSource for Changing {
    fn settings(&self, _tenant: &TenantName) -> Arc<Settings> {
        self.0.load_full()
    }

    fn version(&self) -> u64 {
        0
    }
}

/// Publishes that wait until a test completes them.
pub(crate) type Held = Arc<Mutex<VecDeque<Then<Result<(), PublishError>>>>>;

/// Persistent sessions refuse messages of the topic `refused`, and all messages while `is_full`.
/// Messages of the topic `held` become durable when the test says so. Those of the topic `chained`
/// are refused unless they belong to a chain.
pub(crate) struct Refusing {
    pub(crate) held: Held,
    pub(crate) inbox: Arc<dyn Deliverer>,
    pub(crate) is_full: Arc<AtomicBool>,
}

impl Deliverer for Refusing {
    fn deliver(
        &self,
        publication: &Arc<Publication>,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        match publication.message.topic.as_str() {
            "refused" => done(Err(PublishError::Refused)),
            "chained" if publication.chain.is_none() => done(Err(PublishError::Refused)),
            "held" => self.held.lock().unwrap().push_back(done),
            _ if !self.admits() => done(Err(PublishError::Refused)),
            _ => self.inbox.deliver(publication, matched, picks, done),
        }
    }

    fn admits(&self) -> bool {
        !self.is_full.load(Ordering::SeqCst)
    }
}
