//! Tests of opening data folders.

use super::*;

fn open_err(folder: &Path) -> OpenError {
    Store::open(config(folder), &[ROWS])
        .err()
        .expect("must not open")
}

#[test]
fn each_start_is_a_new_incarnation_of_the_same_node() {
    let folder = tempfile::tempdir().unwrap();
    let nested = folder.path().join("a/b");
    let first = Store::open(config(&nested), &[ROWS])
        .unwrap()
        .manifest()
        .clone();
    let second = Store::open(config(&nested), &[ROWS])
        .unwrap()
        .manifest()
        .clone();
    assert_eq!(first.incarnation, 1);
    assert_eq!(
        second,
        Manifest {
            incarnation: 2,
            ..first.clone()
        }
    );
    assert_ne!(first.node_id, first.cluster_id);

    let other = tempfile::tempdir().unwrap();
    let other = Store::open(config(other.path()), &[ROWS])
        .unwrap()
        .manifest()
        .clone();
    assert_ne!(other.node_id, first.node_id);
}

#[test]
fn cluster_of_a_folder_cannot_change() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let config = Config {
            cluster: FreshCluster::NoneYet,
            ..config(folder.path())
        };
        Store::open(config, &[ROWS]).unwrap()
    };
    let store = open();
    assert_eq!(store.manifest().cluster_id, Id(0));
    store.name_cluster(Id(7)).unwrap();
    store.name_cluster(Id(7)).unwrap();
    drop(store);

    let store = open();
    assert_eq!(store.manifest().cluster_id, Id(7));
    assert_eq!(store.manifest().incarnation, 2);
    store.name_cluster(Id(7)).unwrap();
    let refused = store.name_cluster(Id(8)).unwrap_err().to_string();
    assert!(refused.contains("belongs to cluster"), "{refused}");
    drop(store);
    assert_eq!(open().manifest().cluster_id, Id(7));
}

#[test]
fn a_node_that_founds_its_own_cluster_keeps_the_new_id_and_refuses_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(config(folder.path()), &[ROWS]).unwrap();
    let old = store.cluster_id();
    store.found_own_cluster().unwrap();
    let new = store.cluster_id();
    assert_ne!(new, old);
    assert!(store.name_cluster(old).is_err() && store.found_own_cluster().is_err());
    store.name_cluster(new).unwrap();
    drop(store);
    let store = Store::open(config(folder.path()), &[ROWS]).unwrap();
    assert_eq!(store.cluster_id(), new);
}

#[test]
fn folder_in_use_is_refused_with_the_pid_of_its_user() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(config(folder.path()), &[ROWS]).unwrap();
    let error = open_err(folder.path());
    assert!(matches!(error, OpenError::Locked { pid: Some(pid), .. } if pid == std::process::id()));
    assert!(error.to_string().contains("in use"));
    drop(store);
    Store::open(config(folder.path()), &[ROWS]).unwrap();
}

#[test]
fn newer_format_is_refused_whatever_the_manifest_contains() {
    let folder = tempfile::tempdir().unwrap();
    let newer = format!(
        r#"{{"format_version": {}, "shape": []}}"#,
        FORMAT_VERSION + 1
    );
    fs::write(folder.path().join("manifest.json"), newer).unwrap();
    let error = open_err(folder.path());
    assert!(matches!(
        error,
        OpenError::NewerFormat { found, supported: FORMAT_VERSION } if found == FORMAT_VERSION + 1
    ));
    assert!(error.to_string().contains("newer program"));
}

#[test]
fn damaged_manifest_is_refused_with_advice() {
    let folder = tempfile::tempdir().unwrap();
    drop(Store::open(config(folder.path()), &[ROWS]).unwrap());
    let path = folder.path().join("manifest.json");
    let good = fs::read_to_string(&path).unwrap();
    let version_0 = good.replace(r#""format_version": 1"#, r#""format_version": 0"#);
    let bad_id = good.replace(r#""node_id": ""#, r#""node_id": "x"#);
    for text in [
        "",
        "{",
        "[]",
        r#"{"format_version": 1}"#,
        &version_0,
        &bad_id,
    ] {
        fs::write(&path, text).unwrap();
        let error = open_err(folder.path());
        assert!(
            matches!(error, OpenError::Damaged { .. }),
            "{text}: {error}"
        );
        assert!(error.to_string().contains("restore manifest.json"));
    }
    fs::remove_file(&path).unwrap();
    assert!(
        open_err(folder.path())
            .to_string()
            .contains("missing beside existing data")
    );
    fs::write(&path, good).unwrap();
    Store::open(config(folder.path()), &[ROWS]).unwrap();
}

#[test]
fn damaged_engine_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    drop(Store::open(config(folder.path()), &[ROWS]).unwrap());
    for file in ["version", "keyspaces/0/current"] {
        let path = folder.path().join("engine").join(file);
        let good = fs::read(&path).unwrap();
        fs::write(&path, b"nonsense").unwrap();
        let error = open_err(folder.path());
        assert!(
            matches!(error, OpenError::Damaged { .. }),
            "{file}: {error}"
        );
        fs::write(&path, good).unwrap();
    }
    Store::open(config(folder.path()), &[ROWS]).unwrap();
}

#[test]
fn folder_that_cannot_be_created_is_reported_with_its_path() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = open_err(file.path());
    assert!(matches!(&error, OpenError::Io { path, .. } if path.starts_with(file.path())));

    // Not even root can create files there.
    let error = open_err(Path::new("/proc/bifrust"));
    assert!(matches!(
        error,
        OpenError::Io { .. } | OpenError::ReadOnly { .. }
    ));
    assert!(error.to_string().contains("/proc"));
}
