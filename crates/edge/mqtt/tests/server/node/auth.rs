//! A provider of authentication and permissions that answers when the test says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthRequest, Granted, Refusal, Review,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(crate) fn tenant() -> TenantName {
    TenantName::new("default").unwrap()
}

/// Answers at once, until [`Provider::delay`]. A client or user named "x of y" belongs to the tenant y, and the authentication
/// of the client "failing" fails. The client "crowded" finds the queue full. Topics that begin with `forbidden` are not permitted, and checks of topics that begin
/// with `unknown` fail. Only a user name that begins with `pump` gives the client a user.
#[derive(Default)]
pub(crate) struct Provider {
    is_late: AtomicBool,
    is_deferring: AtomicBool,
    /// While set, checks of permissions for the filter `gone` fail.
    pub(crate) is_failing: AtomicBool,
    /// The filters that no client may subscribe to.
    forbidden: Mutex<Vec<&'static str>>,
    /// The number of announced changes of `forbidden`.
    changes: AtomicU64,
    /// The topics that no client may publish to.
    closed_topics: Mutex<Vec<&'static str>>,
    /// Clients, each with a topic that its ACL does not let it receive.
    unreadable: Mutex<Vec<(&'static str, &'static str)>>,
    /// The identifiers of clients that must be disconnected.
    banned: Mutex<Vec<String>>,
    /// The questions without an answer, oldest first.
    asked: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Provider {
    /// Lets further questions wait for [`Self::answer`].
    pub(crate) fn delay(&self) {
        self.is_late.store(true, Ordering::Relaxed);
    }

    /// While set, each answer is a future that is ready, so the shard gets it in a later turn.
    pub(crate) fn defer(&self, is_deferring: bool) {
        self.is_deferring.store(is_deferring, Ordering::Relaxed);
    }

    /// Allows further requests at once. The waiting ones go on waiting.
    pub(crate) fn stop_delaying(&self) {
        self.is_late.store(false, Ordering::Relaxed);
    }

    /// Answers the waiting questions, and further ones at once. Returns how many answers were still awaited.
    pub(crate) fn answer(&self, is_allowed: bool) -> usize {
        self.stop_delaying();
        let asked = std::mem::take(&mut *self.asked.lock());
        let sent = asked.into_iter().map(|one| one.send(is_allowed));
        sent.flatten().count()
    }

    pub(crate) fn forbid(&self, filter: &'static str) {
        self.forbidden.lock().push(filter);
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn allow(&self, filter: &str) {
        self.allow_unannounced(filter);
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Replaces the ACLs, which name the topics that clients may not receive.
    pub(crate) fn set_unreadable(&self, unreadable: &[(&'static str, &'static str)]) {
        *self.unreadable.lock() = unreadable.to_vec();
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Like an HTTP service, which has no version.
    pub(crate) fn allow_unannounced(&self, filter: &str) {
        self.forbidden.lock().retain(|it| *it != filter);
    }

    pub(crate) fn forbid_publishing(&self, topic: &'static str) {
        self.closed_topics.lock().push(topic);
    }

    pub(crate) fn ban(&self, client: &str) {
        self.banned.lock().push(client.to_owned());
    }

    pub(crate) fn is_asked(&self) -> bool {
        !self.asked.lock().is_empty()
    }

    pub(crate) fn answer_oldest(&self, is_allowed: bool) {
        let oldest = self.asked.lock().remove(0);
        oldest.send(is_allowed).unwrap();
    }

    fn ask<T: 'static>(&self, answer: impl FnOnce(bool) -> T + Send + 'static) -> Answer<T> {
        if self.is_deferring.load(Ordering::Relaxed) {
            return Answer::Later(Box::pin(async move { answer(true) }));
        }
        if !self.is_late.load(Ordering::Relaxed) {
            return Answer::Now(answer(true));
        }
        let (question, is_allowed) = oneshot::channel();
        self.asked.lock().push(question);
        Answer::Later(Box::pin(async move { answer(is_allowed.await.unwrap()) }))
    }
}

impl Auth for Provider {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        assert_ne!(request.client_id, "panic", "the provider has a bug");
        if request.client_id == "failing" {
            return Answer::Now(Err(AuthError::Failed("no database".to_owned())));
        }
        if request.client_id == "crowded" {
            return Answer::Now(Err(AuthError::Busy));
        }
        let names = [
            Some(&*request.client_id),
            request.credentials.user_name.as_deref(),
        ];
        let named = names.into_iter().find_map(|name| name?.split_once(" of "));
        let named = named.map(|(_, name)| TenantName::new(name).unwrap());
        let user = request.credentials.user_name.as_deref();
        let user = user
            .filter(|it| it.starts_with("pump"))
            .map(Arc::<str>::from);
        self.ask(|is_allowed| {
            let tenant = named.unwrap_or_else(tenant);
            let granted = is_allowed.then_some(Granted { tenant, user });
            Ok(granted.ok_or(Refusal::NotAuthorized))
        })
    }

    fn access(&self, _: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        let (topic, listed) = match action {
            Action::Publish { topic, .. } => (topic, Some(&self.closed_topics)),
            Action::Subscribe { filter, .. } => (filter, Some(&self.forbidden)),
            Action::Unsubscribe { filter } => (filter, None),
        };
        let is_failing = self.is_failing.load(Ordering::Relaxed)
            && matches!(action, Action::Subscribe { filter: "gone", .. });
        if is_failing || topic.starts_with("unknown") {
            return self.ask(|_| Err(AuthError::Failed("no database".to_owned())));
        }
        let is_forbidden = topic.starts_with("forbidden")
            || listed.is_some_and(|list| list.lock().contains(&topic));
        self.ask(move |is_allowed| Ok(is_allowed && !is_forbidden))
    }

    fn version(&self) -> u64 {
        let changes = self.closed_topics.lock().len() + self.banned.lock().len();
        changes as u64 + self.changes.load(Ordering::Relaxed)
    }

    fn review(&self, client: &Arc<ClientInfo>, _: u64) -> Review {
        let banned = self.banned.lock();
        if banned.iter().any(|id| id == client.client.as_str()) {
            Review::Revoked
        } else {
            Review::NewRules
        }
    }
}

impl bifrust_mqtt::Acls for Provider {
    fn has_acl(&self, client: &ClientInfo) -> bool {
        self.unreadable
            .lock()
            .iter()
            .any(|(id, _)| *id == client.client.as_str())
    }

    fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        !self
            .unreadable
            .lock()
            .iter()
            .any(|it| *it == (client.client.as_str(), topic))
    }

    fn lacks_direction(&self, _: &ClientInfo, _: Action<'_>) -> bool {
        false
    }

    fn role_verdict(&self, _: &ClientInfo, _: Action<'_>) -> Option<bifrust_mqtt::RoleVerdict> {
        None
    }
}
