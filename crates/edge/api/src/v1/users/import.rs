//! The operations that import users from a file.

mod job;
mod plan;
mod surroundings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_formats::fields::Time;
use bifrust_formats::user_table::{self, HashOptions, Row};
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::audit::notes;
use bifrust_management::broker::Broker;
use bifrust_management::nodes::{NoAnswer, Nodes};
use bifrust_management::registry;
use bifrust_management::registry::user_imports::{self, ALREADY_RUNNING};
use bifrust_model::{Tenant, TenantName};
use bifrust_registry::{Change, Target};
use bifrust_text::time::format_millis;
use serde::Deserialize;
use utoipa::IntoParams;

use self::job::Job;
use self::plan::Plan;
use super::files::{self, FileUser, ReadFile};
use crate::budget::{Turns, ceiling};
use crate::extract::{Body, Json, OfTenant, Query, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::{UserImport, UserImportGrowth, UserImportOutcomes, UserImportState};
use crate::v1::preview::{effect_of, unknown_effect, unless_empty};

/// One file is read at a time, because that takes a core and several times the size of the file.
static READING: Turns = Turns::new("read a file of users");

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(import_users, get_user_import, cancel_user_import))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Options {
    /// Only check the file, and report what an import would do.
    #[serde(default)]
    dry_run: bool,
    /// Also change users that exist. Without this they stay as they are.
    #[serde(default)]
    replace: bool,
    /// Give a random password to each user that has none in the file and is added or replaced. The answer shows them.
    #[serde(default)]
    generate_secrets: bool,
    /// Give the rules for all topics to each new user that has no rules and no roles in the file.
    #[serde(default)]
    all_topics: bool,
    /// As `keep_old_password_seconds` of a single user, for each user that is replaced.
    keep_old_passwords_seconds: Option<u32>,
    /// For the dry run of a large file in several parts: the sum of `growth.users` of the earlier parts.
    #[serde(default)]
    earlier_users: u64,
    /// The sum of their `growth.bytes`.
    #[serde(default)]
    earlier_bytes: u64,
}

/// Import users from a file
///
/// The body is CSV or JSON of up to 32 MiB, whatever its `Content-Type` says. The whole file is checked first. A file with
/// a mistake changes nothing and gets the status 400; a dry run lists all its mistakes. Then the import runs in the
/// background, and stores the users in steps. After an interruption, repeat the request. A missing tenant is created,
/// unless it was deleted or `tenants.must_exist` is set.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/user-import", tag = "users", security(("key" = ["admin"])),
    params(Options, HashOptions), request_body(content(("application/octet-stream"))),
    responses((status = 200, description = "The result of a dry run", body = UserImport),
        (status = 202, description = "The import has begun", body = UserImport),
        (status = 409, description = "An import is running for this tenant")))]
async fn import_users(
    State(api): State<ApiState>,
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(options): Query<Options>,
    Query(hashes): Query<HashOptions>,
    Body(file): Body,
) -> Result<(StatusCode, Json<UserImport>), Problem> {
    hashes.check().map_err(Problem::invalid)?;
    let registry = &broker.services.registry;
    registry::catch_up(registry).await?;
    registry::check_creatable(registry, &tenant)?;
    let plan = Plan {
        registry: registry.clone(),
        file_users: file_users(&broker.nodes, &tenant).await?,
        tenant,
        replaces: options.replace,
        gives_all_topics: options.all_topics,
        keep_until: super::passwords::keep_until(options.keep_old_passwords_seconds),
        author: caller.author(),
        earlier: UserImportGrowth {
            users: options.earlier_users,
            bytes: options.earlier_bytes,
        },
    };
    let room = ceiling::room(&broker);
    let checked = READING.run(Holder::of(&caller), move || {
        room.take(user_table::memory_for(&file))?;
        let mut table = user_table::read(file.into(), &hashes);
        table.check_tenant(plan.tenant.as_str());
        let secrets = options
            .generate_secrets
            .then(|| plan.generate_secrets(&mut table));
        let report = plan.check(&table.rows, table.remarks);
        let has_preview = options.dry_run && report.outcomes.replaced > 0;
        let changes = has_preview.then(|| plan.changes_of_rights(&table.rows));
        if let Some(growth) = report.growth.as_ref().filter(|_| report.errors.is_empty()) {
            let users = growth.users.saturating_add(plan.earlier.users);
            let users = usize::try_from(users).unwrap_or(usize::MAX);
            room.take(users.saturating_mul(ceiling::ITEM_BYTES))?;
        }
        Ok::<_, String>((plan, table.rows, report, changes, secrets))
    });
    let (plan, rows, mut report, changes, secrets) =
        checked.await?.map_err(Problem::unavailable)?;
    if !report.errors.is_empty() {
        notes::note_result("result", "file rejected".into());
    }
    if options.dry_run {
        drop(rows);
        if let Some(changes) = changes {
            // Each import begins with a dry run, which must not fail only because other previews are running.
            let effect = effect_of(&broker, &caller, changes).await;
            report.effect = unless_empty(effect.unwrap_or_else(|_| unknown_effect()));
        }
        return Ok((StatusCode::OK, Json(report)));
    }
    if let Some((first, others)) = report.errors.split_first() {
        let more = if others.is_empty() {
            ""
        } else {
            "; a dry run lists the other mistakes"
        };
        return Err(Problem::invalid(format!(
            "no user was imported: {first}{more}"
        )));
    }
    let mut report = begin(&api, &broker, caller, plan, rows, report).await?;
    // Added last, because the node keeps the report of a running import, and shows it again.
    report.secrets = secrets.unwrap_or_default();
    Ok((StatusCode::ACCEPTED, Json(report)))
}

/// Starts the job for a checked file, and returns its first report.
async fn begin(
    api: &ApiState,
    broker: &Broker,
    caller: Caller,
    plan: Plan,
    rows: Vec<Row>,
    mut report: UserImport,
) -> Result<UserImport, Problem> {
    let tenant = created_tenant(broker, &caller, &plan.tenant).await?;
    // Two imports that begin on two nodes at once do no harm, so a node that does not answer holds up no import.
    let latest = user_imports::find(&broker.nodes, tenant.number, false).await;
    if matches!(latest, Ok(Some(it)) if it.state == UserImportState::Running) {
        return Err(ALREADY_RUNNING.into());
    }
    report.state = UserImportState::Running;
    report.revoked_passwords = 0;
    report.started_at = Some(format_millis(SystemTime::now()));
    (report.outcomes, report.growth) = (UserImportOutcomes::default(), None);
    let (bytes, is_of_tenant) = (rows.iter().map(Row::bytes).sum(), caller.tenant.is_some());
    let progress =
        (api.broker.user_imports).begin(tenant.number, report.clone(), bytes, is_of_tenant)?;
    let job = Job {
        plan,
        tenant: tenant.number,
        caller,
        progress,
    };
    notes::spawn(job.run(rows));
    Ok(report)
}

/// Show the progress of the tenant's import of users
///
/// The answer is the running import, or else the latest one that a node remembers. A node forgets its imports when it stops.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/user-import", tag = "users", security(("key" = ["admin"])),
    responses((status = 200, description = "The import", body = UserImport)))]
async fn get_user_import(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
) -> Result<Json<UserImport>, Problem> {
    latest_import(&broker, &tenant, false).await.map(Json)
}

/// Cancel the tenant's import of users
///
/// The import stops after its current step. The users that it has stored stay.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/user-import", tag = "users", security(("key" = ["admin"])),
    responses((status = 200, description = "The import, which may still be running", body = UserImport)))]
async fn cancel_user_import(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
) -> Result<Json<UserImport>, Problem> {
    latest_import(&broker, &tenant, true).await.map(Json)
}

async fn latest_import(
    broker: &Broker,
    name: &TenantName,
    cancels: bool,
) -> Result<UserImport, Problem> {
    let tenant = broker.find_tenant(name).await?;
    let tenant = tenant.ok_or_else(|| registry::missing(&Target::tenant(name)))?;
    let found = user_imports::find(&broker.nodes, tenant.number, cancels).await?;
    found.ok_or_else(|| {
        Problem::not_found(
            "no node knows an import of users for this tenant; if its node has stopped, import the file again",
        )
    })
}

/// The tenant, which is created if it is missing.
async fn created_tenant(
    broker: &Broker,
    caller: &Caller,
    name: &TenantName,
) -> Result<Arc<Tenant>, Problem> {
    let (registry, target) = (&broker.services.registry, Target::tenant(name));
    let plan = || -> Result<_, Problem> {
        caller.confirm(registry, Time::now())?;
        let nothing = Change {
            target: target.clone(),
            before: None,
            after: None,
        };
        Ok(registry::with_tenant(registry, nothing)?)
    };
    registry::update_as(caller.author(), registry, plan).await?;
    Ok(registry
        .known(name)
        .ok_or_else(|| registry::missing(&target))?)
}

/// The tenant's users in the users files of all nodes, by name. Reading them all takes fewer requests than asking for each
/// name of a large import.
async fn file_users(
    nodes: &Nodes,
    tenant: &TenantName,
) -> Result<BTreeMap<String, FileUser>, Problem> {
    let (mut users, mut next) = (BTreeMap::new(), Some((tenant.to_string(), String::new())));
    while let Some(position) = next {
        let request = ReadFile::After {
            position,
            is_one_tenant: true,
            limit: usize::MAX,
            search: String::new(),
        };
        let read = files::read(nodes, &request).await;
        if read.missing.iter().any(|it| it.1 == NoAnswer::TooLarge) {
            return Err(Problem::conflict(
                "the rules of a user in the users file are too large for the API; shorten them",
            ));
        }
        users.extend(read.users.into_iter().map(|((_, name), user)| (name, user)));
        next = read.end;
    }
    Ok(users)
}
