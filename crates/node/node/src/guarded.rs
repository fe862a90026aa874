//! Keeps the panics of an embedding program's providers away from the node. A panic counts as an error, and errors deny.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bifrust_model::{ClientId, ClientInfo, Event, Tenant};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthRequest, Balancer, EventSet,
    EventSink, ExchangeAnswer, ExchangeRequest, Granted, Quotas, Redirect, Resource, Review,
};
use bifrust_threads::contain;

/// A provider whose panics are caught.
pub(crate) struct Guarded<P>(pub(crate) P);

fn answer<T: 'static>(
    ask: impl FnOnce() -> Answer<Result<T, AuthError>>,
) -> Answer<Result<T, AuthError>> {
    let failed = || Err(AuthError::Failed("the provider panicked".to_owned()));
    match contain(ask) {
        None => Answer::Now(failed()),
        Some(Answer::Later(mut later)) => Answer::Later(Box::pin(poll_fn(move |context| {
            contain(|| later.as_mut().poll(context)).unwrap_or_else(|| Poll::Ready(failed()))
        }))),
        Some(now) => now,
    }
}

impl Auth for Guarded<Arc<dyn Auth>> {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        answer(|| self.0.authenticate(request))
    }

    fn exchange(&self, request: ExchangeRequest) -> Answer<ExchangeAnswer> {
        answer(|| self.0.exchange(request))
    }

    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        answer(|| self.0.access(client, action))
    }

    fn version(&self) -> u64 {
        contain(|| self.0.version()).unwrap_or_default()
    }

    fn review(&self, client: &Arc<ClientInfo>, version: u64) -> Review {
        contain(|| self.0.review(client, version)).unwrap_or(Review::Revoked)
    }

    fn accepts_client_id(&self, granted: &Granted, client: &ClientId) -> bool {
        contain(|| self.0.accepts_client_id(granted, client)).unwrap_or(false)
    }
}

impl<S: EventSink> EventSink for Guarded<S> {
    fn interests(&self) -> EventSet {
        self.0.interests()
    }

    fn accept(&self, event: &Event) {
        contain(|| self.0.accept(event));
    }
}

impl Quotas for Guarded<Arc<dyn Quotas>> {
    fn has(&self, tenant: &Tenant, resource: Resource) -> bool {
        contain(|| self.0.has(tenant, resource)).unwrap_or(false)
    }
}

impl Balancer for Guarded<Arc<dyn Balancer>> {
    fn redirect(&self, client: &ClientInfo) -> Option<Redirect> {
        contain(|| self.0.redirect(client))?
    }
}
