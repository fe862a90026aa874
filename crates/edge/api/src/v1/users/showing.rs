//! Shows the users of the registry and of the users files as one list.

use std::collections::BTreeMap;

use bifrust_formats::fields::Time;
use bifrust_formats::paging::Paging;
use bifrust_management::broker::Broker;
use bifrust_management::registry;
use bifrust_management::rights::user_warnings;
use bifrust_model::TenantName;
use bifrust_registry::{Item, Kind, Target};
use bifrust_text::search::Search;

use super::files::{self, FileUser, Key, ReadFile};
use crate::problem::Problem;
use crate::types::{ClusterPage, User, UserSource};
use crate::v1::roles::{self, joined};

pub(super) fn of_registry(
    target: &Target,
    user: bifrust_registry::User,
    hides_file_user: bool,
) -> User {
    let (tenant, name) = files::key_of(target);
    let bind_client_id = bifrust_formats::binding::shown(&user);
    let doubts = user_warnings(&user).into_iter().map(str::to_owned);
    let old_password_until =
        (user.old_password_at(Time::now().0)).map(|it| Time(it.until).to_string());
    let user = User {
        tenant,
        name,
        scram: user.scram.is_some(),
        publish: user.publish,
        subscribe: user.subscribe,
        acl: user.acl,
        bind_client_id,
        roles: user.roles,
        default_roles: Vec::new(),
        warning: joined(doubts),
        source: UserSource::Registry,
        hides_file_user,
        differs_between_nodes: false,
        old_password_until,
        secret: None,
    };
    with_placeholder_warning(user)
}

pub(super) fn of_file(found: FileUser) -> User {
    let user = User {
        differs_between_nodes: found.has_other_rules || found.lacking > 0,
        ..found.user.into()
    };
    with_placeholder_warning(user)
}

fn with_placeholder_warning(mut user: User) -> User {
    user.warning = joined(
        user.placeholder_warning()
            .into_iter()
            .chain(user.warning.take()),
    );
    user
}

/// A page of the users of the tenant `only`, or of all tenants. It ends where the first of its sources ends.
pub(super) async fn page(
    broker: &Broker,
    only: Option<&TenantName>,
    search: &Search,
    paging: &Paging,
) -> Result<ClusterPage<User>, Problem> {
    let (registry, limit) = (&broker.services.registry, paging.limit()?);
    let split = |position: &str| -> Option<Key> {
        let (tenant, name) = position.split_once('/')?;
        let tenant = only.map_or(tenant, TenantName::as_str);
        Some((tenant.to_owned(), name.to_owned()))
    };
    let request = ReadFile::After {
        position: paging
            .position(split)?
            .or_else(|| split("/"))
            .unwrap_or_default(),
        is_one_tenant: only.is_some(),
        search: search.as_str().to_owned(),
        limit,
    };
    let mut files = files::read(&broker.nodes, &request).await;
    let show = |target: Target, item| match item {
        Item::User(user) => Some(of_registry(&target, user, false)),
        _ => None,
    };
    let registered = registry::search(registry, Kind::User, only, search, paging, show).await?;
    let mut all = BTreeMap::new();
    for mut user in registered.items {
        let key = (user.tenant.clone(), user.name.clone());
        user.hides_file_user = files.users.remove(&key).is_some();
        all.insert(key, user);
    }
    all.extend((files.users.into_iter()).map(|(key, user)| (key, of_file(user))));
    let full_at = all.keys().nth(limit - 1).filter(|_| all.len() > limit);
    let ends = [
        registered.next.as_deref().and_then(split),
        files.end,
        full_at.cloned(),
    ];
    let end = ends.into_iter().flatten().min();
    all.retain(|key, _| end.as_ref().is_none_or(|end| key <= end));
    (all.values_mut()).for_each(|user| roles::add_defaults(&broker.objects, user));
    let next = end.map(|(tenant, name)| format!("{tenant}/{name}"));
    Ok(ClusterPage::new(
        all.into_values().collect(),
        next,
        &files.missing,
    ))
}
