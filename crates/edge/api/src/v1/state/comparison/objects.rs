//! Compares the objects in a document with the registry.

use std::collections::BTreeMap;

use bifrust_formats::declared_state::{
    AUTHORITY_LISTS, DEFAULT_ROLES_ONLY, DeclaredTenant, Mistake, Objects,
};
use bifrust_model::TenantName;
use bifrust_objects::{Fields, check_name, drops_revocations};
use bifrust_registry::{Change, Item, Kind, Target};
use serde_json::Value;

use super::{Comparison, LISTS_AND_NONE, mistake};
use crate::extract::structure_bytes;
use crate::v1::objects::changing::{check_chain, convert_expiry};
use crate::v1::objects::revoking::stored_authorities;
use crate::v1::roles::ends_default;

/// An object is in memory up to this many times while it is checked.
const COPIES: usize = 4;

impl Comparison<'_> {
    pub(super) fn objects_of(
        &mut self,
        name: &TenantName,
        tenant: &DeclaredTenant,
    ) -> Result<(), Mistake> {
        let owner = Some(name);
        self.objects(owner, Kind::Host, &tenant.hosts)?;
        self.authorities(name, &tenant.authorities)?;
        self.objects(owner, Kind::Method, &tenant.methods)?;
        self.objects(owner, Kind::Sink, &tenant.sinks)?;
        self.objects(owner, Kind::Ban, &tenant.bans)?;
        let (target, registry, prunes) = (
            Target::new(owner, Kind::Chain, ""),
            self.registry,
            self.prunes,
        );
        let Some(chain) = &tenant.chain else {
            let before = registry.get(&target).filter(|_| prunes);
            self.changes.extend(before.is_some().then_some(Change {
                target,
                before,
                after: None,
            }));
            return Ok(());
        };
        self.object(target, chain, |method| {
            tenant.methods.0.contains_key(method)
                || !prunes
                    && registry
                        .get(&Target::new(owner, Kind::Method, method))
                        .is_some()
        })
    }

    /// Compares the topic roles, which have to exist before the users and authorities that need them. Returns the changes that
    /// have to follow those instead: deletions, and roles that stop being a default.
    pub(super) fn roles(
        &mut self,
        name: &TenantName,
        tenant: &DeclaredTenant,
    ) -> Result<Vec<Change>, Mistake> {
        let first = self.changes.len();
        self.objects(Some(name), Kind::Role, &tenant.roles)?;
        let is_last = |it: &mut Change| it.after.is_none() || ends_default(it);
        Ok(self.changes.extract_if(first.., is_last).collect())
    }

    fn authorities(&mut self, tenant: &TenantName, objects: &Objects) -> Result<(), Mistake> {
        let first = self.changes.len();
        self.objects(Some(tenant), Kind::Authority, objects)?;
        if self.changes.len() > first {
            let drops = |name: &str| objects.0.get(name).is_some_and(drops_revocations);
            let stored = stored_authorities(self.registry, tenant);
            let stored = stored.outliving(self.keeps_data);
            let completed = stored.complete(self.changes.split_off(first), drops);
            (self.changes).extend(completed.map_err(|(target, why)| mistake(&target, why))?);
        }
        Ok(())
    }

    pub(super) fn objects(
        &mut self,
        owner: Option<&TenantName>,
        kind: Kind,
        objects: &Objects,
    ) -> Result<(), Mistake> {
        let mut named = BTreeMap::new();
        for (name, fields) in &objects.0 {
            let wrong = |message| mistake(&Target::new(owner, kind, name), message);
            if named
                .insert(check_name(kind, name).map_err(wrong)?, fields)
                .is_some()
            {
                return Err(wrong(
                    "appears a second time in another spelling; keep only one".to_owned(),
                ));
            }
        }
        // First, because it makes room within the quota.
        self.prune(&Target::new(owner, kind, ""), |name| {
            named.contains_key(name)
        })?;
        (named.into_iter()).try_for_each(|(name, fields)| {
            self.object(Target::new(owner, kind, &name), fields, |_| true)
        })
    }

    fn object(
        &mut self,
        target: Target,
        fields: &Fields,
        has_method: impl Fn(&str) -> bool,
    ) -> Result<(), Mistake> {
        let json = serde_json::to_vec(fields).map_err(|error| error.to_string())?;
        self.room
            .take(COPIES * (json.len() + structure_bytes(&json)))?;
        let (before, mut fields) = (self.registry.get(&target), fields.clone());
        let after = convert_expiry(&mut fields).and_then(|_| {
            if target.kind == Kind::Authority {
                resolve_default_roles_only(&mut fields)?;
            }
            let entered = self.objects.enter(
                &target,
                &fields,
                before.as_ref().and_then(Item::object),
                !self.prunes,
            )?;
            check_chain(&entered.object, has_method)?;
            (self.found.urls).extend(entered.url.map(|url| (target.clone(), url)));
            Ok(Item::Object(entered.object))
        });
        self.replace(target, before, after)
    }
}

/// Replaces an authority's `default_roles_only` by the removal of its lists.
fn resolve_default_roles_only(fields: &mut Fields) -> Result<(), String> {
    match fields.remove(DEFAULT_ROLES_ONLY) {
        None | Some(Value::Bool(false)) => return Ok(()),
        Some(Value::Bool(true)) => {}
        Some(_) => return Err(format!("{DEFAULT_ROLES_ONLY}: write true or false")),
    }
    for list in AUTHORITY_LISTS {
        let given = fields.insert(list.to_owned(), Value::Null);
        if given.is_some_and(|it| !it.is_null()) {
            return Err(LISTS_AND_NONE.to_owned());
        }
    }
    Ok(())
}
