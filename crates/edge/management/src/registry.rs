//! What the operations on tenants, users, keys and placement rules share: changing the registry, and listing it.

mod pager;
#[cfg(test)]
pub mod testing;
pub mod user_imports;

use std::time::Duration;

use bifrust_formats::fields::Time;
use bifrust_formats::paging::Paging;
use bifrust_formats::types::Page;
use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_registry::{Author, Change, ChangeError, Item, Kind, Registry, Target};
use bifrust_text::search::Search;
use serde::Serialize;

use self::pager::Pager;
use crate::access::caller::Caller;
use crate::audit::notes;
use crate::error::Error;
use crate::outage::{self, answer};

/// Maximum time for an answer of the registry.
const ANSWER_WITHIN: Duration = Duration::from_secs(25);

/// Number of attempts for a change whose item someone else changes at the same time.
pub const TRIES: u32 = 10;

/// Makes the changes that `plan` derives from the present state, all or none. Calls it again after a conflict.
pub async fn update<E: From<Error>>(
    registry: &Registry,
    plan: impl FnMut() -> Result<Vec<Change>, E>,
) -> Result<(), E> {
    update_as(Author::Operator, registry, plan).await
}

/// The same within the room that the author may use.
pub async fn update_as<E: From<Error>>(
    author: Author,
    registry: &Registry,
    mut plan: impl FnMut() -> Result<Vec<Change>, E>,
) -> Result<(), E> {
    let mut tries = 0;
    loop {
        tries += 1;
        catch_up(registry).await?;
        match commit(author, registry, plan()?).await {
            Err(ChangeError::Conflict(_)) if tries < TRIES => {}
            result => return Ok(result.map_err(Error::from)?),
        }
    }
}

/// Removes an item. Fails if it does not exist.
pub async fn remove(registry: &Registry, caller: &Caller, target: Target) -> Result<(), Error> {
    let plan = || {
        caller.confirm_key(registry, Time::now())?;
        // A suspended tenant must be able to stop a leak.
        if !matches!(target.kind, Kind::Key | Kind::Sink) {
            caller.check_active(registry)?;
        }
        Ok(vec![Change {
            before: Some(existing(registry, &target)?),
            target: target.clone(),
            after: None,
        }])
    };
    update(registry, plan).await
}

/// The changes that store an item. Its tenant is created if a client could create it, too.
pub fn with_tenant(registry: &Registry, change: Change) -> Result<Vec<Change>, Error> {
    let tenant = change.target.tenant.as_ref();
    let Some(tenant) = tenant.filter(|name| registry.known(name).is_none()) else {
        return Ok(vec![change]);
    };
    check_creatable(registry, tenant)?;
    Ok(vec![Change::new_tenant(tenant), change])
}

/// Fails for a tenant that does not exist, unless a client could create it.
pub fn check_creatable(registry: &Registry, tenant: &TenantName) -> Result<(), Error> {
    if registry.was_deleted(tenant) {
        return Err(Error::not_found(format!(
            "the tenant {tenant} was deleted; `bifrust tenant create` creates it again"
        )));
    }
    if registry.must_exist() {
        existing(registry, &Target::tenant(tenant))?;
    }
    Ok(())
}

/// The item as this node has it. A missing item is an error.
pub fn existing(registry: &Registry, target: &Target) -> Result<Item, Error> {
    registry.get(target).ok_or_else(|| missing(target))
}

/// Like [`existing`], also for an item that another node has just created.
pub async fn find(registry: &Registry, target: &Target) -> Result<Item, Error> {
    if registry.get(target).is_none() {
        catch_up(registry).await?;
    }
    existing(registry, target)
}

/// The error for an item that does not exist.
pub fn missing(target: &Target) -> Error {
    let hint = match target.kind {
        // Commands choose this tenant if they are given none.
        Kind::Tenant
            if (target.tenant.as_ref()).is_some_and(|it| it.as_str() == DEFAULT_TENANT) =>
        {
            "; name your tenant with --tenant, or run `bifrust tenant create default`"
        }
        Kind::Tenant => "; `bifrust tenant create` creates it",
        Kind::User => " in the registry",
        Kind::Key if target.tenant.is_none() => {
            " of the operator; for a tenant's key, also name the tenant"
        }
        Kind::Plan => "; `bifrust plan set` creates it",
        Kind::Chain => ", so the default order applies",
        _ => "",
    };
    Error::not_found(format!("there is no {target}{hint}"))
}

/// Waits until this node has all changes that other nodes have acknowledged.
pub async fn catch_up(registry: &Registry) -> Result<(), Error> {
    if answer(outage::REGISTRY, ANSWER_WITHIN, |done| {
        registry.catch_up(done)
    })
    .await
        == Some(true)
    {
        return Ok(());
    }
    Err(Error::unavailable(
        "the registry cannot be read now: the node that leads it is busy or cannot be reached",
    ))
}

/// Makes the changes, all or none, and notes them for the audit record of the request. All operations change the registry
/// through this function.
pub async fn commit(
    author: Author,
    registry: &Registry,
    mut changes: Vec<Change>,
) -> Result<(), ChangeError> {
    changes.retain(|change| change.before != change.after);
    if changes.is_empty() {
        return Ok(());
    }
    let prepared = notes::prepare(&changes);
    let result = answer(outage::REGISTRY, ANSWER_WITHIN, |done| {
        registry.change_as(author, changes, done)
    })
    .await;
    let result = result.unwrap_or(Err(ChangeError::Unknown));
    if matches!(result, Ok(()) | Err(ChangeError::Unknown)) {
        notes::note_changes(&prepared);
    }
    result
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        let detail = error.to_string();
        match error {
            ChangeError::TooLarge(_) | ChangeError::Invalid => Self::invalid(detail),
            ChangeError::NoTenant(_) => Self::not_found(detail),
            ChangeError::OlderNode
            | ChangeError::Conflict(_)
            | ChangeError::Quota(..)
            | ChangeError::Taken(_)
            | ChangeError::TooManyTenants { .. }
            | ChangeError::TooManyDeletions(_)
            | ChangeError::Full { .. } => Self::conflict(detail),
            ChangeError::Refused(_) | ChangeError::Damaged | ChangeError::Unknown => {
                Self::unavailable(detail)
            }
        }
    }
}

/// A page of the items of one kind: those of the tenant `only`, or those of the cluster and then of each tenant.
/// The cluster's bans are listed alone.
/// Positions have the form `TENANT/NAME`.
pub fn page<T: Serialize>(
    registry: &Registry,
    kind: Kind,
    only: Option<&TenantName>,
    paging: &Paging,
    show: impl Fn(Target, Item) -> Option<T>,
) -> Result<Page<T>, Error> {
    let mut pager = Pager::new(registry, kind, only, paging)?;
    while pager.step(&Search::default(), &show) {}
    Ok(pager.page)
}

/// Like [`page`], for the items whose names match a search. Other requests get the thread between the steps.
pub async fn search<T: Serialize>(
    registry: &Registry,
    kind: Kind,
    only: Option<&TenantName>,
    search: &Search,
    paging: &Paging,
    show: impl Fn(Target, Item) -> Option<T>,
) -> Result<Page<T>, Error> {
    let mut pager = Pager::new(registry, kind, only, paging)?;
    while pager.step(search, &show) {
        tokio::task::yield_now().await;
    }
    Ok(pager.page)
}

#[cfg(test)]
mod tests {
    use bifrust_registry::User;
    use serde_json::json;

    use super::pager::PAGE_BYTES_MAX;
    use super::testing::Fixture;
    use super::*;

    #[tokio::test]
    async fn a_search_goes_past_steps_without_a_match_and_its_pages_leave_none_out() {
        let (fixture, tenant) = (Fixture::new().await, Fixture::tenant());
        for number in 100..250 {
            let target = Target::user(&tenant, &format!("u{number}"));
            fixture
                .set(&target, Some(Item::User(User::default())))
                .await;
        }
        let (registry, part) = (&fixture.registry, Search::new("U22"));
        let show = |target: Target, _: Item| Some(target.name);
        let (mut after, mut seen) = (None::<String>, Vec::new());
        for _ in 0..3 {
            let paging: Paging =
                serde_json::from_value(json!({"limit": 4, "after": after})).unwrap();
            let page = search(registry, Kind::User, None, &part, &paging, show);
            let page = page.await.unwrap();
            seen.extend(page.items);
            after = page.next;
        }
        let expected: Vec<_> = (220..230).map(|number| format!("u{number}")).collect();
        assert_eq!((seen, after), (expected, None));
        fixture.stop();
    }

    #[tokio::test]
    async fn large_items_make_short_pages_that_leave_none_out() {
        let (fixture, tenant) = (Fixture::new().await, Fixture::tenant());
        let names: Vec<_> = (100..250).map(|number| format!("u{number}")).collect();
        for name in &names {
            let user = User {
                password_hash: "hash".to_owned(),
                scram: None,
                publish: Some(vec!["x".repeat(10_000)]),
                subscribe: None,
                acl: None,
                binds_client_id: false,
                old_password: None,
                roles: None,
            };
            let target = Target::user(&tenant, name);
            fixture.set(&target, Some(Item::User(user))).await;
        }
        let show = |target: Target, item| match item {
            Item::User(user) => Some((target.name, user.publish)),
            _ => None,
        };
        for (only, limit, pages) in [(None, 1000, 2), (Some(&tenant), 1000, 2), (None, 64, 3)] {
            let (mut after, mut seen) = (None, Vec::new());
            for _ in 0..pages {
                let paging = json!({"limit": limit, "after": after});
                let paging = serde_json::from_value(paging).unwrap();
                let page = page(&fixture.registry, Kind::User, only, &paging, show).unwrap();
                assert!(serde_json::to_vec(&page).unwrap().len() < PAGE_BYTES_MAX + 11_000);
                seen.extend(page.items.into_iter().map(|(name, _)| name));
                after = page.next;
            }
            assert_eq!((&seen, after), (&names, None));
        }
        fixture.stop();
    }
}
