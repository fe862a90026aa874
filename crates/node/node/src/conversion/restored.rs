//! The users and authorities without rules in a backup of release 0.5.0 or earlier. Such a backup does not say whether
//! `auth.deny_without_rules` had closed them, so they get all topics only if the operator asks for that.

use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

use bifrust_model::record::RecordError;
use bifrust_objects::is_default_role;
use bifrust_providers::{UserFile, UserFileError, all_topics};
use bifrust_registry::{Item, Kind, Target, item_of_row, row_value};
use bifrust_storage::{Direction, StorageError, Store};
use bifrust_versions::NO_RULE_NO_RIGHT;
use bytes::Bytes;

use super::old_rights::{Closers, Fate, Holder, Levels, fate_of, with_lists};

/// A restored user or authority that has no rule and no role.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WithoutRules {
    /// Its kind, tenant and name, for people.
    pub name: String,
    /// Whether it gets the rules for all topics. Otherwise it may use no topic.
    pub gets_all_topics: bool,
}

/// The restore of the rights in a whole backup.
pub(crate) struct RestoredRights {
    /// Whether the operator has asked for all topics, and the backup is old enough for that.
    opens: bool,
    deny_without_rules: bool,
    tenants_with_default_role: BTreeSet<String>,
    pub(crate) without_rules: Vec<WithoutRules>,
}

impl RestoredRights {
    /// Lists the items without rules among the restored rows. With `all_topics`, the first start converts them as in an
    /// upgrade. Otherwise no node ever does.
    pub(crate) fn settle(
        store: &Store,
        all_topics: bool,
        deny_without_rules: bool,
    ) -> Result<Self, StorageError> {
        let is_old = store.format().version < Some(NO_RULE_NO_RIGHT);
        let mut rights = Self {
            opens: all_topics && is_old,
            deny_without_rules,
            tenants_with_default_role: BTreeSet::new(),
            without_rules: Vec::new(),
        };
        let mut open = Vec::new();
        for_each_item(store, |target, item| {
            if is_default_role(&item) {
                let tenant = target.tenant.map(|it| it.to_string());
                rights.tenants_with_default_role.extend(tenant);
            } else if is_old && fate_of(&item, Closers::default()) == Fate::AllTopics {
                open.push(target);
            }
        })?;
        for target in open {
            let tenant = target.tenant.as_ref().map_or("", |it| it.as_str());
            rights.note(target.to_string(), tenant, target.kind == Kind::User);
        }
        if !rights.opens {
            store.write_unsynced(bifrust_registry::record_conversion(store.read())?)?;
            (store.raise_version(NO_RULE_NO_RIGHT))
                .map_err(|error| StorageError::Engine(error.to_string()))?;
        }
        Ok(rights)
    }

    /// Lists a user or an authority without rules, unless a default role applies. Returns whether it gets all topics.
    fn note(&mut self, name: String, tenant: &str, is_user: bool) -> bool {
        let holder = Holder {
            is_user,
            has_publish: false,
            has_subscribe: false,
            has_acl_or_roles: false,
        };
        let fate = holder.fate(Closers {
            default_role: self.tenants_with_default_role.contains(tenant),
            deny_without_rules: self.deny_without_rules,
            ..Closers::default()
        });
        let gets_all_topics = self.opens && fate == Fate::AllTopics;
        if fate != Fate::Same {
            self.without_rules.push(WithoutRules {
                name,
                gets_all_topics,
            });
        }
        gets_all_topics
    }

    /// Writes the users file of the backup, in which each user then says what it may do. Returns false if another one exists.
    pub(crate) fn make_users_file(
        &mut self,
        file: &UserFile,
        text: &str,
    ) -> Result<bool, UserFileError> {
        let (mut users, listed) = (file.parse(text)?.users, self.without_rules.len());
        for user in users.iter_mut().filter(|it| it.lacks_rules()) {
            let name = format!(
                "user {}/{} of the users file",
                user.tenant,
                user.name.escape_debug()
            );
            if self.note(name, &user.tenant, true) {
                (user.publish, user.subscribe) = (Some(all_topics()), Some(all_topics()));
            } else {
                user.default_roles_only = true;
            }
        }
        let is_made = file.make(&file.format(&users)?)?;
        if !is_made {
            self.without_rules.truncate(listed);
        }
        Ok(is_made)
    }
}

/// Visits the items among restored rows. The start of the node reports a row that cannot be decoded.
pub(crate) fn for_each_item(
    store: &Store,
    mut visit: impl FnMut(Target, Item),
) -> Result<(), StorageError> {
    for keyspace in bifrust_registry::keyspaces() {
        for row in store
            .read()
            .range(*keyspace, Unbounded, Unbounded, Direction::Forward)
        {
            let (key, value) = row?;
            if let Ok(Some((target, item))) = item_of_row(&key, value) {
                visit(target, item);
            }
        }
    }
    Ok(())
}

/// Gives lists to the items without rules among the rows of one tenant: those for all topics with `levels`, otherwise empty
/// ones. The cluster that gets the rows may still be converting, or may have a default role that the backup lacks.
pub(crate) fn settle_tenant(
    rows: &mut [(Bytes, Bytes)],
    levels: Option<&Levels>,
) -> Result<Vec<WithoutRules>, RecordError> {
    let mut closers = Closers::default();
    for (key, value) in rows.iter() {
        let item = item_of_row(key, value.clone())?;
        closers.default_role |= item.is_some_and(|(_, item)| is_default_role(&item));
    }
    let (lists, mut without_rules) = (levels.map(Levels::lists).unwrap_or_default(), Vec::new());
    for (key, value) in rows {
        if let Some((target, item)) = item_of_row(key, value.clone())?
            && fate_of(&item, closers) == Fate::AllTopics
        {
            *value = row_value(&target, with_lists(item, &lists));
            without_rules.push(WithoutRules {
                name: target.to_string(),
                gets_all_topics: levels.is_some(),
            });
        }
    }
    Ok(without_rules)
}
