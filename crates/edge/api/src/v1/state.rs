//! The registry as one document: read it, compare it with a file, make it equal to the file.

mod comparison;
mod groups;
mod planning;
mod pruning;
mod rights;
mod streamed;

use axum::extract::{FromRequest as _, Request, State};
use axum::response::Response;
use bifrust_formats::declared_state::{DeclaredState, export};
use bifrust_formats::difference::difference_of;
use bifrust_formats::fields::Time;
use bifrust_formats::lazy;
use bifrust_management::access::caller::Caller;
use bifrust_management::registry;
use bifrust_management::rights::{Preview, Users, may_change_rights};
use bifrust_providers::Replaced;
use bifrust_registry::{Author, Change, ChangeError, Item, Kind, Registry, steps};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize as _, Serializer as _};
use tokio::sync::{Semaphore, SemaphorePermit};
use utoipa::IntoParams;

use self::groups::GroupChange;
use self::planning::{Planned, Wish, aside, count, growth, is_key_of};
use self::pruning::Pruning;
use super::preview::unless_empty;
use super::users::removals;
use crate::budget::ceiling;
use crate::extract::{Body, Query, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::listener::Place;
use crate::problem::Problem;
use crate::types::{DifferenceList, RightsEffect};

/// A preview keeps a change with its parsed rules, which take up to this many times their stored size.
const PREVIEW_FACTOR: usize = 32;

/// One document is handled at a time, so that two documents do not count on the same free memory.
static HANDLING: Semaphore = Semaphore::const_new(1);

/// Maximum time that a request waits for those with other documents.
const PERMIT_WITHIN: std::time::Duration = std::time::Duration::from_secs(20);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_state))
        .routes(routes!(diff_state))
        .routes(routes!(apply_state))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Options {
    /// Also remove what the document does not name, as far as a document can bring it back. A tenant is suspended instead.
    /// Bans, revocations, groups with messages and the sessions of removed users stay.
    #[serde(default)]
    prune: bool,
    /// With `prune`, delete these too, and tenants with all their data.
    #[serde(default)]
    delete_data: bool,
}

impl Options {
    fn pruning(&self) -> Result<Pruning, Problem> {
        match (self.prune, self.delete_data) {
            (false, false) => Ok(Pruning::Off),
            (true, false) => Ok(Pruning::KeepsData),
            (true, true) => Ok(Pruning::DeletesData),
            (false, true) => Err(Problem::invalid("delete_data needs prune=true")),
        }
    }
}

/// Export the registry as a document
///
/// The document has the hashes of passwords and of the secrets of keys. The secrets of objects are shown as `(hidden)`.
#[utoipa::path(get, path = "/v1/state", tag = "state", security(("key" = ["admin"])),
    responses((status = 200, description = "The declared state", body = DeclaredState)))]
async fn get_state(Running(broker): Running, request: Request) -> Result<Response, Problem> {
    prolong(&request);
    let (permit, registry) = (permit().await?, broker.services.registry.clone());
    registry::catch_up(&registry).await?;
    let declared = groups::read(&broker).await?;
    Ok(streamed::json(move |writer| {
        let _permit = permit;
        let state = export(&registry, |tenant| {
            groups::exported(&declared, &registry, tenant)
        });
        state.serialize(writer)
    }))
}

/// Show what applying a document would change
///
/// The body is JSON or TOML, whatever its `Content-Type` says. A document that exceeds a limit or a quota is refused as
/// by `apply`.
#[utoipa::path(post, path = "/v1/state/diff", tag = "state", security(("key" = ["admin"])), params(Options),
    request_body = DeclaredState, responses((status = 200, description = "The differences", body = DifferenceList),
        (status = 409, description = "The document exceeds a limit or a quota")))]
async fn diff_state(
    State(api): State<ApiState>,
    Running(broker): Running,
    Query(options): Query<Options>,
    request: Request,
) -> Result<Response, Problem> {
    prolong(&request);
    let _permit = permit().await?;
    let Body(body) = Body::from_request(request, &api).await?;
    let wish = Wish {
        broker: &broker,
        pruning: options.pruning()?,
        is_dev: api.access.is_dev,
        applier: None,
        room: ceiling::room(&broker),
    };
    let (planned, effect) = with_effect(&wish, wish.plan(body).await?).await?;
    Ok(differences(planned, effect))
}

/// The same plan, and what it does to existing users.
async fn with_effect(
    wish: &Wish<'_>,
    planned: Planned,
) -> Result<(Planned, Option<RightsEffect>), Problem> {
    let (users, room) = (Users::of(wish.broker), wish.room.clone());
    let compared = aside(move || {
        let own = planned.changes.parts().flatten();
        let changes = (own.chain(planned.lacking.earlier_removals()))
            .filter(|it| may_change_rights(it) && !planned.namesakes.is_new_user(it))
            .take_while(|it| room.take(PREVIEW_FACTOR * it.bytes()).is_ok());
        (Preview::new(&users, changes), planned)
    });
    let (preview, planned) = compared.await?;
    if let Some(why) = wish.room.refusal() {
        return Err(Problem::unavailable(why));
    }
    let preview = preview.keeping_sessions(wish.pruning != Pruning::DeletesData);
    Ok((
        planned,
        unless_empty(preview.with_clients(wish.broker).await),
    ))
}

/// Apply a document to the registry
///
/// The body is JSON or TOML, whatever its `Content-Type` says. The whole document is checked first, also against the limits,
/// the quotas and the node's memory. Then the changes are made in steps of 200, each of which is made completely or not at
/// all. After a failure, repeat the request.
#[utoipa::path(post, path = "/v1/state/apply", tag = "state", security(("key" = ["admin"])), params(Options),
    request_body = DeclaredState, responses((status = 200, description = "What was changed", body = DifferenceList),
        (status = 409, description = "The document exceeds a limit or a quota, or somebody else has changed an item")))]
async fn apply_state(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    Query(options): Query<Options>,
    request: Request,
) -> Result<Response, Problem> {
    prolong(&request);
    let _permit = permit().await?;
    let Body(body) = Body::from_request(request, &api).await?;
    let wish = Wish {
        broker: &broker,
        pruning: options.pruning()?,
        is_dev: api.access.is_dev,
        applier: Some(&caller),
        room: ceiling::room(&broker),
    };
    let (mut planned, mut effect) = (wish.plan(body).await?, None);
    if wish.pruning == Pruning::DeletesData {
        (planned, effect) = with_effect(&wish, planned).await?;
    }
    let mut made = 0;
    let result = make(&wish, &planned, &mut made).await;
    if let Err(Problem { status, detail }) = result {
        let all = planned.count + planned.groups.len();
        let detail = format!("{detail} ({made} of {all} changes were made before)");
        return Err(Problem::new(status, detail));
    }
    Ok(differences(planned, effect))
}

/// Counts the changes in `made`.
async fn make(wish: &Wish<'_>, planned: &Planned, made: &mut usize) -> Result<(), Problem> {
    let (broker, pruning, registry) = (wish.broker, wish.pruning, &wish.broker.services.registry);
    // The removal of the caller's key stops the changes. Its expiry does not, because a token may last only minutes.
    let (began, mut caller) = (Time::now(), wish.applier);
    let confirm = |caller: Option<&Caller>| caller.map_or(Ok(()), |it| it.confirm(registry, began));
    confirm(caller)?;
    // Empty groups go before their join rules, which have to stay if such a group has got a message meanwhile.
    let (first, last): (Vec<&GroupChange>, Vec<&GroupChange>) =
        (planned.groups.iter()).partition(|it| it.must_be_empty(pruning));
    for group in first {
        group.make(broker, pruning).await?;
        *made += 1;
    }
    let room = ceiling::room_to_finish(broker);
    for part in planned.changes.parts() {
        let part = removals::marked(broker, &part, pruning.sessions()).await?;
        room.take(growth(&part)).map_err(Problem::unavailable)?;
        for some in steps(&part) {
            confirm(caller)?;
            commit(registry, some.to_vec()).await?;
            *made += count(some);
            // The document itself may replace that key.
            caller.take_if(|it| some.iter().any(|change| is_key_of(it, change)));
        }
    }
    for group in last {
        group.make(broker, pruning).await?;
        *made += 1;
    }
    Ok(())
}

/// Makes one step, also if logins have replaced weak hashes of its users since the comparison. Each hash is replaced once.
async fn commit(registry: &Registry, mut step: Vec<Change>) -> Result<(), ChangeError> {
    loop {
        let result = registry::commit(Author::Operator, registry, step.clone()).await;
        if !matches!(result, Err(ChangeError::Conflict(_))) || !follow_hashes(registry, &mut step) {
            return result;
        }
    }
}

/// Gives the users of these changes the replacements of their weak hashes. Returns whether there was one.
fn follow_hashes(registry: &Registry, changes: &mut [Change]) -> bool {
    let mut has_followed = false;
    for change in changes {
        if let Some(Item::User(now)) = registry.get(&change.target)
            && let Some(Item::User(before)) = &mut change.before
            && Replaced::of(&now.password_hash, &before.password_hash) != Replaced::No
        {
            if let Some(Item::User(after)) = &mut change.after
                && after.password_hash == before.password_hash
            {
                after.password_hash.clone_from(&now.password_hash);
            }
            before.password_hash = now.password_hash;
            has_followed = true;
        }
    }
    has_followed
}

/// Writes a [`DifferenceList`].
fn differences(planned: Planned, effect: Option<RightsEffect>) -> Response {
    streamed::json(move |writer| {
        let (lacking, namesakes) = (&planned.lacking, &planned.namesakes);
        let changes = planned.changes.into_parts().flatten();
        let items = changes.filter(|it| it.target.kind != Kind::Mark).map(|it| {
            let mut warnings = namesakes.warnings(&it);
            warnings.extend(lacking.warnings.get(&it.target).cloned());
            difference_of(&it, warnings)
        });
        let items = (items.chain(lacking.differences_of_remains()))
            .chain(planned.groups.iter().map(GroupChange::difference));
        let mut members = writer.serialize_map(None)?;
        members.serialize_entry("items", &lazy::list(items))?;
        if !lacking.kept.is_empty() {
            members.serialize_entry("kept", &lacking.kept)?;
        }
        if let Some(effect) = &effect {
            members.serialize_entry("effect", effect)?;
        }
        members.end()
    })
}

/// A document with a million users takes minutes.
fn prolong(request: &Request) {
    if let Some(place) = request.extensions().get::<Place>() {
        place.prolong();
    }
}

async fn permit() -> Result<SemaphorePermit<'static>, Problem> {
    let permit = tokio::time::timeout(PERMIT_WITHIN, HANDLING.acquire()).await;
    (permit.ok().and_then(Result::ok))
        .ok_or_else(|| Problem::unavailable("the node is busy with another document"))
}
