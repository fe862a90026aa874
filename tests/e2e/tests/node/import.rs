//! `bifrust import mosquitto`: the same files and the same clients with Debian's Mosquitto and with BifRust.

mod alike;
mod input;
mod observe;
mod pages;
mod rights;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bifrust_e2e::authority::Authority;
use bifrust_e2e::broker::{Output, bifrust, run_command};
use bifrust_e2e::tools;
use tempfile::TempDir;

const MORE_RIGHTS: &str = "MORE RIGHTS THAN WITH MOSQUITTO";

/// A folder with Mosquitto's files. The import writes into its subfolder `new`.
struct Site {
    folder: TempDir,
    /// Signs the certificates of clients.
    authority: Authority,
}

impl Site {
    fn new(conf: &str) -> Self {
        let site = Self {
            folder: TempDir::with_prefix("bifrust-import-").expect("a folder"),
            authority: Authority::new("devices"),
        };
        site.write("mosquitto.conf", conf);
        site.write("ca.pem", &site.authority.pem());
        Authority::of_servers()
            .of_localhost()
            .write(site.folder.path(), "server");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file, in which `HERE` stands for the folder.
    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        let here = self.folder.path().to_string_lossy();
        fs::write(path, text.replace("HERE", &here)).expect("a file");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    /// Appends users to a password file with `mosquitto_passwd`, with both hashes in turn. Each password is `pw-NAME`.
    fn add_users(&self, file: &str, names: &[&str]) {
        let mut text = fs::read_to_string(self.path(file)).unwrap_or_default();
        for (name, hash) in names.iter().zip(["sha512-pbkdf2", "sha512"].iter().cycle()) {
            let mut command = tools::command("mosquitto_passwd");
            command.args(["-H", hash, "-c", "-b"]).arg(self.path("one"));
            let output = run_command(command.args([name, &format!("pw-{name}")[..]]), "");
            assert_eq!(output.code, 0, "{output:?}");
            text.push_str(&self.read("one"));
        }
        self.write(file, &text);
    }

    fn run(&self, arguments: &[&str], input: &str) -> Output {
        run_command(
            Command::new(bifrust())
                .current_dir(&self.folder)
                .args(arguments),
            input,
        )
    }

    fn try_import(&self, flags: &[&str]) -> Output {
        self.run(
            &[
                &["import", "mosquitto", "mosquitto.conf", "--to", "new"],
                flags,
            ]
            .concat(),
            "",
        )
    }

    /// Imports, checks the result with `config check`, and returns the report.
    fn import(&self, flags: &[&str]) -> String {
        let output = self.try_import(flags);
        assert_eq!(output.code, 0, "{output:?}");
        let check = self.run(&["config", "check", "new/bifrust.toml"], "");
        assert_eq!(check.code, 0, "{check:?}");
        output.stdout
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
