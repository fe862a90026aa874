//! Completes the changes of a tenant's authorities, so that no change drops a revocation by accident.
//!
//! A revocation that leaves the lists of an authority moves to its field `kept_revocations`. The revocations of a deleted
//! authority move to one that remains, because every authority's revocations apply to the whole tenant. If pruning leaves
//! none, they wait in a mark for the next one.

use std::collections::BTreeMap;

use bifrust_model::TenantName;
use bifrust_registry::{Change, Item, Kind, Mark, Object, Target};
use bifrust_tls_files::{Authority, Lists, Revoked};
use serde_json::Value;

use super::DeviceAuthority;
use crate::objects::entering::{object, parse};
use crate::{Fields, binding, in_field, stored_fields};

const LISTS: &str = "revocation_list";
const KEPT: &str = "kept_revocations";
pub(crate) const STRICT: &str = "strict_certificates";

/// Whether a request says that revocations may be dropped: it removes the lists or the kept revocations.
pub fn drops_revocations(given: &Fields) -> bool {
    [LISTS, KEPT]
        .iter()
        .any(|field| given.get(*field).is_some_and(Value::is_null))
}

/// The number of certificates that an authority revokes. They end if it is deleted as the last one of its tenant.
pub fn revocation_count(authority: &Object) -> usize {
    revoked(&stored_fields(authority)).count()
}

/// The number of revocations that an authority loses by a change.
pub fn lost_revocation_count(before: &Object, after: &Object) -> usize {
    let [before, after] = [before, after].map(|it| revoked(&stored_fields(it)));
    before.without(&after).count()
}

/// The warning for a change that brings a delta list whose base the authority has never had.
pub fn revocation_gap(before: Option<&Object>, after: &Object) -> Option<String> {
    let stored = before.map(|it| lists(&stored_fields(it)));
    lists(&stored_fields(after)).gap_after(&stored.unwrap_or_default())
}

/// The authorities of a tenant before a request.
pub struct StoredAuthorities {
    tenant: TenantName,
    objects: BTreeMap<String, Object>,
    /// The tenant's [`Mark::KeptRevocations`].
    waiting: Option<Item>,
    /// Whether the revocations of the last authority outlive it.
    outlives: bool,
}

impl StoredAuthorities {
    /// `items` are all authorities of the tenant by name.
    pub fn new(tenant: &TenantName, items: Vec<(String, Item)>) -> Self {
        let objects = items.into_iter();
        let objects = objects.filter_map(|(name, item)| Some((name, item.object()?.clone())));
        Self {
            tenant: tenant.clone(),
            objects: objects.collect(),
            waiting: None,
            outlives: false,
        }
    }

    /// With the tenant's [`Mark::KeptRevocations`], if it has one.
    #[must_use]
    pub fn with_waiting(mut self, waiting: Option<Item>) -> Self {
        self.waiting = waiting;
        self
    }

    /// Sets whether the revocations of the last authority wait for the next one, instead of ending with it.
    #[must_use]
    pub fn outliving(mut self, outlives: bool) -> Self {
        self.outlives = outlives;
        self
    }

    /// Checks and completes all changes that one request makes to these authorities. `drops` says for a name whether the
    /// request [drops revocations](drops_revocations). The error names the authority at fault.
    pub fn complete(
        &self,
        mut changes: Vec<Change>,
        drops: impl Fn(&str) -> bool,
    ) -> Result<Vec<Change>, (Target, String)> {
        let entered = changes.iter().filter_map(|it| it.after.as_ref()?.object());
        let all = entered.chain(self.objects.values());
        let signers: Vec<_> = all.filter_map(|it| signer(&stored_fields(it))).collect();
        for change in &mut changes {
            let Some(Item::Object(after)) = &mut change.after else {
                continue;
            };
            let before = change.before.as_ref().and_then(Item::object);
            let before = before.map(stored_fields);
            let drops = drops(&change.target.name);
            *after = (self.completed(stored_fields(after), before.as_ref(), &signers, drops))
                .map_err(|why| (change.target.clone(), why))?;
        }
        self.hand_over(&mut changes)?;
        changes.retain(|it| it.before != it.after);
        Ok(changes)
    }

    fn completed(
        &self,
        mut fields: Fields,
        before: Option<&Fields>,
        signers: &[Authority],
        drops: bool,
    ) -> Result<Object, String> {
        let none = Fields::new();
        let old = before.unwrap_or(&none);
        if before == Some(&fields) && !drops {
            return Ok(object(Kind::Authority, fields));
        }
        if !fields.contains_key(STRICT) {
            let strictness = match before {
                Some(before) => before.get(STRICT).cloned(),
                None => self.first_strictness(&fields),
            };
            fields.extend(strictness.map(|it| (STRICT.to_owned(), it)));
        }
        if !fields.contains_key(binding::FIELD) {
            fields.extend(
                self.binding(&fields, before)
                    .map(|it| (binding::FIELD.to_owned(), it)),
            );
        }
        let (new_lists, old_lists) = (lists(&fields), lists(old));
        (new_lists.check_new(&old_lists, signers)).map_err(in_field(LISTS))?;
        if drops {
            fields.remove(KEPT);
            return self.checked(fields);
        }
        if fields.contains_key(LISTS) && has_same_signer(&fields, old) {
            (new_lists.check_current(&old_lists, signers)).map_err(in_field(LISTS))?;
        }
        self.keeping(fields, &revoked(old))
    }

    /// An authority that is only registered under another name stays as strict as it was.
    fn first_strictness(&self, fields: &Fields) -> Option<Value> {
        let mut stored = self.objects.values().map(stored_fields);
        match stored.find(|it| has_same_signer(it, fields)) {
            Some(twin) => twin.get(STRICT).cloned(),
            None => Some(true.into()),
        }
    }

    /// A new authority binds client ids. One that is only changed, or registered under another name, does as it did.
    fn binding(&self, fields: &Fields, before: Option<&Fields>) -> Option<Value> {
        let twin =
            || (self.objects.values().map(stored_fields)).find(|it| has_same_signer(it, fields));
        match before.cloned().or_else(twin) {
            Some(mut earlier) => earlier.remove(binding::FIELD),
            None => Some(true.into()),
        }
    }

    /// The authority with these revocations besides its own.
    fn keeping(&self, mut fields: Fields, more: &Revoked) -> Result<Object, String> {
        let lists = lists(&fields);
        let all = Revoked::of(&lists, &[&kept(&fields), more]);
        let unlisted = all.without(&Revoked::of(&lists, &[]));
        fields.remove(KEPT);
        if !unlisted.is_empty() {
            fields.insert(KEPT.to_owned(), unlisted.to_string().into());
        }
        self.checked(fields)
    }

    fn checked(&self, fields: Fields) -> Result<Object, String> {
        DeviceAuthority::open(&parse(&fields)?)?;
        let (object, max) = (object(Kind::Authority, fields), Kind::Authority.bytes_max());
        if object.json.len() > max {
            return Err(format!(
                "with the revocations that it has to keep, the authority would exceed {max} bytes; give all current \
                 lists, and remove {KEPT} in the same request. To delete an authority with its revocations, remove its \
                 {LISTS} first"
            ));
        }
        Ok(object)
    }

    /// Gives the revocations of deleted authorities to one that remains, which may be the root above them.
    fn hand_over(&self, changes: &mut Vec<Change>) -> Result<(), (Target, String)> {
        let deleted = changes.iter().filter(|it| it.after.is_none());
        let deleted = deleted.filter_map(|it| it.before.as_ref()?.object());
        let mut deleted: Vec<_> = deleted.map(|it| revoked(&stored_fields(it))).collect();
        if let Some(Item::Mark { text, .. }) = &self.waiting {
            deleted.extend(text.parse::<Revoked>().ok());
        }
        let orphans = Revoked::of(&Lists::default(), &Vec::from_iter(&deleted));
        if orphans.is_empty() {
            return Ok(());
        }
        let mut remaining = self.objects.clone();
        for Change { target, after, .. } in &*changes {
            match after.as_ref().and_then(Item::object) {
                Some(object) => remaining.insert(target.name.clone(), object.clone()),
                None => remaining.remove(&target.name),
            };
        }
        let mark = |after| Change {
            target: Mark::KeptRevocations(self.tenant.clone()).target(),
            before: self.waiting.clone(),
            after,
        };
        if !remaining.is_empty() {
            changes.extend(self.waiting.is_some().then(|| mark(None)));
        } else if self.outlives {
            let text = orphans.to_string();
            changes.insert(0, mark(Some(Item::Mark { since: 0, text })));
        }
        let ranked = remaining.iter().map(|(name, object)| {
            let needs_more = !orphans.without(&revoked(&stored_fields(object))).is_empty();
            let is_new = !self.objects.contains_key(name);
            (needs_more, is_new, object.json.len(), name)
        });
        let Some((true, is_new, _, name)) = ranked.min() else {
            return Ok(());
        };
        let target = Target::new(Some(&self.tenant), Kind::Authority, name);
        let heir = self.keeping(stored_fields(&remaining[name]), &orphans);
        let heir = heir.map_err(|why| (target.clone(), why))?;
        changes.retain(|it| it.target != target);
        // Before the deletions, in case the request fails between two steps. A new authority may need the room that they make.
        let at = changes
            .iter()
            .take_while(|it| is_new && it.after.is_none() && it.target.kind == Kind::Authority);
        changes.insert(
            at.count(),
            Change {
                before: self.objects.get(name).cloned().map(Item::Object),
                after: Some(Item::Object(heir)),
                target,
            },
        );
        Ok(())
    }
}

// Entering has checked these fields, or they are stored. An authority that cannot be read must not block its replacement.

fn signer(fields: &Fields) -> Option<Authority> {
    Authority::of_text(fields.get("certificate")?.as_str()?).ok()
}

fn has_same_signer(one: &Fields, other: &Fields) -> bool {
    (signer(one).zip(signer(other))).is_some_and(|(one, other)| one.is_same_as(&other))
}

fn lists(fields: &Fields) -> Lists {
    let text = fields.get(LISTS).and_then(Value::as_str);
    text.and_then(|it| Lists::of_text(it, signer(fields).as_ref()).ok())
        .unwrap_or_default()
}

fn kept(fields: &Fields) -> Revoked {
    let text = fields.get(KEPT).and_then(Value::as_str);
    text.and_then(|it| it.parse().ok()).unwrap_or_default()
}

fn revoked(fields: &Fields) -> Revoked {
    Revoked::of(&lists(fields), &[&kept(fields)])
}

#[cfg(test)]
mod tests;
