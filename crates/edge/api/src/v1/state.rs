//! The registry as one document: read it, compare it with a file, make it equal to the file.

mod comparison;
mod groups;
mod pruning;
mod rights;

use axum::extract::{FromRequest as _, Request, State};
use axum::http::header;
use axum::response::IntoResponse;
use bifrust_formats::declared_state::{DeclaredState, Source};
use bifrust_formats::difference::difference_of;
use bifrust_formats::fields::Time;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::creator;
use bifrust_management::broker::Broker;
use bifrust_management::registry;
use bifrust_management::rights::Users;
use bifrust_providers::Replaced;
use bifrust_registry::{Author, Change, ChangeError, Item, Kind, Registry, steps};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use utoipa::IntoParams;

use self::groups::GroupChange;
use self::pruning::{Lacking, Pruning};
use self::rights::Namesakes;
use super::missing_rules;
use super::preview::unless_empty;
use super::users::removals::{self, Sessions};
use crate::extract::{Body, Query, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{DifferenceList, RightsEffect};

/// Maximum number of changed URLs in a document whose addresses are looked up.
const CHECKED_URLS_MAX: usize = 256;

const NO_RULES: &str = "is new and has no topic rules, so its clients could do nothing; add publish, subscribe or roles, \
     which may be empty, or default_roles_only = true";

/// One document is handled at a time, because it can take several times its size in memory.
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

/// What a document does.
struct Planned {
    changes: Vec<Change>,
    groups: Vec<GroupChange>,
    namesakes: Namesakes,
    lacking: Lacking,
}

/// Export the registry as a document
///
/// The document has the hashes of passwords and of the secrets of keys. The secrets of objects are shown as `(hidden)`.
#[utoipa::path(get, path = "/v1/state", tag = "state", security(("key" = ["admin"])),
    responses((status = 200, description = "The declared state", body = DeclaredState)))]
async fn get_state(Running(broker): Running) -> Result<impl IntoResponse, Problem> {
    let (_permit, registry) = (permit().await?, broker.services.registry.clone());
    registry::catch_up(&registry).await?;
    let groups = groups::read(&broker).await?;
    json(move || {
        let mut state = DeclaredState::of(&registry);
        groups::add_to(&mut state, &groups);
        state
    })
    .await
}

/// Show what applying a document would change
///
/// The body is JSON or TOML, whatever its `Content-Type` says.
#[utoipa::path(post, path = "/v1/state/diff", tag = "state", security(("key" = ["admin"])), params(Options),
    request_body = DeclaredState, responses((status = 200, description = "The differences", body = DifferenceList)))]
async fn diff_state(
    State(api): State<ApiState>,
    Running(broker): Running,
    Query(options): Query<Options>,
    request: Request,
) -> Result<impl IntoResponse, Problem> {
    let _permit = permit().await?;
    let Body(body) = Body::from_request(request, &api).await?;
    let pruning = options.pruning()?;
    let planned = plan(&broker, body, pruning, api.access.is_dev).await?;
    let (planned, effect) = with_effect(&broker, planned, pruning).await?;
    differences(&broker, planned, effect).await
}

/// The same plan, and what it does to existing users.
async fn with_effect(
    broker: &Broker,
    planned: Planned,
    pruning: Pruning,
) -> Result<(Planned, Option<RightsEffect>), Problem> {
    let users = Users::of(broker);
    let compared = aside(move || {
        let changes = planned.lacking.with_earlier_removals(&planned.changes);
        (planned.namesakes.preview(&changes, &users), planned)
    });
    let (preview, planned) = compared.await?;
    let preview = preview.keeping_sessions(pruning != Pruning::DeletesData);
    Ok((planned, unless_empty(preview.with_clients(broker).await)))
}

/// Apply a document to the registry
///
/// The body is JSON or TOML, whatever its `Content-Type` says. The whole document is checked first. Then the changes are
/// made in steps of 200, each of which is made completely or not at all. After a failure, repeat the request.
#[utoipa::path(post, path = "/v1/state/apply", tag = "state", security(("key" = ["admin"])), params(Options),
    request_body = DeclaredState, responses((status = 200, description = "What was changed", body = DifferenceList)))]
async fn apply_state(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    Query(options): Query<Options>,
    request: Request,
) -> Result<impl IntoResponse, Problem> {
    let (_permit, registry) = (permit().await?, &broker.services.registry);
    let Body(body) = Body::from_request(request, &api).await?;
    let pruning = options.pruning()?;
    let (mut planned, mut effect) = (plan(&broker, body, pruning, api.access.is_dev).await?, None);
    if pruning == Pruning::DeletesData {
        (planned, effect) = with_effect(&broker, planned, pruning).await?;
    }
    creator::note_in(&mut planned.changes, &caller, registry);
    let changes = &planned.changes;
    super::objects::key_files::check(&broker, changes).await?;
    let now = Time::now();
    caller.confirm(registry, now)?;
    (changes.iter()).try_for_each(|change| caller.check_grant(change, now))?;
    let mut removed = changes.iter().filter(|change| change.after.is_none());
    let is_own = |it: &Change| {
        it.target.kind == Kind::Key && it.target.tenant.is_none() && it.target.name == caller.name
    };
    if removed.any(is_own) {
        return Err(Problem::conflict(format!(
            "pruning would delete the key {}, which this request uses; name it in the document",
            caller.name
        )));
    }
    make(&broker, &planned, pruning).await?;
    differences(&broker, planned, effect).await
}

async fn make(broker: &Broker, planned: &Planned, pruning: Pruning) -> Result<(), Problem> {
    let sessions = match pruning {
        Pruning::DeletesData => Sessions::End,
        Pruning::Off | Pruning::KeepsData => Sessions::Stay,
    };
    let mut changes = removals::marked(broker, &planned.changes, sessions).await?;
    changes.extend_from_slice(&planned.lacking.remains);
    let count = |some: &[Change]| {
        some.iter()
            .filter(|it| it.target.kind != Kind::Mark)
            .count()
    };
    let (mut made, all) = (0, count(&changes) + planned.groups.len());
    let stopped = |Problem { status, detail }, made| {
        Problem::new(
            status,
            format!("{detail} ({made} of {all} changes were made before)"),
        )
    };
    // Empty groups go before their join rules, which have to stay if such a group has got a message meanwhile.
    let (first, last): (Vec<&GroupChange>, Vec<&GroupChange>) =
        (planned.groups.iter()).partition(|it| it.must_be_empty(pruning));
    for group in first {
        (group.make(broker, pruning).await).map_err(|problem| stopped(problem, made))?;
        made += 1;
    }
    for some in steps(&changes) {
        let committed = commit(&broker.services.registry, some.to_vec());
        (committed.await).map_err(|error| stopped(error.into(), made))?;
        made += count(some);
    }
    for group in last {
        (group.make(broker, pruning).await).map_err(|problem| stopped(problem, made))?;
        made += 1;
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

/// The changes that make the registry and the groups as the document says.
async fn plan(
    broker: &Broker,
    body: Bytes,
    pruning: Pruning,
    is_dev: bool,
) -> Result<Planned, Problem> {
    let (registry, objects) = (broker.services.registry.clone(), broker.objects.clone());
    registry::catch_up(&registry).await?;
    let prunes = pruning != Pruning::Off;
    let planned = aside(move || {
        let source = Source::decode(body.into())?;
        let state = source.parse()?;
        let changes = comparison::changes(&state, &registry, &objects, pruning);
        changes
            .map_err(|mistake| source.locate(&mistake))
            .map(|it| (it, state, source))
    });
    let ((mut changes, urls, mut lacking), state, source) =
        planned.await?.map_err(Problem::invalid)?;
    let (without_rules, with_binding) = (state.without_rules(), state.with_binding());
    let declared = match groups::are_concerned(&state, prunes) {
        true => groups::read(broker).await?,
        false => groups::Declarations::new(),
    };
    let groups = aside(move || groups::changes(&state, declared, prunes)).await?;
    let groups = groups.map_err(|mistake| Problem::invalid(source.locate(&mistake)))?;
    if !is_dev {
        groups::check_joining(&groups, &changes, &broker.services.registry)
            .map_err(|mistake| Problem::invalid(source.locate(&mistake)))?;
    }
    let (groups, kept) = groups::weigh(broker, groups, pruning).await?;
    lacking.kept.extend(groups::keep(&kept, &mut changes));
    lacking.count_data(broker, &changes).await;
    let namesakes = Namesakes::of(&broker.nodes, &changes).await?;
    (namesakes.pass_on_rules(&mut changes, &without_rules, prunes))
        .and_then(|()| namesakes.pass_on_bindings(&mut changes, &with_binding, prunes))
        .map_err(|mistake| Problem::invalid(source.locate(&mistake)))?;
    if let Some(target) = missing_rules::find(&broker.services.registry, &changes, &without_rules) {
        let mistake = comparison::mistake(target, NO_RULES.to_owned());
        return Err(Problem::invalid(source.locate(&mistake)));
    }
    for Change { target, .. } in changes.iter().filter(|it| it.after.is_some()) {
        if let Err(problem) = super::objects::changing::check_host(broker, target) {
            let mistake = comparison::mistake(target, problem.detail.into_owned());
            return Err(Problem::invalid(source.locate(&mistake)));
        }
    }
    // Each connection is checked anyway. This only reports a mistake early, and must not hold up a large document.
    let checks = urls
        .iter()
        .take(CHECKED_URLS_MAX)
        .map(async |(target, url)| {
            let why = broker
                .objects
                .opener()
                .ok()?
                .check_url(target, url)
                .await
                .err()?;
            Some(comparison::mistake(target, why))
        });
    match join_all(checks.collect::<Vec<_>>())
        .await
        .into_iter()
        .flatten()
        .next()
    {
        Some(mistake) => Err(Problem::invalid(source.locate(&mistake))),
        None => Ok(Planned {
            changes,
            groups,
            namesakes,
            lacking,
        }),
    }
}

async fn differences(
    broker: &Broker,
    Planned {
        changes,
        groups,
        namesakes,
        lacking,
    }: Planned,
    effect: Option<RightsEffect>,
) -> Result<impl IntoResponse + use<>, Problem> {
    let registry = broker.services.registry.clone();
    json(move || {
        let all = changes.iter().zip(namesakes.warnings(&changes, &registry));
        let items = all.filter(|(change, _)| change.target.kind != Kind::Mark);
        let items = items.map(|(change, mut warnings)| {
            warnings.extend(lacking.warnings.get(&change.target).cloned());
            difference_of(change, warnings)
        });
        let items = items
            .chain(lacking.differences_of_remains())
            .chain(groups.iter().map(GroupChange::difference))
            .collect();
        DifferenceList {
            items,
            kept: lacking.kept,
            effect,
        }
    })
    .await
}

async fn permit() -> Result<SemaphorePermit<'static>, Problem> {
    let permit = tokio::time::timeout(PERMIT_WITHIN, HANDLING.acquire()).await;
    (permit.ok().and_then(Result::ok))
        .ok_or_else(|| Problem::unavailable("the node is busy with another document"))
}

/// Builds and writes a large answer on another thread.
async fn json<T: Serialize>(
    build: impl FnOnce() -> T + Send + 'static,
) -> Result<impl IntoResponse, Problem> {
    let body = aside(move || serde_json::to_vec(&build())).await?;
    let body = body.map_err(|error| Problem::unavailable(error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body))
}

async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Problem::unavailable(format!("the document was not handled: {error}")))
}
