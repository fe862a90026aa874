//! A provider of authentication and permissions that answers when the test says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthRequest, Granted, Refusal, Review,
};
use tokio::sync::oneshot;

pub(crate) fn tenant() -> TenantName {
    TenantName::new("default").unwrap()
}

/// Allows everything at once, until [`Provider::delay`]. A client named "x of y" belongs to the tenant y.
#[derive(Default)]
pub(crate) struct Provider {
    is_late: AtomicBool,
    /// While set, checks of permissions for the filter `gone` fail.
    pub(crate) is_failing: AtomicBool,
    /// The filters that no client may subscribe to.
    forbidden: Mutex<Vec<&'static str>>,
    /// The questions without an answer, oldest first.
    asked: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Provider {
    /// Lets further questions wait for [`Self::answer`].
    pub(crate) fn delay(&self) {
        self.is_late.store(true, Ordering::Relaxed);
    }

    /// Allows further requests at once. The waiting ones go on waiting.
    pub(crate) fn stop_delaying(&self) {
        self.is_late.store(false, Ordering::Relaxed);
    }

    /// Answers the waiting questions, and further ones at once. Returns how many answers were still awaited.
    pub(crate) fn answer(&self, is_allowed: bool) -> usize {
        self.stop_delaying();
        let asked = std::mem::take(&mut *self.asked.lock().unwrap());
        let sent = asked.into_iter().map(|one| one.send(is_allowed));
        sent.flatten().count()
    }

    pub(crate) fn forbid(&self, filter: &'static str) {
        self.forbidden.lock().unwrap().push(filter);
    }

    pub(crate) fn is_asked(&self) -> bool {
        !self.asked.lock().unwrap().is_empty()
    }

    pub(crate) fn answer_oldest(&self, is_allowed: bool) {
        let oldest = self.asked.lock().unwrap().remove(0);
        oldest.send(is_allowed).unwrap();
    }

    fn ask<T: 'static>(&self, answer: impl FnOnce(bool) -> T + Send + 'static) -> Answer<T> {
        if !self.is_late.load(Ordering::Relaxed) {
            return Answer::Now(answer(true));
        }
        let (question, is_allowed) = oneshot::channel();
        self.asked.lock().unwrap().push(question);
        Answer::Later(Box::pin(async move { answer(is_allowed.await.unwrap()) }))
    }
}

impl Auth for Provider {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        assert_ne!(request.client_id, "panic", "the provider has a bug");
        let named = request
            .client_id
            .split_once(" of ")
            .map(|(_, name)| TenantName::new(name).unwrap());
        self.ask(|is_allowed| {
            let (tenant, user) = (named.unwrap_or_else(tenant), None);
            let granted = is_allowed.then_some(Granted { tenant, user });
            Ok(granted.ok_or(Refusal::NotAuthorized))
        })
    }

    fn access(&self, _: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        if self.is_failing.load(Ordering::Relaxed)
            && matches!(action, Action::Subscribe { filter: "gone", .. })
        {
            return self.ask(|_| Err(AuthError::Failed("no database".to_owned())));
        }
        let forbidden = self.forbidden.lock().unwrap();
        let is_forbidden =
            matches!(action, Action::Subscribe { filter, .. } if forbidden.contains(&filter));
        self.ask(move |is_allowed| Ok(is_allowed && !is_forbidden))
    }

    fn version(&self) -> u64 {
        self.forbidden.lock().unwrap().len() as u64
    }

    fn review(&self, _: &Arc<ClientInfo>, _: u64) -> Review {
        Review::NewRules
    }
}
