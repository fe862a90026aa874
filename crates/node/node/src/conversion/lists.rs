//! Writes the lists for all topics that [`old_rights`](super::old_rights) asks for, until no node of 0.5.0 is left.
//!
//! A *pass* reads all users and authorities before the node serves clients. From then on, the node converts what older nodes
//! store before that takes effect here, and makes another pass if that fails. A pass keeps no position, because converted
//! items need nothing more. The cluster version rises only when no node has work left.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use bifrust_dist::Dist;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_objects::is_default_role;
use bifrust_registry::{
    CHANGES_MAX, Change, ChangeError, Converter, Item, Kind, ReadItems, Registry, Target,
    TenantState, steps,
};
use bifrust_threads::JobStatus;
use tokio::sync::{mpsc, oneshot};

use super::old_rights::{
    Closers, Fate, Levels, fate_of, first_level, opens_unnamed_directions, restrict, with_lists,
};
use crate::registry::{Failure, ask};
use crate::runtime::Runtime;
use crate::{StartError, waiting};

/// Time between two looks for work, and between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Time between two log lines about failed passes.
const SAY_EVERY: Duration = Duration::from_secs(60);

/// How long, and for how many items, the changes of the registry wait for a conversion. A pass does the rest.
const HELD_FOR: Duration = Duration::from_secs(2);
const HELD_MAX: usize = 10 * CHANGES_MAX;

/// Items that wait for their conversion, and who is told how many were converted, unless that has failed.
type Held = (Vec<Target>, SyncSender<Option<usize>>);

/// Counts the reasons for a further pass, and those that a pass has dealt with.
struct Passes {
    wanted: AtomicU64,
    done: AtomicU64,
}

/// The conversion on one node.
#[derive(Clone)]
pub(crate) struct Lists {
    registry: Registry,
    dist: Dist,
    /// Without those of single tenants.
    closers: Closers,
    passes: Arc<Passes>,
}

impl Lists {
    pub(crate) fn new(registry: &Registry, dist: &Dist, deny_without_rules: bool) -> Self {
        Self {
            registry: registry.clone(),
            dist: dist.clone(),
            closers: Closers {
                deny_without_rules,
                ..Closers::default()
            },
            passes: Arc::new(Passes {
                wanted: AtomicU64::new(1),
                done: AtomicU64::new(0),
            }),
        }
    }

    /// Returns after the first pass. A node of a cluster repeats a pass that fails. The start of a single node fails instead,
    /// so that the previous release still opens its folder.
    pub(crate) fn start(&self, background: &Runtime, is_alone: bool) -> Result<(), StartError> {
        if self.registry.is_converted() {
            return Ok(());
        }
        let (hold, held) = mpsc::channel(1);
        self.registry.set_converter(Arc::new(Guard {
            hold,
            closers: self.closers,
            passes: self.passes.clone(),
        }));
        let (tell, told) = sync_channel(1);
        background.spawn("conversion", self.clone().make_passes(tell));
        background.spawn("conversion-of-changes", self.clone().convert_held(held));
        loop {
            match told.recv_timeout(PAUSE) {
                Ok(Err(why)) if is_alone => return Err(StartError::service("the upgrade")(why)),
                Ok(Err(_)) | Err(RecvTimeoutError::Timeout) => waiting::check()?,
                Ok(Ok(())) | Err(RecvTimeoutError::Disconnected) => return waiting::check(),
            }
        }
    }

    /// Whether everything is converted that any node had stored before this call.
    pub(crate) async fn is_complete(&self) -> bool {
        self.pending().is_none() && self.catch_up().await.is_ok() && self.pending().is_none()
    }

    /// The number of the pass that is due.
    fn pending(&self) -> Option<u64> {
        let wanted = self.passes.wanted.load(Ordering::SeqCst);
        (wanted > self.passes.done.load(Ordering::SeqCst)).then_some(wanted)
    }

    async fn make_passes(self, tell: SyncSender<Result<(), String>>) {
        let mut said: Option<Instant> = None;
        let mut tell = Some(tell);
        let status = JobStatus::new("the upgrade of users and CAs");
        while !self.registry.is_converted() {
            if let Some(wanted) = self.pending() {
                match self.pass().await {
                    Ok(()) => {
                        self.passes.done.store(wanted, Ordering::SeqCst);
                        status.succeed();
                        tell = None;
                    }
                    Err(error)
                        if matches!(
                            error.downcast_ref::<ChangeError>(),
                            Some(ChangeError::Conflict(_))
                        ) => {}
                    Err(error) => {
                        let why = format!(
                            "cannot store the rules of users and CAs that have none: {error}"
                        );
                        status.fail(&error);
                        if said.is_none_or(|at| at.elapsed() >= SAY_EVERY) {
                            said = Some(Instant::now());
                            tracing::warn!("the upgrade waits, because this node {why}");
                        }
                        if let Some(tell) = &tell {
                            let _ = tell.try_send(Err(why)); // The start has yet to read an earlier failure.
                        }
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        drop((tell, status));
        // The operator may now remove the key. A node that then joins must not open the users that the key has closed, and
        // any change tells the registry so.
        while self.closers.deny_without_rules
            && (ask(|done| self.registry.change(Vec::new(), done)).await).is_err()
        {
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn pass(&self) -> Result<(), Failure> {
        self.catch_up().await?;
        let (mut found, mut converted) = (Vec::new(), 0);
        for tenant in self.registry.tenants(None, usize::MAX) {
            let closers = self.closers_of(&tenant.name);
            for kind in [Kind::User, Kind::Authority] {
                let mut after = Target::new(Some(&tenant.name), kind, "");
                loop {
                    let page = self.registry.list(&after, CHANGES_MAX);
                    let Some((name, _)) = page.last() else { break };
                    after.name.clone_from(name);
                    let open = page.iter().filter(|(_, item)| gets_all(item, closers));
                    found.extend(open.map(|(name, _)| Target::new(Some(&tenant.name), kind, name)));
                    if found.len() >= CHANGES_MAX {
                        converted += self.convert_batch(std::mem::take(&mut found)).await?;
                    }
                    tokio::task::yield_now().await;
                }
            }
        }
        converted += self.convert_batch(found).await?;
        // The lists have to be in effect here before the node serves clients.
        self.catch_up().await?;
        log(converted);
        Ok(())
    }

    async fn convert_batch(&self, targets: Vec<Target>) -> Result<usize, Failure> {
        if targets.is_empty() {
            return Ok(0);
        }
        // While the node reads the whole registry again, it has the users of a tenant before its default role.
        self.catch_up().await?;
        self.convert(targets).await
    }

    async fn convert_held(self, mut held: mpsc::Receiver<Held>) {
        while let Some((targets, tell)) = held.recv().await {
            let converted = self.convert(targets).await.ok();
            log(converted.unwrap_or(0));
            let _ = tell.try_send(converted); // The registry may have stopped waiting.
        }
    }

    /// Converts those of the items that still need it, and returns their number. Never waits for this node's copy.
    async fn convert(&self, targets: Vec<Target>) -> Result<usize, Failure> {
        let (mut changes, mut closers) = (Vec::new(), BTreeMap::new());
        let mut lists = BTreeMap::<_, Vec<String>>::new();
        for target in targets {
            let tenant = target
                .tenant
                .as_ref()
                .and_then(|it| self.registry.known(it));
            let Some((tenant, item)) = tenant.zip(self.registry.get(&target)) else {
                continue;
            };
            let known = closers.entry(tenant.number);
            if !gets_all(
                &item,
                *known.or_insert_with(|| self.closers_of(&tenant.name)),
            ) {
                continue;
            }
            let rules = match lists.entry(tenant.number) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(self.levels(tenant.number).await?.lists()),
            };
            changes.push(Change {
                target,
                before: Some(item.clone()),
                after: Some(with_lists(item, rules)),
            });
        }
        for step in steps(&changes).map(<[Change]>::to_vec).collect::<Vec<_>>() {
            if self.registry.is_converted() {
                return Ok(0);
            }
            ask(|done| self.registry.convert(step, done)).await?;
        }
        Ok(changes.len())
    }

    async fn levels(&self, tenant: TenantNumber) -> Result<Levels, Failure> {
        let (mut levels, mut last) = (Levels::default(), None::<String>);
        while !levels.is_full() {
            let next = ask(|done| self.dist.next_dollar_filter(tenant, last.as_deref(), done));
            let Some(filter) = next.await? else { break };
            levels.add(&filter);
            last = Some(first_level(&filter).to_owned());
        }
        Ok(levels)
    }

    fn closers_of(&self, tenant: &TenantName) -> Closers {
        Closers {
            default_role: !default_roles(&self.registry, tenant).is_empty(),
            ..self.closers
        }
    }

    async fn catch_up(&self) -> Result<(), Failure> {
        let (tell, told) = oneshot::channel();
        (self.registry).catch_up(Box::new(move |is_read| {
            tell.send(is_read).unwrap_or_default()
        }));
        match told.await {
            Ok(true) => Ok(()),
            _ => Err("the registry does not answer".into()),
        }
    }
}

fn gets_all(item: &Item, closers: Closers) -> bool {
    fate_of(item, closers) == Fate::AllTopics
}

fn default_roles(registry: &Registry, tenant: &TenantName) -> Vec<String> {
    let roles = registry.list(&Target::new(Some(tenant), Kind::Role, ""), usize::MAX);
    let defaults = roles.into_iter().filter(|(_, role)| is_default_role(role));
    defaults.map(|(name, _)| name).collect()
}

fn log(converted: usize) {
    if converted > 0 {
        tracing::info!(
            count = converted,
            "users and CAs that had all topics for lack of rules have got the rules for all topics"
        );
    }
}

/// The part of the conversion that the registry holds. It has no registry, because the two would keep each other alive.
struct Guard {
    hold: mpsc::Sender<Held>,
    closers: Closers,
    passes: Arc<Passes>,
}

impl Guard {
    fn want_pass(&self) {
        self.passes.wanted.fetch_add(1, Ordering::SeqCst);
    }
}

impl Converter for Guard {
    fn restrict(&self, registry: &Registry, changes: &mut [Change]) -> Result<(), ChangeError> {
        let settings_of = |state: &TenantState| registry.plan_of(state).settings_of(state);
        if changes
            .iter()
            .any(|it| opens_unnamed_directions(it, settings_of))
        {
            return Err(ChangeError::OlderNode);
        }
        let mut known = BTreeMap::new();
        restrict(changes, |tenant| {
            let roles = known.entry(tenant.clone());
            roles
                .or_insert_with(|| default_roles(registry, tenant))
                .clone()
        })
    }

    fn complete(&self, read: ReadItems<'_>) -> bool {
        let mut targets = Vec::new();
        for (target, item) in read {
            let is_open = item.as_ref().is_some_and(|it| gets_all(it, self.closers));
            // An older node may have removed the last default role, which opens the tenant's users there.
            let may_open_others =
                target.kind == Kind::Role && !item.as_ref().is_some_and(is_default_role);
            if is_open && targets.len() < HELD_MAX {
                targets.push(target);
            } else if is_open || may_open_others {
                self.want_pass();
            }
        }
        if targets.is_empty() {
            return false;
        }
        let (tell, told) = sync_channel(1);
        let asked = self.hold.try_send((targets, tell)).ok();
        let converted = asked.and_then(|()| told.recv_timeout(HELD_FOR).ok().flatten());
        if converted.is_none() {
            self.want_pass();
        }
        converted != Some(0)
    }
}
