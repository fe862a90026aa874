//! Finds the changes of a document, and checks all of them before the first is made.
//!
//! ```text
//! text -> DeclaredState -> comparison -> packed changes -> part by part: users files, rules, limits -> Planned
//! ```
//!
//! Only one part of the changes is unpacked at a time. Whatever else grows with the document first asks the [`Room`].

use std::sync::Arc;

use bifrust_formats::declared_state::{DeclaredState, Mistake, Source};
use bifrust_formats::fields::Time;
use bifrust_formats::room::Room;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::creator;
use bifrust_management::broker::Broker;
use bifrust_management::registry;
use bifrust_model::TenantName;
use bifrust_registry::{Change, Forecast, Kind, PackedChanges, Target};
use bytes::Bytes;
use futures_util::future::join_all;

use super::comparison::{Compared, compare, mistake};
use super::groups::{self, GroupChange};
use super::pruning::{Lacking, Pruning};
use super::rights::{self, Namesakes};
use crate::budget::ceiling::ITEM_BYTES;
use crate::problem::Problem;
use crate::v1::missing_rules::{creates_without_rules, has_default_role_after};
use crate::v1::objects::changing::check_host;
use crate::v1::objects::key_files;
use crate::v1::users::removals;

/// Maximum number of changed URLs in a document whose addresses are looked up.
const CHECKED_URLS_MAX: usize = 256;

/// The memory for a tenant in the registry, and for its record in the audit log.
const TENANT_BYTES: usize = 3 << 10;

const NO_RULES: &str = "is new and has no topic rules, so its clients could do nothing; add publish, subscribe or roles, \
     which may be empty, or default_roles_only = true";

/// What a request wants of its document.
pub(super) struct Wish<'a> {
    pub(super) broker: &'a Broker,
    pub(super) pruning: Pruning,
    pub(super) is_dev: bool,
    /// The caller who applies the document; `None` for a diff.
    pub(super) applier: Option<&'a Caller>,
    pub(super) room: Room,
}

/// What a document does.
#[derive(Default)]
pub(super) struct Planned {
    pub(super) changes: PackedChanges,
    /// The number of those changes, without marks.
    pub(super) count: usize,
    pub(super) groups: Vec<GroupChange>,
    pub(super) namesakes: Namesakes,
    pub(super) lacking: Lacking,
    /// The memory that the node needs once the changes are made.
    growth: usize,
}

enum Refusal {
    InDocument(Mistake),
    Other(Problem),
}

impl From<Mistake> for Refusal {
    fn from(mistake: Mistake) -> Self {
        Self::InDocument(mistake)
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

/// Runs long work on another thread, because the port's thread also answers probes.
pub(super) async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Problem::unavailable(format!("the document was not handled: {error}")))
}

/// The number of these changes, without marks.
pub(super) fn count(changes: &[Change]) -> usize {
    (changes.iter().filter(|it| it.target.kind != Kind::Mark)).count()
}

/// About the memory that the node needs for these changes once they are made.
pub(super) fn growth(changes: &[Change]) -> usize {
    let of_tenants = changes.chunk_by(|a, b| a.target.tenant == b.target.tenant);
    let of_item = |change: &Change| match (&change.before, &change.after) {
        (None, _) if change.target.kind == Kind::Tenant => TENANT_BYTES + 2 * change.bytes(),
        (None, _) => ITEM_BYTES + 2 * change.bytes(),
        (_, None) => 0,
        _ => 2 * usize::try_from(change.growth()).unwrap_or(0),
    };
    of_tenants.count() * TENANT_BYTES + changes.iter().map(of_item).sum::<usize>()
}

impl Wish<'_> {
    /// The changes that make the registry and the groups as the document says.
    pub(super) async fn plan(&self, body: Bytes) -> Result<Planned, Problem> {
        let planned = self.read_and_check(body).await.and_then(|planned| {
            // The document is freed by now.
            (self.room.take(planned.growth)).map_err(Problem::unavailable)?;
            Ok(planned)
        });
        planned.map_err(|problem| self.room.refusal().map_or(problem, Problem::unavailable))
    }

    async fn read_and_check(&self, body: Bytes) -> Result<Planned, Problem> {
        registry::catch_up(&self.broker.services.registry).await?;
        let room = self.room.clone();
        let read = aside(move || {
            let source = Source::decode(body.into(), room)?;
            Ok::<_, String>((Arc::new(source.parse()?), source))
        });
        let (state, source) = read.await?.map_err(Problem::invalid)?;
        let checked = Box::pin(self.check(&state)).await;
        let located = aside(move || {
            drop(state);
            checked.map_err(|refusal| match refusal {
                Refusal::InDocument(mistake) => Problem::invalid(source.locate(&mistake)),
                Refusal::Other(problem) => problem,
            })
        });
        located.await?
    }

    async fn check(&self, state: &Arc<DeclaredState>) -> Result<Planned, Refusal> {
        let (broker, pruning) = (self.broker, self.pruning);
        let (registry, objects) = (broker.services.registry.clone(), broker.objects.clone());
        let (own, room) = (state.clone(), self.room.clone());
        let compared = aside(move || compare(&own, &registry, &objects, pruning, &room));
        let mut compared = compared.await??;
        let groups = self.groups(state, &mut compared).await?;
        let (groups, kept) = groups::weigh(broker, groups, pruning).await?;
        let Compared {
            changes,
            related,
            urls,
            mut lacking,
            ..
        } = compared;
        let kept_rules = groups::keep(&kept, &mut lacking.kept);
        let mut checker = Checker {
            wish: self,
            state,
            related: &related,
            forecast: Forecast::of(&broker.services.registry),
            default_role: None,
            planned: Planned::default(),
        };
        for mut part in changes.into_parts() {
            part.retain(|it| it.after.is_some() || !kept_rules.contains(&it.target));
            checker.add(&mut part).await?;
            tokio::task::yield_now().await;
        }
        let mut planned = checker.planned;
        self.check_urls(&urls).await?;
        lacking.count_data(broker, &related).await;
        let registry = broker.services.registry.clone();
        let warnings = aside(move || rights::of_authorities(&related, &registry)).await?;
        lacking.warnings.extend(warnings);
        (lacking.remains.iter()).for_each(|it| planned.changes.push(it));
        Ok(Planned {
            groups,
            lacking,
            ..planned
        })
    }

    async fn groups(
        &self,
        state: &Arc<DeclaredState>,
        compared: &mut Compared,
    ) -> Result<Vec<GroupChange>, Refusal> {
        let (state, prunes) = (state.clone(), self.pruning != Pruning::Off);
        if !groups::are_concerned(&state, prunes) {
            return Ok(Vec::new());
        }
        let count: usize = state.tenants.0.values().map(|it| it.groups.0.len()).sum();
        (self.room.take(count * ITEM_BYTES)).map_err(Problem::unavailable)?;
        let declared = groups::read(self.broker).await?;
        let settings = std::mem::take(&mut compared.settings);
        let groups = aside(move || groups::changes(&state, declared, &settings, prunes)).await??;
        if !self.is_dev {
            groups::check_joining(&groups, &compared.related, &self.broker.services.registry)?;
        }
        Ok(groups)
    }

    /// Each connection is checked anyway. This only reports a mistake early, and must not hold up a large document.
    async fn check_urls(&self, urls: &[(Target, String)]) -> Result<(), Mistake> {
        let mut checks = Vec::new();
        for (target, url) in &urls[..urls.len().min(CHECKED_URLS_MAX)] {
            checks.push(async move {
                let opener = self.broker.objects.opener().ok()?;
                let why = opener.check_url(target, url).await.err()?;
                Some(mistake(target, why))
            });
        }
        let mistakes = join_all(checks).await;
        mistakes.into_iter().flatten().next().map_or(Ok(()), Err)
    }
}

/// Completes and checks the changes of a document, part by part.
struct Checker<'a> {
    wish: &'a Wish<'a>,
    state: &'a DeclaredState,
    related: &'a [Change],
    forecast: Forecast,
    /// Whether the latest tenant with an item without rules will have a default role.
    default_role: Option<(TenantName, bool)>,
    planned: Planned,
}

impl Checker<'_> {
    async fn add(&mut self, part: &mut [Change]) -> Result<(), Refusal> {
        let (broker, pruning) = (self.wish.broker, self.wish.pruning);
        let (namesakes, prunes) = (&mut self.planned.namesakes, pruning != Pruning::Off);
        namesakes.find(&broker.nodes, part).await?;
        namesakes.pass_on_rules(part, self.state, prunes)?;
        namesakes.pass_on_bindings(part, self.state, prunes)?;
        for change in &*part {
            self.check_item(change)?;
        }
        if let Some(caller) = self.wish.applier {
            creator::note_in(part, caller, &broker.services.registry);
            key_files::check(broker, part).await?;
            check_caller(caller, part)?;
        }
        let marked = removals::marked(broker, part, pruning.sessions()).await?;
        self.forecast.add(&marked).map_err(|error| {
            let Problem { status, detail } = error.into();
            Problem::new(status, format!("{detail} (nothing was changed)"))
        })?;
        let growth = growth(&marked);
        self.wish.room.take(growth).map_err(Problem::unavailable)?;
        part.iter().for_each(|it| self.planned.changes.push(it));
        self.planned.count += count(part);
        self.planned.growth += growth;
        Ok(())
    }

    fn check_item(&mut self, change: &Change) -> Result<(), Mistake> {
        let target = &change.target;
        if creates_without_rules(change)
            && !(target.tenant.as_ref()).is_some_and(|it| self.has_default_role(it))
            && !self.state.has_default_roles_only(target)
        {
            return Err(mistake(target, NO_RULES.to_owned()));
        }
        if change.after.is_some() {
            check_host(self.wish.broker, target)
                .map_err(|problem| mistake(target, problem.detail.into_owned()))?;
        }
        Ok(())
    }

    fn has_default_role(&mut self, tenant: &TenantName) -> bool {
        self.default_role.take_if(|it| it.0 != *tenant);
        let find = || {
            let (all, own) = (self.related, Some(tenant));
            let start = all.partition_point(|it| it.target.tenant.as_ref() < own);
            let end = all.partition_point(|it| it.target.tenant.as_ref() <= own);
            let registry = &self.wish.broker.services.registry;
            (
                tenant.clone(),
                has_default_role_after(registry, &all[start..end], tenant),
            )
        };
        self.default_role.get_or_insert_with(find).1
    }
}

/// Whether the change concerns the key of a caller who may use all tenants.
pub(super) fn is_key_of(caller: &Caller, Change { target, .. }: &Change) -> bool {
    target.kind == Kind::Key && target.tenant.is_none() && target.name == caller.name
}

/// Fails for a key that would outlast the caller's own, and for the removal of the caller's key.
fn check_caller(caller: &Caller, changes: &[Change]) -> Result<(), Problem> {
    let now = Time::now();
    for change in changes {
        caller.check_grant(change, now)?;
        if change.after.is_none() && is_key_of(caller, change) {
            return Err(Problem::conflict(format!(
                "pruning would delete the key {}, which this request uses; name it in the document",
                caller.name
            )));
        }
    }
    Ok(())
}
