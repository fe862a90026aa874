//! Reads a password file: `NAME:HASH` on each line, or `NAME:PASSWORD` before `mosquitto_passwd -U`.

use std::collections::BTreeMap;

use bifrust_node::config::Place;
use bifrust_providers::{check_file_hash, hash_password};

use super::files::Text;
use super::report::{Level, Report, quoted};

/// Maximum number of passwords in plain text in one file. Hashing one takes about 20 ms.
const PLAIN_MAX: usize = 1000;

pub(super) struct Password {
    pub(super) place: Place,
    pub(super) hash: String,
}

/// The users of a password file by name.
pub(super) type Passwords = BTreeMap<String, Password>;

/// Messages never quote more of a line than the user name, because the rest is a secret.
pub(super) fn read(text: &Text, report: &mut Report) -> Passwords {
    let mut users = Passwords::new();
    for (place, line) in text.lines() {
        let mut fields = line.split(':').map(str::trim_ascii);
        let (name, hash) = (
            fields.next().unwrap_or_default(),
            fields.next().unwrap_or_default(),
        );
        if name.is_empty() || hash.is_empty() || name.len() > usize::from(u16::MAX) {
            let message =
                "skipped, as by Mosquitto: expected a user name, a colon and a password hash";
            report.add(Level::ToDo, &place, "", message);
            continue;
        }
        let key = format!("user {}", quoted(name));
        if let Some(Err(why)) = hash.starts_with('$').then(|| check_mosquittos(hash)) {
            report.add(Level::ToDo, &place, &key, format!("not imported: {why}"));
            continue;
        }
        let password = Password {
            place,
            hash: hash.to_owned(),
        };
        if let Some(earlier) = users.insert(name.to_owned(), password) {
            report.add(
                Level::NoEffect,
                &earlier.place,
                &key,
                "a later line has this user too, and replaces this one",
            );
        }
    }
    hash_plain_ones(&mut users, report);
    users
}

fn hash_plain_ones(users: &mut Passwords, report: &mut Report) {
    let plain: Vec<_> = users
        .iter_mut()
        .filter(|(_, it)| !it.hash.starts_with('$'))
        .collect();
    if let Some((_, password)) = plain.get(PLAIN_MAX) {
        let message = format!(
            "the file has more than {PLAIN_MAX} passwords in plain text; hash them with `mosquitto_passwd -U`"
        );
        return report.error(&password.place, "", message);
    }
    for (name, password) in plain {
        let key = format!("user {}", quoted(name));
        let message = "the password is in plain text, so Mosquitto refuses this user until `mosquitto_passwd -U` has hashed \
                       it. The import hashes it, so the user can connect";
        report.add(Level::MoreRights, &password.place, &key, message);
        match hash_password(password.hash.as_bytes()) {
            Ok(hash) => password.hash = hash,
            Err(error) => report.error(&password.place, &key, error.to_string()),
        }
    }
}

/// The users file has further kinds of hashes, but Mosquitto accepts no password for those.
fn check_mosquittos(hash: &str) -> Result<(), String> {
    let kinds = ["$6$", "$7$", "$argon2id$"];
    if kinds.iter().any(|kind| hash.starts_with(kind)) {
        return check_file_hash(hash);
    }
    Err("mosquitto_passwd writes no such hash; set the password again".to_owned())
}
