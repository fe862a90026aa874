use tempfile::TempDir;

use super::*;
use crate::{
    Config, Store,
    disk::announce_start,
    disk::damage_tests::{ROWS, flip_middle, keys, row},
};

fn open(folder: &TempDir, on_damage: OnDamage) -> Result<Store, OpenError> {
    let config = Config {
        on_damage,
        ..Config::new(folder.path())
    };
    Store::open(config, &[ROWS])
}

/// Writes ten rows from `first` on, and damages the sixth. Returns the manifest.
fn damage(folder: &TempDir, store: Store, first: u8) -> Manifest {
    for n in first..first + 10 {
        store.write_unsynced(row(n, 500)).unwrap();
    }
    let manifest = store.manifest().clone();
    drop(store);
    flip_middle(&folder.path().join("engine/0.jnl"));
    manifest
}

fn damaged_replicated_folder() -> (TempDir, Manifest) {
    let folder = TempDir::new().unwrap();
    let store = open(&folder, OnDamage::Refuse).unwrap();
    store.share().unwrap();
    let manifest = damage(&folder, store, 0);
    (folder, manifest)
}

#[test]
fn a_folder_that_is_not_shared_opens_only_if_the_loss_is_accepted() {
    let folder = TempDir::new().unwrap();
    let old = damage(&folder, open(&folder, OnDamage::Refuse).unwrap(), 0);
    for on_damage in [OnDamage::Refuse, OnDamage::SetAside] {
        let refusal = open(&folder, on_damage).err().unwrap().to_string();
        assert!(refusal.contains(WAYS_OUT), "{refusal}");
    }
    for is_first in [true, false] {
        let store = open(&folder, OnDamage::AcceptLoss).unwrap();
        assert_eq!(store.has_accepted_loss(), is_first);
        assert_eq!(store.manifest().node_id, old.node_id);
        assert_eq!(keys(store.read()), [0, 1, 2, 3, 4]);
        store.note_loss_repaired().unwrap();
    }
    open(&folder, OnDamage::Refuse).unwrap();
}

#[test]
fn a_shared_folder_starts_empty_as_another_node_of_the_same_cluster() {
    let (folder, old) = damaged_replicated_folder();
    let store = open(&folder, OnDamage::SetAside).unwrap();
    let new = store.manifest().clone();
    assert_ne!(new.node_id, old.node_id);
    assert!(new.cluster_id == old.cluster_id && new.is_replicated());
    assert!(keys(store.read()).is_empty());
    drop(store);
    let refusal = open(&folder, OnDamage::Refuse).err().unwrap().to_string();
    assert!(refusal.contains("set aside"), "{refusal}");
    let again = open(&folder, OnDamage::SetAside)
        .unwrap()
        .manifest()
        .node_id;
    assert_eq!(again, new.node_id);

    let files = SetAside::find(folder.path()).unwrap().unwrap();
    assert_eq!(files.node_id().unwrap(), old.node_id);
    files.remove().unwrap();
    assert!(!files.path().exists());
    open(&folder, OnDamage::Refuse).unwrap();
}

#[test]
fn the_old_id_never_gets_an_empty_engine() {
    let (folder, old) = damaged_replicated_folder();
    // A crash after the first step.
    SetAside::at(folder.path()).take_engine(&old).unwrap();
    let store = open(&folder, OnDamage::SetAside).unwrap();
    assert_ne!(store.manifest().node_id, old.node_id);
}

#[test]
fn accepting_the_loss_puts_the_first_files_back_with_their_id() {
    let (folder, old) = damaged_replicated_folder();
    let second = damage(&folder, open(&folder, OnDamage::SetAside).unwrap(), 100);
    let third = open(&folder, OnDamage::SetAside)
        .unwrap()
        .manifest()
        .clone();
    assert!(third.node_id != second.node_id && third.node_id != old.node_id);

    let store = open(&folder, OnDamage::AcceptLoss).unwrap();
    assert_eq!(store.manifest().node_id, old.node_id);
    assert!(store.manifest().incarnation > third.incarnation);
    assert_eq!(keys(store.read()), [0, 1, 2, 3, 4]);
    assert!(SetAside::find(folder.path()).unwrap().is_none());
}

#[test]
fn an_accepted_loss_is_reported_until_the_rows_are_mended() {
    let (folder, _) = damaged_replicated_folder();
    for on_damage in [
        OnDamage::AcceptLoss,
        OnDamage::AcceptLoss,
        OnDamage::SetAside,
    ] {
        assert!(open(&folder, on_damage).unwrap().has_accepted_loss());
    }
    let reopen = || open(&folder, OnDamage::Refuse).unwrap();
    reopen().note_loss_repaired().unwrap();
    assert!(!reopen().has_accepted_loss());
}

#[test]
fn accepting_the_loss_keeps_the_newer_engines_with_their_ids() {
    let (folder, _) = damaged_replicated_folder();
    let second = damage(&folder, open(&folder, OnDamage::SetAside).unwrap(), 100);
    let store = open(&folder, OnDamage::SetAside).unwrap();
    store.write_unsynced(row(200, 10)).unwrap();
    let third = store.manifest().clone();
    drop(store);
    drop(open(&folder, OnDamage::AcceptLoss).unwrap());

    for (used, first_key) in [(second, 100), (third, 200)] {
        let name = format!("{REPLACED_PREFIX}{}", used.incarnation + 1);
        let config = Config {
            on_damage: OnDamage::AcceptLoss,
            ..Config::new(folder.path().join(name))
        };
        let kept = Store::open(config, &[ROWS]).unwrap();
        assert_eq!(kept.manifest().node_id, used.node_id);
        assert_eq!(keys(kept.read())[0], first_key);
    }
}

#[test]
fn damage_in_the_writes_of_a_program_without_marks_is_found_behind_an_old_mark() {
    let folder = TempDir::new().unwrap();
    drop(open(&folder, OnDamage::Refuse).unwrap());
    let files = ["engine/synced", "engine/started"].map(|name| folder.path().join(name));
    let left_behind = files.each_ref().map(|path| fs::read(path).unwrap());
    damage(&folder, open(&folder, OnDamage::Refuse).unwrap(), 0);
    for (path, content) in files.iter().zip(left_behind) {
        fs::write(path, content).unwrap();
    }
    let refusal = open(&folder, OnDamage::Refuse).err().unwrap().to_string();
    assert!(refusal.contains("0.jnl cannot be read"), "{refusal}");
}

#[test]
fn refused_and_interrupted_starts_keep_the_mark() {
    let (folder, _) = damaged_replicated_folder();
    // Only the mark reveals this.
    fs::write(folder.path().join("engine/0.jnl"), []).unwrap();
    for _ in 0..3 {
        announce_start(folder.path()).unwrap();
        let refusal = open(&folder, OnDamage::Refuse).err().unwrap().to_string();
        assert!(refusal.contains("0.jnl cannot be read"), "{refusal}");
    }
}
