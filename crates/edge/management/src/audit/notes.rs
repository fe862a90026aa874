//! Collects what an operation has been sent and what it changes, for its audit record.
//!
//! Handlers add only results, so none can forget a change. The guard runs each operation that can change something within
//! [`collect`]. The extractors of bodies call [`note_body`], and `registry::commit` calls `note_changes`. Work that
//! goes on after the response is noted only if it runs in [`spawn`].

mod values;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use bifrust_formats::difference::{action_of, difference_of};
use bifrust_formats::types::Difference;
use bifrust_model::TenantName;
use bifrust_registry::{Change, Kind};
use tokio::task::JoinHandle;

pub use self::values::{Fields, fields_of_json, is_shown, shown_parameter};

/// A record describes changes of one kind until it has this many, or they have this size as JSON. It only counts further
/// ones. The limits are for each kind, so that thousands of new users cannot hide a new key.
const OF_KIND_MAX: usize = 50;
const OF_KIND_BYTES_MAX: usize = 8 << 10;

/// The records of all tenants of one request describe changes of at most this size, as JSON, and count further ones. A
/// document can change a hundred thousand tenants.
const OF_TENANTS_BYTES_MAX: usize = 4 << 20;

tokio::task_local! {
    static NOTES: RefCell<Notes>;
}

/// What was noted during one operation.
#[derive(Default)]
pub struct Notes {
    /// The fields of the request's body, and the operation's results.
    pub body: Fields,
    /// The changes of the registry.
    pub changes: ChangeList,
    /// The part of the changes that concerns each tenant.
    pub of_tenants: HashMap<TenantName, ChangeList>,
    /// The size of the changes that `of_tenants` describes.
    of_tenants_bytes: usize,
    /// Work that goes on after the response.
    pub background: Option<JoinHandle<Self>>,
}

/// The changes in one record.
#[derive(Default)]
pub struct ChangeList {
    /// The changes that the record shows in full.
    pub described: Vec<Difference>,
    /// The number of further changes, by action and kind: `create user`.
    pub counted: BTreeMap<String, u64>,
    /// The number and the size of the described changes of each kind.
    used: BTreeMap<&'static str, (usize, usize)>,
}

impl ChangeList {
    fn has_room(&self, kind: Kind) -> bool {
        let (count, bytes) = self.used.get(kind.name()).copied().unwrap_or_default();
        count < OF_KIND_MAX && bytes < OF_KIND_BYTES_MAX
    }

    /// Returns the size of the description.
    fn add(&mut self, change: &Prepared, may_describe: bool) -> usize {
        let kind = change.kind.name();
        let Some(difference) = change
            .difference
            .as_ref()
            .filter(|_| may_describe && self.has_room(change.kind))
        else {
            *self
                .counted
                .entry(format!("{} {kind}", change.action))
                .or_default() += 1;
            return 0;
        };
        let (count, bytes) = self.used.entry(kind).or_default();
        *count += 1;
        let size = serde_json::to_vec(difference).map_or(0, |json| json.len());
        *bytes += size;
        self.described.push(difference.clone());
        size
    }
}

/// A change that is about to be made.
pub(crate) struct Prepared {
    tenant: Option<TenantName>,
    kind: Kind,
    action: &'static str,
    /// `None` if no record has room for it.
    difference: Option<Difference>,
}

/// Runs an operation, and returns what was noted meanwhile.
pub async fn collect<T>(operation: impl Future<Output = T>) -> (T, Notes) {
    let noted = async { (operation.await, NOTES.with(RefCell::take)) };
    NOTES.scope(RefCell::default(), noted).await
}

/// Starts work that goes on after the response. When it ends, its changes get a second record.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    let task = tokio::spawn(async { collect(work).await.1 });
    // Outside of `collect`, the work runs without a record.
    let _ = NOTES.try_with(|notes| notes.borrow_mut().background = Some(task));
}

/// Does nothing outside of [`collect`], as do the following functions.
pub fn note_body(fields: Fields) {
    let _ = NOTES.try_with(|notes| notes.borrow_mut().body = fields); // as said above
}

/// Adds a result that neither the status nor a change of the registry shows.
pub fn note_result(name: &str, value: serde_json::Value) {
    let _ = NOTES.try_with(|notes| notes.borrow_mut().body.insert(name.to_owned(), value)); // as said above
}

/// Describes changes before they are handed to the registry.
pub(crate) fn prepare(changes: &[Change]) -> Vec<Prepared> {
    let prepared = NOTES.try_with(|notes| {
        let notes = notes.borrow();
        let prepare = |change: &Change| {
            let (tenant, kind) = (change.target.tenant.clone(), change.target.kind);
            let is_wanted = notes.changes.has_room(kind)
                || (tenant.as_ref())
                    .is_some_and(|it| notes.of_tenants.get(it).is_none_or(|it| it.has_room(kind)));
            Prepared {
                tenant,
                kind,
                action: action_of(change),
                difference: is_wanted.then(|| values::brief(difference_of(change, Vec::new()))),
            }
        };
        // A mark only accompanies a removal.
        let own = changes.iter().filter(|it| it.target.kind != Kind::Mark);
        own.map(prepare).collect()
    });
    prepared.unwrap_or_default()
}

/// Notes changes that the registry has made, or may have made.
pub(crate) fn note_changes(changes: &[Prepared]) {
    let _ = NOTES.try_with(|notes| {
        let notes = &mut *notes.borrow_mut();
        for change in changes {
            notes.changes.add(change, true);
            if let Some(tenant) = &change.tenant {
                let has_room = notes.of_tenants_bytes < OF_TENANTS_BYTES_MAX;
                let own = notes.of_tenants.entry(tenant.clone()).or_default();
                notes.of_tenants_bytes += own.add(change, has_room);
            }
        }
    }); // Outside of `collect`, nothing was prepared.
}

#[cfg(test)]
mod tests {
    use bifrust_registry::{ApiKey, Author, Item, Role, Target, User};
    use serde_json::json;

    use super::*;
    use crate::registry::commit;
    use crate::registry::testing::Fixture;

    #[tokio::test]
    async fn many_users_hide_no_key_and_refused_changes_are_not_noted() {
        let (fixture, tenant) = (Fixture::new().await, Fixture::tenant());
        let create = |target, item| Change {
            target,
            before: None,
            after: Some(item),
        };
        let user = |number: u32, hash: &str| {
            let user = User {
                password_hash: hash.to_owned(),
                ..User::default()
            };
            create(Target::user(&tenant, &number.to_string()), Item::User(user))
        };
        let key = Item::Key(ApiKey {
            hash: [7; 32],
            role: Role::Admin,
            expires_at: None,
            creator: None,
        });
        let steps = [
            (0..120).map(|number| user(number, "HASH")).collect(),
            vec![user(0, "other"), user(500, "other")], // The first user exists.
            vec![create(Target::key(None, "deploy"), key)],
        ];
        let (made, notes) = collect(async {
            let mut made = Vec::new();
            for step in steps {
                made.push(
                    commit(Author::Operator, &fixture.registry, step)
                        .await
                        .is_ok(),
                );
            }
            made
        })
        .await;
        assert_eq!(made, [true, false, true]);
        assert_eq!(json!(notes.changes.counted), json!({"create user": 70}));
        let described = json!(notes.changes.described);
        assert_eq!(described[50]["name"], "deploy");
        assert_eq!(described[50]["fields"][0]["after"], "admin");
        assert!(!described.to_string().contains("HASH"));
        assert_eq!(notes.of_tenants[&tenant].described.len(), 50);
        fixture.stop();
    }
}
