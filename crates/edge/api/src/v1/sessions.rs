//! Persistent sessions that are prepared for their clients, and their limits.

use axum::http::StatusCode;
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::clients::{Change, Outcome, Target};
use bifrust_management::when_full::WhenFull;
use bifrust_model::Settings;
use bifrust_registry::NAME_BYTES_MAX;

use super::selection::Named;
use super::subscriptions::{check_origin, checked, refusal};
use crate::extract::{Json, OfTenant, Path, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{NewSession, SessionLimits};

/// Maximum number of subscriptions in one request. They are added one after the other.
const SUBSCRIPTIONS_MAX: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(create_session))
        .routes(routes!(set_session_limits))
}

pub(super) fn shown(limits: bifrust_inbox::SessionLimits) -> Option<SessionLimits> {
    (limits != Default::default()).then_some(SessionLimits {
        queued_messages: limits.messages,
        queued_bytes: limits.bytes,
        refuse_publishers: Some(limits.refuses_publishers),
        drop_oldest: limits.drops_oldest.then_some(true),
    })
}

/// Only who may change the tenant's settings may exceed them.
fn check_limits(
    broker: &Broker,
    new: SessionLimits,
    settings: &Settings,
    caller: &Caller,
) -> Result<(), Problem> {
    if new.drop_oldest == Some(true) && !broker.services.inbox.can_drop_oldest() {
        return Err(Problem::conflict(
            "a session can drop its oldest message only after all nodes have been upgraded",
        ));
    }
    let wanted = Settings::default().with(|it| {
        it.session_inbox_size = new.queued_messages;
        it.session_inbox_bytes = new.queued_bytes;
    });
    wanted.check().map_err(|error| {
        let error = error
            .to_string()
            .replace("SessionInboxSize", "queued_messages");
        Problem::invalid(error.replace("SessionInboxBytes", "queued_bytes"))
    })?;
    let messages = (settings.session_inbox_size)
        .filter(|max| new.queued_messages > Some(*max))
        .map(|max| format!("{max} messages"));
    let bytes = (settings.session_inbox_bytes)
        .filter(|max| new.queued_bytes > Some(*max))
        .map(|max| format!("{max} bytes"));
    if let Some(exceeded) = messages.or(bytes)
        && (caller.tenant.is_some() || caller.role != crate::types::Role::Admin)
    {
        return Err(Problem::forbidden(format!(
            "limits above the tenant's settings ({exceeded}) need an admin key of the whole cluster"
        )));
    }
    stored_limits(new, WhenFull::DEFAULT).map(drop)
}

fn stored_limits(
    new: SessionLimits,
    before: WhenFull,
) -> Result<bifrust_inbox::SessionLimits, Problem> {
    let when_full =
        (before.changed(new.refuse_publishers, new.drop_oldest)).map_err(Problem::invalid)?;
    Ok(bifrust_inbox::SessionLimits {
        messages: new.queued_messages,
        bytes: new.queued_bytes,
        refuses_publishers: when_full.refuses_publishers,
        drops_oldest: when_full.drops_oldest,
    })
}

/// Create a persistent session, so that messages wait before its client first connects
///
/// The client has to connect as this user, and without Clean Start. If the user has the session already, it keeps its
/// queue, and gets the limits and subscriptions. While its client is away, it also gets a longer
/// `session_expiry_seconds`. A new session that cannot get all of them is removed. A new session refuses publishers
/// while it is full, unless `limits` says otherwise.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/clients/{client_id}/session", tag = "clients",
    security(("key" = ["operator"])), params(Named), request_body = NewSession,
    responses(
        (status = 201, description = "The session is new"),
        (status = 204, description = "The session existed"),
        (status = 404, description = "The tenant does not exist"),
        (status = 409, description = "The client id is in use, or a topic rule, setting or quota forbids the session")))]
async fn create_session(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(Named { client_id }): Path<Named>,
    Json(new): Json<NewSession>,
) -> Result<StatusCode, Problem> {
    let is_name = |user: &str| (1..=NAME_BYTES_MAX).contains(&user.len()) && !user.contains('\0');
    if !new.user.as_deref().is_none_or(is_name) {
        return Err(Problem::invalid(format!(
            "user must have 1 to {NAME_BYTES_MAX} bytes, and no U+0000"
        )));
    }
    if new.session_expiry_seconds == Some(0) {
        return Err(Problem::invalid("session_expiry_seconds must be above 0"));
    }
    if new.subscriptions.len() > SUBSCRIPTIONS_MAX {
        let why = format!(
            "a request may have {SUBSCRIPTIONS_MAX} subscriptions; add the others with a further one"
        );
        return Err(Problem::invalid(why));
    }
    let subscriptions = new
        .subscriptions
        .into_iter()
        .map(checked)
        .collect::<Result<Vec<_>, _>>()?;
    let settings = broker.existing_tenant(&tenant).await?.settings.load_full();
    if let Some(limits) = new.limits {
        check_limits(&broker, limits, &settings, &caller)?;
    }
    let expiry_seconds =
        settings.clamp_session_expiry(new.session_expiry_seconds.unwrap_or(u32::MAX));
    if expiry_seconds == 0 {
        return Err(Problem::conflict(
            "the tenant's settings ForceTransient or MaxSessionExpirySeconds allow no persistent session",
        ));
    }
    let id_max = settings.max_client_id_length;
    if client_id.len() > id_max as usize {
        return Err(Problem::conflict(format!(
            "the client id is longer than MaxClientIdLength, {id_max} bytes"
        )));
    }
    let target = Target::new(&broker, &tenant, &client_id).await?;
    for new in &subscriptions {
        check_origin(&target, new)?;
    }
    let is_new = target
        .create(new.user.map(Into::into), expiry_seconds)
        .await?;
    if !is_new && new.session_expiry_seconds.is_some() {
        target.extend(expiry_seconds).await?;
    }
    let limits = match new.limits {
        limits if is_new || target.is_blank().await? => Some(stored_limits(
            limits.unwrap_or_default(),
            WhenFull::DEFAULT,
        )?),
        Some(limits) => Some(stored_limits(limits, target.when_full().await?)?),
        None => None,
    };
    match fill(&target, limits, &subscriptions).await {
        Ok(()) if is_new => Ok(StatusCode::CREATED),
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(problem) if is_new && problem.status == StatusCode::CONFLICT => {
            target.end_session().await?;
            Err(problem)
        }
        Err(problem) => Err(problem),
    }
}

/// The limits come first, so that no message meets those of the tenant.
async fn fill(
    target: &Target<'_>,
    limits: Option<bifrust_inbox::SessionLimits>,
    subscriptions: &[bifrust_model::Subscription],
) -> Result<(), Problem> {
    if let Some(limits) = limits {
        target.set_limits(limits).await?;
    }
    for new in subscriptions {
        if let Some(Outcome::Refused(reason)) = target.change(Change::add(new), false).await? {
            let Problem { status, detail } = refusal(reason);
            return Err(Problem::new(
                status,
                format!("{:?}: {detail}", new.filter.as_str()),
            ));
        }
    }
    Ok(())
}

/// Replace the limits of a persistent session
///
/// They apply to new messages, whether the client is connected or not. `refuse_publishers` and `drop_oldest`
/// stay as they are if they are left out. `{}` makes the session like one that a client has created.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/clients/{client_id}/limits", tag = "clients",
    security(("key" = ["operator"])), params(Named), request_body = SessionLimits,
    responses(
        (status = 204, description = "The limits are stored"),
        (status = 404, description = "The client has neither a connection nor a persistent session"),
        (status = 409, description = "The session is not persistent")))]
async fn set_session_limits(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(Named { client_id }): Path<Named>,
    Json(new): Json<SessionLimits>,
) -> Result<StatusCode, Problem> {
    let target = Target::new(&broker, &tenant, &client_id).await?;
    check_limits(&broker, new, &target.tenant.settings.load_full(), &caller)?;
    let limits = if new == SessionLimits::default() {
        Default::default()
    } else {
        stored_limits(new, target.when_full().await?)?
    };
    target.set_limits(limits).await?;
    Ok(StatusCode::NO_CONTENT)
}
