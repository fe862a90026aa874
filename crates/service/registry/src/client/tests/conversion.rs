use parking_lot::Mutex;

use super::follow::{open, set, user};
use super::*;
use crate::{Change, ChangeError, Converter, Item, ReadItems, Target};

fn conversion(target: &Target, from: u8, to: u8) -> Vec<Change> {
    vec![Change {
        target: target.clone(),
        before: Some(user(from)),
        after: Some(user(to)),
    }]
}

fn convert(registry: &Registry, changes: Vec<Change>) -> Result<(), ChangeError> {
    let result = wait(|done| registry.convert(changes, done));
    assert!(wait(|done| registry.catch_up(done)));
    result
}

#[test]
fn a_conversion_needs_no_room_and_overwrites_no_other_change() {
    let node = node();
    let config = Config {
        bytes_max: 560,
        ..Config::default()
    };
    let settings = Arc::new(DefaultSettings::default());
    let registry = Registry::open_with(&node, settings, &config).unwrap();
    let target = Target::user(&find(&registry, "a").unwrap().name, "u");
    set(&registry, target.clone(), Some(user(1))).unwrap();
    let conflict = Err(ChangeError::Conflict(target.clone()));
    assert_eq!(convert(&registry, conversion(&target, 2, 3)), conflict);

    let large = Item::User(crate::User {
        publish: Some(vec!["topic".repeat(20)]),
        ..Default::default()
    });
    let refused = set(&registry, target.clone(), Some(large.clone()));
    assert!(matches!(refused, Err(ChangeError::Full { .. })));
    let mut changes = conversion(&target, 1, 2);
    changes[0].after = Some(large.clone());
    assert_eq!(convert(&registry, changes), Ok(()));
    assert_eq!(registry.get(&target), Some(large));
    node.stop();
}

/// A node that was away, or has just joined, may not know the cluster version yet.
#[test]
fn no_conversion_follows_a_change_at_the_new_version() {
    let node = node();
    let registry = open(&node);
    let target = Target::user(&find(&registry, "a").unwrap().name, "u");
    set(&registry, target.clone(), Some(user(1))).unwrap();
    registry.set_cluster_version(bifrust_versions::NO_RULE_NO_RIGHT);
    wait(|done| registry.change(Vec::new(), done)).unwrap();
    registry.set_cluster_version(bifrust_versions::OLDEST);
    set(&registry, target.clone(), Some(user(2))).unwrap();
    wait(|done| registry.record_rollback(done)).unwrap();
    let conflict = Err(ChangeError::Conflict(target.clone()));
    assert_eq!(convert(&registry, conversion(&target, 2, 3)), conflict);
    assert_eq!(registry.get(&target), Some(user(2)));
    node.stop();
}

/// Converts the password 1 to 2, and refuses removals.
struct Renumbering(Registry);

impl Converter for Renumbering {
    fn restrict(&self, _: &Registry, changes: &mut [Change]) -> Result<(), ChangeError> {
        let is_allowed = changes.iter().all(|it| it.after.is_some());
        is_allowed.then_some(()).ok_or(ChangeError::OlderNode)
    }

    fn complete(&self, read: ReadItems<'_>) -> bool {
        for (target, item) in read {
            if item == Some(user(1)) {
                return wait(|done| self.0.convert(conversion(&target, 1, 2), done)).is_ok();
            }
        }
        false
    }
}

#[test]
fn an_item_takes_effect_only_in_its_converted_form() {
    let node = node();
    let registry = open(&node);
    let target = Target::user(&find(&registry, "a").unwrap().name, "u");
    let told = Arc::new(Mutex::new(Vec::new()));
    let heard = told.clone();
    registry.watch(Box::new(move |_, users| {
        heard.lock().extend(users.flatten().map(|it| it.1));
    }));
    registry.set_converter(Arc::new(Renumbering(registry.clone())));
    set(&registry, target.clone(), Some(user(1))).unwrap();
    assert_eq!(*told.lock(), [Some(user(2))]);
    let removed = set(&registry, target.clone(), None);
    assert_eq!(removed, Err(ChangeError::OlderNode));

    registry.set_cluster_version(bifrust_versions::NO_RULE_NO_RIGHT);
    set(&registry, target.clone(), Some(user(1))).unwrap();
    assert_eq!(registry.get(&target), Some(user(1)));
    node.stop();
}
