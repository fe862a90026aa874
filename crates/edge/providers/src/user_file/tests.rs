use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::password::tests::quick_hash;

fn user(tenant: &str, name: &str) -> User {
    User {
        tenant: tenant.to_owned(),
        name: name.to_owned(),
        password: quick_hash("secret"),
        scram: None,
        acl: None,
        bind_client_id: None,
        default_roles_only: false,
        publish: None,
        subscribe: Some(vec!["a/%u/#".to_owned()]),
    }
}

fn file() -> (tempfile::TempDir, UserFile) {
    let folder = tempfile::tempdir().unwrap();
    let file = UserFile::new(folder.path().join("users.toml"));
    (folder, file)
}

#[test]
fn a_file_is_made_from_the_text_of_another_one_and_never_replaced() {
    let ((_old, old), (_new, new)) = (file(), file());
    assert_eq!(old.text().unwrap(), None);
    let one = user("t", "a");
    old.put(one.clone()).unwrap();
    let text = old.text().unwrap().unwrap();
    assert!(new.make(&text).unwrap());
    assert_eq!(new.read().unwrap(), [one]);
    assert!(new.remove("t", "a").unwrap());
    assert!(!new.make(&text).unwrap());
    assert_eq!(new.read().unwrap(), []);
}

#[test]
fn users_come_and_go() {
    let (folder, file) = file();
    assert_eq!(file.read().unwrap(), []);
    assert_eq!(file.load().unwrap(), None);
    assert!(!file.remove("t", "a").unwrap());
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    assert!(file.put(user("t", "a")).unwrap());
    assert!(file.put(user("t", "b")).unwrap());
    let changed = User {
        publish: Some(vec![]),
        ..user("t", "a")
    };
    assert!(!file.put(changed.clone()).unwrap());
    let users = file.read().unwrap();
    assert_eq!(users.len(), 2);
    assert_eq!(users[0], changed);
    assert!(file.remove("t", "a").unwrap());
    assert!(!file.remove("t", "a").unwrap());
    assert_eq!(file.read().unwrap().len(), 1);
    let mode = fs::metadata(file.path()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn changes_at_the_same_time_are_all_kept() {
    let (_folder, file) = file();
    let file = &file;
    std::thread::scope(|threads| {
        for n in 0..16 {
            threads.spawn(move || {
                let new = User {
                    publish: Some(vec![format!("t/{n}")]),
                    ..user("t", "a")
                };
                file.merge(new, |new, old| {
                    new.publish.as_mut().unwrap().extend(old.publish.unwrap());
                })
            });
        }
    });
    assert_eq!(file.read().unwrap()[0].publish.as_ref().unwrap().len(), 16);
}

#[test]
fn a_mistake_is_told_with_its_line() {
    let (_folder, file) = file();
    let good = "[[user]]\ntenant = \"t\"\nname = \"a\"\npassword = \"HASH\"\n";
    let good = good.replace("HASH", &quick_hash("x"));
    let cases = [
        (format!("{good}\n{good}"), 6, "twice"),
        (
            format!("{good}acl = []\ndefault_roles_only = true\n"),
            1,
            "both",
        ),
        (format!("{good}color = 1\n"), 5, "unknown field"),
        (format!("{good}publish = [\"a/#/b\"]\n"), 1, "topic filter"),
        (good.replace("\"t\"", "\"a b\""), 1, "tenant name"),
        (good.replace("argon2id", "md5"), 1, "argon2id"),
        ("[[user]\n".to_owned(), 1, ""),
    ];
    for (text, line, message) in cases {
        fs::write(file.path(), &text).unwrap();
        let error = file.read().unwrap_err().to_string();
        assert!(
            error.contains(&format!("users.toml:{line}:")) && error.contains(message),
            "{error}"
        );
    }
}

#[test]
fn a_link_stays_a_link() {
    let (folder, file) = file();
    file.put(user("t", "a")).unwrap();
    let link = folder.path().join("link.toml");
    std::os::unix::fs::symlink(file.path(), &link).unwrap();
    UserFile::new(&link).put(user("t", "b")).unwrap();
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(file.read().unwrap().len(), 2);
}

/// A file of an older version without an end line, and the same file cut off after a password.
const WHOLE: &str = include_str!("../../tests/users-whole.toml");
const CUT: &str = include_str!("../../tests/users-cut.toml");

#[test]
fn a_file_that_lost_its_end_is_refused_wherever_it_was_cut() {
    let (_folder, file) = file();
    file.put(user("t", "a")).unwrap();
    file.put(user("t", "kühler")).unwrap();
    let written = fs::read(file.path()).unwrap();
    let users = file.read().unwrap();
    let is_there = written.trim_ascii_end().len();
    for length in 1..is_there {
        fs::write(file.path(), &written[..length]).unwrap();
        let error = file.load().unwrap_err().to_string();
        assert!(error.contains("its end is missing"), "{length}: {error}");
        assert!(file.put(user("t", "new")).is_err());
        assert!(file.remove("t", "a").is_err());
        assert_eq!(fs::read(file.path()).unwrap(), written[..length]);
    }
    fs::write(file.path(), &written[..is_there]).unwrap();
    assert_eq!(file.load().unwrap().unwrap().users, users);
}

#[test]
fn what_people_do_to_a_file_by_hand_leaves_it_whole() {
    let (_folder, file) = file();
    file.put(user("t", "a")).unwrap();
    let written = fs::read_to_string(file.path()).unwrap();
    let more = format!(
        "\n[[user]]\ntenant = \"t\"\nname = \"b\"\npassword = \"{}\"\n",
        quick_hash("x")
    );
    let rules = "publish = []\nsubscribe = [\"b\"]\n";
    let warned = |text: String| {
        fs::write(file.path(), text).unwrap();
        file.load().unwrap().unwrap().warning
    };
    assert_eq!(warned(format!("\u{feff}{written}")), None);
    assert_eq!(warned(written.replace('\n', "\r\n")), None);
    assert_eq!(warned(format!("# Ours.\n\n{written}\n# Checked.\n")), None);
    assert_eq!(warned(format!("{written}{more}{rules}")), None);
    assert_eq!(file.read().unwrap().len(), 2);
}

#[test]
fn a_rule_with_the_client_id_needs_an_answer_which_a_restore_gives() {
    let (_folder, file) = file();
    let mut ruled = user("t", "a");
    ruled.publish = Some(vec!["a/%c".to_owned()]);
    let is_about_id = |error: UserFileError| error.to_string().contains("a rule has %c");
    assert!(file.put(ruled.clone()).is_err_and(is_about_id));

    let text = file.format(&[ruled]).unwrap();
    std::fs::write(file.path(), &text).unwrap();
    assert!(file.load_for_node().is_err_and(is_about_id));

    std::fs::remove_file(file.path()).unwrap();
    assert!(file.make(&text).unwrap());
    let users = file.load_for_node().unwrap().unwrap().users;
    assert_eq!(users[0].bind_client_id, Some(false));
}

#[test]
fn a_node_takes_files_of_older_versions_unless_a_user_has_no_rules() {
    let (_folder, file) = file();
    let load = |text: &str| {
        fs::write(file.path(), text).unwrap();
        assert!(file.text().unwrap().is_some(), "a backup takes every file");
        file.load_for_node().map_err(|it| it.to_string())
    };
    let told = load(WHOLE).unwrap_err();
    assert!(told.contains("users.toml:14: user default/waage"), "{told}");
    let repaired = load(&format!("{WHOLE}\npublish = []\n"));
    assert_eq!(repaired.unwrap().unwrap().users.len(), 2);
    let told = load(CUT).unwrap_err();
    let start = "users.toml:7: user default/kühler-7 has no topic rules";
    assert!(told.contains(start), "{told}");
    let lines: Vec<_> = told.split('`').skip(1).step_by(2).collect();
    assert_eq!(lines.len(), 5, "{told}");
    for line in lines.into_iter().chain(["acl = []"]) {
        load(&format!("{CUT}\n{line}\n")).unwrap();
    }
    assert!(load(&format!("{CUT}\ndefault_roles_only = false\n")).is_err());
}

#[test]
fn the_error_counts_the_users_without_rules() {
    let (_folder, file) = file();
    let bare = |number: u8| User {
        subscribe: None,
        ..user("t", &number.to_string())
    };
    file.replace(&Vec::from_iter((0..8).map(bare))).unwrap();
    let told = file.load_for_node().unwrap_err().to_string();
    let end = "none either: t/1, t/2, t/3, t/4, t/5 and 2 more";
    assert!(told.ends_with(end), "{told}");
}

#[test]
fn a_file_of_white_space_counts_as_missing() {
    let (_folder, file) = file();
    for empty in ["", "\n", "\u{feff}", "\u{feff} \r\n\t\n"] {
        fs::write(file.path(), empty).unwrap();
        assert_eq!(file.load().unwrap(), None, "{empty:?}");
    }
    assert!(file.make("user = []").unwrap());
    assert_eq!(file.load().unwrap().unwrap().users, []);
}
