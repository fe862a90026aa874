//! Merges the users of all listeners into one users file, and chooses the authentication methods of each listener.
//!
//! Mosquitto can give a name other rights on each listener; a user of BifRust has the same rights on all. So a user gets
//! what its listeners have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bifrust_model::DEFAULT_TENANT;
use bifrust_providers::{ANONYMOUS, ANY_PASSWORD, NO_PASSWORD, OTHER_USERS, User, all_topics};

use super::acl::{self, Rights, Who};
use super::listeners::Listener;
use super::login::{Login, Method};
use super::passwords::{Password, Passwords};
use super::report::{Level, Report, quoted};

/// Maximum bytes of rules that are made for all users together. Each user gets a copy of each pattern.
const RULE_BYTES_MAX: usize = 128 << 20;
/// Bytes that a rule counts besides its filter.
const RULE_BYTES: usize = 32;
/// Maximum number of user names in one message.
const NAMED_MAX: usize = 5;

/// How a user differs on a listener from what it was in Mosquitto.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    FewerTopics,
    NewListener,
    OtherPassword,
    CertificateGains,
}

struct Merger<'a> {
    logins: &'a [Login],
    /// The users that have a password; the first listener that knows a name decides.
    passwords: BTreeMap<&'a str, &'a Password>,
    /// The names of the changed users, by listener.
    changes: BTreeMap<(usize, Change), Vec<&'a str>>,
    rule_bytes: usize,
}

/// `logins` has one entry for each listener.
pub(super) fn convert(
    logins: &[Login],
    listeners: &mut [Listener<'_>],
    report: &mut Report,
) -> Vec<User> {
    let mut merger = Merger {
        logins,
        passwords: BTreeMap::new(),
        changes: BTreeMap::new(),
        rule_bytes: 0,
    };
    for (name, password) in logins.iter().filter_map(Login::passwords).flatten() {
        merger.passwords.entry(name).or_insert(password);
    }
    let mut names: BTreeSet<&str> = merger.passwords.keys().copied().collect();
    for login in logins {
        if login.accepts_any_name() {
            names.extend(
                login
                    .acl
                    .iter()
                    .flat_map(|acl| acl.users.keys().map(String::as_str)),
            );
            names.insert(OTHER_USERS);
        }
        if login.allows_anonymous || login.is_open() {
            names.insert(ANONYMOUS);
        }
    }
    let mut users = Vec::with_capacity(names.len());
    for name in names {
        users.push(merger.user(name));
        if merger.rule_bytes > RULE_BYTES_MAX {
            let message = format!(
                "the rules of all users need more than {} MiB, because each user gets a copy of each pattern; use fewer patterns",
                RULE_BYTES_MAX >> 20
            );
            report.error(&listeners[0].section.place, "", message);
            break;
        }
    }
    for (login, listener) in logins.iter().zip(listeners.iter_mut()) {
        listener.auth = merger.methods(login, listener, report);
    }
    merger.report_changes(listeners, report);
    merger.report_unused(report);
    users
}

impl Login {
    fn passwords(&self) -> Option<&Passwords> {
        match &self.method {
            Method::Passwords(passwords) => Some(passwords),
            _ => None,
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.method, Method::Open)
    }

    fn accepts_any_name(&self) -> bool {
        matches!(self.method, Method::Open | Method::Certificate)
    }

    fn has_rules_of(&self, other: &Self) -> bool {
        self.acl.as_ref().map(Rc::as_ptr) == other.acl.as_ref().map(Rc::as_ptr)
            && self.is_id_user == other.is_id_user
    }
}

impl<'a> Merger<'a> {
    fn rights(&mut self, login: &Login, who: Who<'_>) -> Rights {
        let rules = login.acl.as_ref()?.rules(who, login.is_id_user);
        self.rule_bytes += rules
            .iter()
            .map(|rule| RULE_BYTES + rule.filter.len())
            .sum::<usize>();
        Some(rules)
    }

    fn user(&mut self, name: &'a str) -> User {
        let password = self.passwords.get(name).copied();
        let is_anonymous = name == ANONYMOUS
            && self
                .logins
                .iter()
                .any(|it| it.allows_anonymous || it.is_open());
        let named = if name == OTHER_USERS && password.is_none() {
            Who::Others
        } else {
            Who::User(name)
        };
        // The user's rights on the listeners that it is meant for, and those of a certificate with its name elsewhere.
        let (mut own, mut of_namesakes) = (Vec::new(), Vec::new());
        for (at, login) in self.logins.iter().enumerate() {
            if is_anonymous && login.allows_anonymous {
                own.push((at, self.rights(login, Who::Anonymous)));
            }
            let is_own = match &login.method {
                Method::Passwords(passwords) => {
                    let there = passwords.get(name);
                    let change = match (password, there) {
                        (Some(_), None) => Some(Change::NewListener),
                        (Some(first), Some(there)) if first.hash != there.hash => {
                            Some(Change::OtherPassword)
                        }
                        _ => None,
                    };
                    self.note(change, at, name);
                    there.is_some()
                }
                Method::Open if is_anonymous => !login.allows_anonymous,
                Method::Open => password.is_none(),
                Method::Certificate => {
                    let is_listed = login
                        .acl
                        .as_ref()
                        .is_some_and(|acl| acl.users.contains_key(name));
                    let is_own = is_listed || (password.is_none() && !is_anonymous);
                    if !is_own {
                        of_namesakes.push((at, self.rights(login, named)));
                    }
                    is_own
                }
                Method::Closed => false,
            };
            if is_own {
                own.push((at, self.rights(login, named)));
            }
        }
        let rights = own
            .iter()
            .map(|(_, rights)| rights.clone())
            .reduce(acl::common);
        let rights = rights.unwrap_or(Some(Vec::new()));
        for (at, before) in &own {
            self.note(
                (!acl::is_within(before, &rights)).then_some(Change::FewerTopics),
                *at,
                name,
            );
        }
        for (at, before) in &of_namesakes {
            self.note(
                (!acl::is_within(&rights, before)).then_some(Change::CertificateGains),
                *at,
                name,
            );
        }
        let without_hash = if self.logins.iter().any(Login::is_open) {
            ANY_PASSWORD
        } else {
            NO_PASSWORD
        };
        User {
            tenant: DEFAULT_TENANT.to_owned(),
            name: name.to_owned(),
            password: password.map_or(without_hash, |it| &it.hash).to_owned(),
            scram: None,
            // Without an ACL file, Mosquitto allows all topics.
            publish: rights.is_none().then(all_topics),
            subscribe: rights.is_none().then(all_topics),
            default_roles_only: false,
            acl: rights.map(|rules| rules.iter().map(ToString::to_string).collect()),
            bind_client_id: None,
        }
        .imported()
    }

    fn note(&mut self, change: Option<Change>, listener: usize, name: &'a str) {
        if let Some(change) = change {
            self.changes
                .entry((listener, change))
                .or_default()
                .push(name);
        }
    }

    /// With "password" first, every client that sends a user name needs its password.
    fn methods(
        &self,
        login: &Login,
        listener: &Listener<'_>,
        report: &mut Report,
    ) -> Vec<&'static str> {
        match login.method {
            Method::Certificate => return vec!["certificate"],
            Method::Passwords(_) if login.allows_anonymous => return vec!["password", "anonymous"],
            Method::Passwords(_) | Method::Closed => return vec!["password"],
            Method::Open => {}
        }
        // A client needs a user name if that is its identifier.
        if !login.allows_anonymous && !login.is_id_user {
            let message = "accepts any user name without a password, as Mosquitto did, and now also clients without a name";
            listener.report(report, Level::Differs, message);
        }
        // Users with a password may use this listener if they gain no rights here.
        let mut with_passwords = self
            .logins
            .iter()
            .filter(|other| other.passwords().is_some());
        let is_safe = login.acl.is_none() || with_passwords.all(|other| other.has_rules_of(login));
        if !self.passwords.is_empty() {
            let message = if is_safe {
                "users of the password file now need their password here too, and have the same rules as on the other listeners"
            } else {
                "refuses the names of the password file, because their rules differ here; let these clients use other names"
            };
            listener.report(report, Level::ToDo, message);
        }
        if is_safe {
            vec!["anonymous", "password"]
        } else {
            vec!["anonymous"]
        }
    }

    fn report_changes(&self, listeners: &[Listener<'_>], report: &mut Report) {
        for ((at, change), names) in &self.changes {
            let mut list = names
                .iter()
                .take(NAMED_MAX)
                .map(|name| quoted(name))
                .collect::<Vec<_>>()
                .join(", ");
            if names.len() > NAMED_MAX {
                list = format!("{list} and {} more", names.len() - NAMED_MAX);
            }
            let (level, what) = match change {
                Change::FewerTopics => (
                    Level::ToDo,
                    "these users keep only the rules that all their listeners share, so check their acl in users.toml",
                ),
                Change::NewListener => (
                    Level::MoreRights,
                    "these users of another password file can now connect here too",
                ),
                Change::OtherPassword => (
                    Level::MoreRights,
                    "these users have another hash in an earlier listener's password file, and only that password works, also here",
                ),
                Change::CertificateGains => (
                    Level::MoreRights,
                    "if your authority signs a certificate with one of these common names, it gets the rules that this name has \
                     on another listener",
                ),
            };
            listeners[*at].report(report, level, format!("{what}: {list}"));
        }
    }

    /// Reports users that are in only one of the two files, and rules that apply to no client.
    fn report_unused(&self, report: &mut Report) {
        for (at, login) in self.logins.iter().enumerate() {
            let Some(acl) = &login.acl else {
                continue;
            };
            let shares_file =
                |other: &&Login| other.acl.as_ref().is_some_and(|it| Rc::ptr_eq(it, acl));
            if self.logins[..at].iter().any(|other| shares_file(&other)) {
                continue;
            }
            let sharing: Vec<_> = self.logins.iter().filter(shares_file).collect();
            if let Some((place, _)) = &acl.anonymous
                && !sharing.iter().any(|it| it.allows_anonymous)
            {
                let message =
                    "rules before the first `user` are for anonymous clients, which cannot connect";
                report.add(Level::NoEffect, place, "topic", message);
            }
            for (name, (place, _)) in &acl.users {
                let knows = |it: &&Login| {
                    it.accepts_any_name()
                        || it.passwords().is_some_and(|all| all.contains_key(name))
                };
                let message = if name == OTHER_USERS && !self.passwords.contains_key(OTHER_USERS) {
                    "not imported: Mosquitto takes * as a plain name; use `pattern` for rules of all users"
                } else if !sharing.iter().any(knows) {
                    "these rules are not imported, because the user has no password and cannot connect"
                } else {
                    continue;
                };
                report.add(
                    Level::NoEffect,
                    place,
                    &format!("user {}", quoted(name)),
                    message,
                );
            }
            for (name, password) in sharing.iter().filter_map(|it| it.passwords()).flatten() {
                if !acl.users.contains_key(name) && !acl.has_patterns() {
                    let message = "has no rule in the ACL file, so it can neither publish nor receive, as with Mosquitto";
                    report.add(
                        Level::NoEffect,
                        &password.place,
                        &format!("user {}", quoted(name)),
                        message,
                    );
                }
            }
        }
        if let Some(password) = self.passwords.get(OTHER_USERS)
            && self.logins.iter().any(Login::accepts_any_name)
        {
            let message = "BifRust needs this name for clients without a user of their own, which it now refuses; rename the user";
            report.add(Level::ToDo, &password.place, "user \"*\"", message);
        }
    }
}
