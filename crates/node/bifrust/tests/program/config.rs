//! `bifrust config` and `bifrust user`, run as an operator would.

#![allow(clippy::unwrap_used)] // helpers of tests

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

fn bifrust(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bifrust"));
    command.args(arguments);
    command
}

fn run(command: &mut Command, stdin: &str) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut pipe = child.stdin.take().unwrap();
    // A command that refuses its arguments may end before it reads its input.
    if let Err(error) = pipe.write_all(stdin.as_bytes()) {
        assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
    }
    drop(pipe);
    child.wait_with_output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_config_with_mistakes_is_told_all_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    std::fs::write(
        &file,
        "[listen]\ntcp = \"*:1883\"\n\n[settings]\nMaxClientIdLength = 5\n\
         MaxTopicLenght = 100\nMaxLastWillBytes = 2000000\n[log]\nlevel = 3\nfast = true\n",
    )
    .unwrap();
    let output = run(&mut bifrust(&["config", "check", path(&file)]), "");
    assert_eq!(output.status.code(), Some(2));
    let told = text(&output.stderr);
    for expected in [
        ":2: listen.tcp: \"*:1883\" is not an address; did you mean \"0.0.0.0:1883\"?",
        ":5: settings.MaxClientIdLength: 5 is out of range; expected bytes from 23",
        ":6: settings.MaxTopicLenght: is not a known key; did you mean MaxTopicLength?",
        ":7: settings.MaxLastWillBytes: MaxLastWillBytes is 2000000 and must not be above",
        ":9: log.level: 3 is a number; expected \"error\", \"warn\"",
        ":10: log.fast: is not a known key",
    ] {
        assert!(told.contains(expected), "{expected}\nnot in\n{told}");
    }
    assert_eq!(told.lines().count(), 6, "{told}");
    assert!(told.lines().all(|line| line.contains(path(&file))));

    // A node refuses to start with it, too.
    let output = run(&mut bifrust(&["start", "--config", path(&file)]), "");
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn a_good_config_is_ok_and_its_oddities_are_told() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    std::fs::write(&file, "[settings]\nMaxResendTimes = 1\n").unwrap();
    let output = run(&mut bifrust(&["config", "check", path(&file)]), "");
    assert!(output.status.success());
    assert!(text(&output.stdout).contains(": ok"));
    assert!(text(&output.stderr).contains("warning: "));
}

#[test]
fn the_users_file_is_checked_with_the_config_that_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    std::fs::write(&file, "[auth]\nfile = \"u.toml\"\n").unwrap();
    let check = || run(&mut bifrust(&["config", "check", path(&file)]), "");
    let without_users = check();
    assert!(without_users.status.success());
    assert!(text(&without_users.stderr).contains("has no user"));
    std::fs::write(folder.path().join("u.toml"), "x = [\n").unwrap();
    let damaged = check();
    assert_eq!(damaged.status.code(), Some(2));
    assert!(text(&damaged.stderr).contains("u.toml:1: "));
}

#[test]
fn a_users_file_with_a_user_without_rules_fails_the_check_until_the_command_repairs_it() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("bifrust.toml");
    std::fs::write(&config, "[auth]\nfile = \"u.toml\"\n").unwrap();
    let file = folder.path().join("u.toml");
    let cut = include_str!("../../../../edge/providers/tests/users-cut.toml");
    std::fs::write(&file, cut).unwrap();
    let check = || run(&mut bifrust(&["config", "check", path(&config)]), "");
    let add = |flags: &str| {
        let mut command = bifrust(&["user", "add", "--file", path(&file), "--user"]);
        let output = run(command.args(flags.split(' ')), "secret");
        (output.status.success(), text(&output.stderr))
    };
    let (refused, error) = (check(), "user default/kühler-7 has no topic rules");
    assert_eq!(refused.status.code(), Some(2));
    let told = text(&refused.stderr);
    assert!(told.contains(&format!("u.toml:7: {error}")), "{told}");

    for (flags, why) in [
        ("typo", "has no topic rules"),
        ("typo --keep-password --all-topics", "has no user"),
    ] {
        let (has_succeeded, told) = add(flags);
        assert!(!has_succeeded && told.contains(why), "{told}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), cut);
    let (has_succeeded, told) = add("kühler-7");
    assert!(has_succeeded && told.contains(error), "{told}");

    let line_of = |key: &str| {
        let content = std::fs::read_to_string(&file).unwrap();
        let line = content.lines().find(|it| it.starts_with(key));
        line.map(str::to_owned)
    };
    let password = line_of("password =");
    for (flags, has_lists) in [
        (" --keep-password --all-topics", true),
        (" --keep-password --default-roles-only", false),
        ("", false),
        (" --keep-password --publish up", true),
    ] {
        let (has_succeeded, told) = add(&format!("kühler-7{flags}"));
        assert!(has_succeeded && !told.contains(error), "{told}");
        assert!(check().status.success(), "{flags}");
        assert_eq!(line_of("publish =").is_some(), has_lists);
        assert_eq!(line_of("default_roles_only =").is_none(), has_lists);
        assert_eq!(line_of("password ="), password);
    }
}

#[test]
fn files_are_read_in_the_encodings_that_editors_save() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    let written = "[listen]\r\ntcp = \"127.0.0.1:7\"\r\n";
    let units = std::iter::once(0xFEFF).chain(written.encode_utf16());
    let utf16 = units.flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{written}").into_bytes(), utf16] {
        std::fs::write(&file, bytes).unwrap();
        let output = run(
            &mut bifrust(&["config", "show", "--config", path(&file)]),
            "",
        );
        let shown = text(&output.stdout);
        assert!(shown.contains("tcp = \"127.0.0.1:7\""), "{output:?}");
    }
    std::fs::write(&file, b"[log]\n# K\xFChler\n").unwrap();
    let output = run(&mut bifrust(&["config", "check", path(&file)]), "");
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains(":2: this line is not UTF-8: save the file"));
}

#[test]
fn the_certificate_files_are_checked_with_the_config_that_names_them() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../platform/tls-files/tests/files");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    let check = |key: &str, list: &str| {
        let file_of = |name: &str| files.join(name);
        let config = format!(
            "[listen]\ntls = \"127.0.0.1:8883\"\ncert = {:?}\nkey = {:?}\nclient_ca = {:?}\nclient_crl = {:?}\n",
            file_of("a.pem"),
            file_of(key),
            file_of("authorities.pem"),
            file_of(list),
        );
        std::fs::write(&file, config).unwrap();
        let output = run(&mut bifrust(&["config", "check", path(&file)]), "");
        (output.status.code(), text(&output.stderr))
    };
    let (code, told) = check("a.key", "expired.crl.pem");
    assert_eq!(code, Some(0), "{told}");
    let warning = "expired.crl.pem: line 1: the revocation list of CN=a expired on";
    assert!(told.contains(warning), "{told}");
    let (_, told) = check("a.key", "cfssl/named.crl.pem");
    assert!(told.contains("CN=Named fits no authority"), "{told}");
    let (code, told) = check("encrypted.key", "current.crl.pem");
    assert_eq!(code, Some(2), "{told}");
    assert!(
        told.contains("encrypted.key cannot be used: ") && told.contains("openssl pkey"),
        "{told}"
    );
}

#[test]
fn listing_users_reports_a_missing_users_file() {
    let output = run(
        &mut bifrust(&["user", "list", "--file", "/nowhere/u.toml"]),
        "",
    );
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("/nowhere/u.toml does not exist"));
}

#[test]
fn messages_that_cannot_be_published_are_refused_before_a_broker_is_asked() {
    for (arguments, why) in [
        (&["-t", "a/+", "-m", "x"][..], "'+' and '#'"),
        (&["-t", "", "-m", "x"], "topic is empty"),
        (
            &["-t", "a", "-m", "x", "-V", "311", "--expiry", "1"],
            "needs MQTT 5",
        ),
    ] {
        let output = run(&mut bifrust(&[&["pub", "-p", "1"], arguments].concat()), "");
        assert_eq!(output.status.code(), Some(1));
        assert!(
            text(&output.stderr).contains(why),
            "{}",
            text(&output.stderr)
        );
    }
}

#[test]
fn a_missing_config_is_told() {
    let output = run(&mut bifrust(&["config", "check", "/nowhere/b.toml"]), "");
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("/nowhere/b.toml: cannot be read"));
}

#[test]
fn the_effective_config_is_shown_with_its_sources() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("bifrust.toml");
    std::fs::write(&file, "[log]\nformat = \"json\"\n").unwrap();
    let arguments = ["config", "show", "--config", path(&file), "--ws", "off"];
    let output = run(bifrust(&arguments).env("BIFRUST__LIMITS__SHARDS", "3"), "");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let shown = text(&output.stdout);
    for expected in [
        "ws = \"off\"  # --ws\n".to_owned(),
        "shards = 3  # environment BIFRUST__LIMITS__SHARDS\n".to_owned(),
        format!("format = \"json\"  # {}:2\n", path(&file)),
        "stop_seconds = 10  # built-in default\n".to_owned(),
    ] {
        assert!(shown.contains(&expected), "{expected}\nnot in\n{shown}");
    }
    // The output is itself a valid config.
    std::fs::write(&file, shown).unwrap();
    let output = run(&mut bifrust(&["config", "check", path(&file)]), "");
    assert!(output.status.success(), "{}", text(&output.stderr));
}

#[test]
fn an_empty_name_of_the_config_file_counts_as_none() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("b.toml");
    std::fs::write(&file, "[log]\nlevel = \"debug\"\n").unwrap();
    for (name, level) in [("", "info"), (path(&file), "debug")] {
        let output = run(bifrust(&["config", "show"]).env("BIFRUST_CONFIG", name), "");
        let shown = text(&output.stdout);
        assert!(
            shown.contains(&format!("level = \"{level}\"")),
            "{output:?}"
        );
    }
}

#[test]
fn every_key_is_listed() {
    let output = run(&mut bifrust(&["config", "keys"]), "");
    let keys = text(&output.stdout);
    assert!(keys.contains("\nsettings.MaxTopicLength\n") && keys.contains("\nlisten.tcp\n"));
    assert!(
        keys.contains("\"ADDRESS:PORT\" or \"off\" [\"localhost:1883\"]\n"),
        "{keys}"
    );
}

#[test]
fn users_are_added_listed_and_removed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    let user = |command: &str, more: &[&str], stdin: &str| {
        let mut arguments = vec!["user", command, "--file", path(&file)];
        arguments.extend(more);
        run(&mut bifrust(&arguments), stdin)
    };
    let named = ["--tenant", "acme", "--user", "bob"];
    let added = user("add", &[&named[..], &["--all-topics"]].concat(), "secret\n");
    assert_eq!(text(&added.stdout), "added acme/bob\n");
    let ruled = [&named[..], &["--publish", "up/%u", "--subscribe-nothing"]].concat();
    assert_eq!(
        text(&user("add", &ruled, "other").stdout),
        "changed acme/bob\n"
    );
    assert_eq!(
        text(&user("list", &[], "").stdout),
        "acme/bob  publish: up/%u  subscribe: nothing\n"
    );
    let content = std::fs::read_to_string(&file).unwrap();
    assert!(content.contains("$argon2id$") && !content.contains("other"));
    assert_eq!(
        text(&user("remove", &named, "").stdout),
        "removed acme/bob\n"
    );
    assert_eq!(user("remove", &named, "").status.code(), Some(1));
}

#[test]
fn a_user_with_mistakes_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users.toml");
    let add = ["user", "add", "--file", path(&file), "--user"];
    let refused = |more: &[&str], stdin: &str, why: &str| {
        let output = run(&mut bifrust(&[&add[..], more].concat()), stdin);
        assert_eq!(output.status.code(), Some(1));
        assert!(
            text(&output.stderr).contains(why),
            "{}",
            text(&output.stderr)
        );
    };
    refused(&["bob", "--all-topics"], "", "the password is empty");
    refused(
        &["bob", "--tenant", "a/b", "--all-topics"],
        "x",
        "not a tenant name",
    );
    refused(&["bob", "--publish", "a/#/b"], "x", "not a topic filter");
    assert!(!file.exists());
}

#[test]
fn a_reload_logs_each_mistake_in_a_line_of_its_own() {
    use rustix::process::{Pid, Signal, kill_process};
    let folder = tempfile::tempdir().unwrap();
    let [file, data, ready, log] =
        ["bifrust.toml", "data", "ready", "log"].map(|it| folder.path().join(it));
    std::fs::write(&file, "").unwrap();
    let mut node = bifrust(&[
        "start",
        "--dev",
        "--config",
        path(&file),
        "--data",
        path(&data),
    ])
    .args([
        "--tcp",
        "127.0.0.1:0",
        "--ws",
        "off",
        "--api",
        "off",
        "--ready-file",
        path(&ready),
    ])
    .stderr(std::fs::File::create(&log).unwrap())
    .spawn()
    .unwrap();
    let comes_true = |is_true: &dyn Fn() -> bool| {
        (0..6000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            is_true()
        })
    };
    let logged = || std::fs::read_to_string(&log).unwrap();
    let has_two_lines = comes_true(&|| ready.exists())
        && std::fs::write(&file, "[log]\nlevel = 3\nfast = true\n").is_ok()
        && kill_process(Pid::from_child(&node), Signal::HUP).is_ok()
        && comes_true(&|| logged().matches("the config is not valid").count() == 2);
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(has_two_lines, "{}", logged());
}
