//! Meters responses, applies their tenant's quotas, and keeps them in the budget of memory until they are sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifrust_management::broker::Broker;
use bifrust_model::{Event, EventKind, Tenant};
use bifrust_registry::{Metered, Quota};
use bifrust_usage::Account;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

use crate::budget::{Charge, RETAINED_MESSAGE_PATH};
use crate::problem::Problem;

/// The size of the pieces of a response. The connection copies each piece, and asks for the next when it has room.
const PIECE_BYTES: usize = 64 << 10;

/// Maximum size of a response that is never refused. The limit on requests per second bounds this traffic.
const SMALL_BYTES_MAX: u64 = 1024;

/// The routes by which a tenant locks a client out.
const LOCKING_OUT: [&str; 5] = [
    "/v1/tenants/{tenant}/roles/",
    "/v1/tenants/{tenant}/join-rules/",
    "/v1/tenants/{tenant}/bans/",
    "/v1/tenants/{tenant}/authorities/",
    "/v1/tenants/{tenant}/users/",
];

/// A retained message that the API returns counts like one that a new subscription gets.
const OF_RETAINED: [Quota; 2] = [
    Quota::TotalRetainMatchBytesPerSecond,
    Quota::TotalTransientFanOutBytesPerSeconds,
];

/// The tenant that pays for a response.
pub(super) struct Payer {
    broker: Arc<Broker>,
    tenant: Arc<Tenant>,
    account: Arc<Account>,
    /// The quotas that apply, with their limits.
    rates: Vec<(Quota, u64)>,
}

impl Payer {
    /// `is_own` says that a key of the tenant asks, and `is_retained` that the response is a retained message.
    pub(super) fn new(
        broker: Arc<Broker>,
        tenant: Arc<Tenant>,
        is_own: bool,
        is_retained: bool,
    ) -> Self {
        let limits = broker.services.registry.limits(tenant.number);
        let rates = limits.iter().filter(|(quota, _)| {
            (is_own && *quota == Quota::TotalApiBytesPerSecond)
                || (is_retained && OF_RETAINED.contains(quota))
        });
        Self {
            account: broker.services.usage.account(tenant.number),
            rates: rates.collect(),
            broker,
            tenant,
        }
    }

    /// Refuses a request before it runs. The requests that stop a leak always run, and so does POST, so that the tenant
    /// can still publish. Most reads are judged by the [size of their response](Self::late_refusal).
    pub(super) fn early_refusal(&self, method: &Method, path: &str) -> Option<Response> {
        let is_exempt = if method.is_safe() {
            path != RETAINED_MESSAGE_PATH
        } else {
            method == Method::POST
                || method == Method::DELETE
                || LOCKING_OUT.iter().any(|it| path.starts_with(it))
        };
        if is_exempt { None } else { self.refusal() }
    }

    /// Replaces the response to a read, unless it is small: commands read small things before they make a change.
    pub(super) fn late_refusal(
        &self,
        method: &Method,
        path: &str,
        response: &Response,
    ) -> Option<Response> {
        let size = response.body().size_hint().exact();
        let is_small =
            path != RETAINED_MESSAGE_PATH && size.is_some_and(|it| it <= SMALL_BYTES_MAX);
        if is_small || !method.is_safe() {
            None
        } else {
            self.refusal()
        }
    }

    /// The response to a request while the tenant is above one of the rates.
    fn refusal(&self) -> Option<Response> {
        let waits =
            (self.rates.iter()).map(|&(quota, limit)| (self.account.spend(quota, 0, limit), quota));
        let (wait, quota) = waits.max().filter(|(wait, _)| !wait.is_zero())?;
        let (services, kind) = (&self.broker.services, EventKind::OutOfTenantResource);
        let exceeded = services.usage.exceeded(quota);
        services.events.emit(kind, || {
            let event = Event::new(kind, services.clock.event_stamp());
            event.tenant(&self.tenant.name).detail(exceeded.to_string())
        });
        let seconds = wait.as_secs() + 1;
        let why = format!("{exceeded}; repeat the request in {seconds} s");
        let mut response = Problem::new(StatusCode::TOO_MANY_REQUESTS, why).into_response();
        (response.headers_mut()).insert(header::RETRY_AFTER, seconds.into());
        Some(response)
    }

    fn spend(&self, bytes: u64) {
        for &(quota, limit) in &self.rates {
            self.account.spend(quota, bytes, limit);
        }
    }
}

/// Makes the response count for its payer and in its charge.
pub(super) fn counted(
    response: Response,
    charge: Option<Arc<Charge>>,
    payer: Option<Payer>,
) -> Response {
    let size = response.body().size_hint().lower();
    if let Some(charge) = &charge {
        charge.set(usize::try_from(size).unwrap_or(usize::MAX));
        charge.begin_transfer();
    }
    // Otherwise a caller that repeats a refused request would never be within its rate again.
    if let Some(payer) = &payer
        && response.status() != StatusCode::TOO_MANY_REQUESTS
    {
        payer.spend(size);
    }
    response.map(|body| {
        Body::new(Counted {
            body,
            rest: Bytes::new(),
            prepaid: size,
            payer,
            _charge: charge,
        })
    })
}

struct Counted {
    body: Body,
    /// What the body has produced and the connection has not taken yet.
    rest: Bytes,
    /// The bytes to come that the quotas have counted already. The size of a stream is not known in advance.
    prepaid: u64,
    payer: Option<Payer>,
    _charge: Option<Arc<Charge>>,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let length = self.rest.len().min(PIECE_BYTES);
        let (piece, bytes) = (self.rest.split_to(length), length as u64);
        if let Some(payer) = &self.payer {
            payer.spend(bytes.saturating_sub(self.prepaid));
            payer.account.meter(&Metered {
                api_bytes_out: bytes,
                ..Metered::default()
            });
        }
        self.prepaid = self.prepaid.saturating_sub(bytes);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |more| {
            SizeHint::with_exact(more + self.rest.len() as u64)
        })
    }
}
