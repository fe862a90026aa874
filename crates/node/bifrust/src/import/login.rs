//! Finds out who may connect to each listener of Mosquitto, and which ACL file applies there.

use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

use super::Version;
use super::acl::AclFile;
use super::conf::{Conf, Line, Plugin};
use super::files::{Files, Text};
use super::listeners::Listener;
use super::passwords::{self, Passwords};
use super::report::{Level, Report, quoted};

/// How a listener decides about clients that have a name.
pub(super) enum Method {
    /// The common name of any valid certificate is accepted.
    Certificate,
    Passwords(Rc<Passwords>),
    /// Any user name is accepted, with any password.
    Open,
    /// No client is accepted, or a plugin decides.
    Closed,
}

pub(super) struct Login {
    pub(super) method: Method,
    pub(super) allows_anonymous: bool,
    pub(super) acl: Option<Rc<AclFile>>,
    /// `use_username_as_clientid`.
    pub(super) is_id_user: bool,
}

/// The options that secure a listener.
struct Security<'a> {
    password_file: Option<&'a Line>,
    acl_file: Option<&'a Line>,
    /// A plugin that may authenticate clients or check their topics.
    plugin: Option<&'a Plugin>,
    allows_anonymous: bool,
}

/// Returns the login of each listener. Removes listeners that would accept users only because other listeners have some.
pub(super) fn read(
    conf: &Conf,
    listeners: &mut Vec<Listener<'_>>,
    files: &mut Files,
    report: &mut Report,
) -> Vec<Login> {
    let (mut password_files, mut acl_files) = (HashMap::new(), HashMap::new());
    let mut logins = Vec::new();
    for listener in listeners.iter() {
        let security = security(conf, listener, report);
        let is_id_user = listener.section.with("use_username_as_clientid", "true");
        let method = match security.password_file {
            _ if listener.uses_identity => Method::Certificate,
            Some(line) => {
                let users = read_once(line, &mut password_files, passwords::read, files, report);
                users.map_or(Method::Closed, Method::Passwords)
            }
            None if security.plugin.is_some() => Method::Closed,
            // Without a password file, version 1 only requires that clients send some user name.
            None if security.allows_anonymous || conf.version == Version::V1 => Method::Open,
            None => Method::Closed,
        };
        if let Some(plugin) = security
            .plugin
            .filter(|_| !matches!(method, Method::Closed))
        {
            report_plugin(plugin, security.allows_anonymous, listener, report);
        }
        if security.acl_file.is_none() && !matches!(method, Method::Closed) {
            let message = "has no ACL file, so its users get the rules for all topics. Of the topics that begin with $, these \
                           cover only $SYS, $events and $connect; add a rule for any other to users.toml";
            listener.report(report, Level::Differs, message);
        }
        let acl = security.acl_file.and_then(|line| {
            let message = "as in Mosquitto, each SUBSCRIBE is granted and each message is checked. Messages that a client \
                           may not read also take room in the queue of its persistent session; narrow subscriptions avoid that";
            line.report(report, Level::Differs, message);
            read_once(line, &mut acl_files, AclFile::read, files, report)
        });
        logins.push(Login {
            allows_anonymous: security.allows_anonymous
                && security.plugin.is_none()
                && is_id_user.is_none()
                && !listener.uses_identity,
            method,
            acl,
            is_id_user: is_id_user.is_some(),
        });
    }
    let has_passwords = logins
        .iter()
        .any(|login| matches!(login.method, Method::Passwords(_)));
    let is_removed = |login: &Login| has_passwords && matches!(login.method, Method::Closed);
    for (login, listener) in logins.iter().zip(listeners.iter()) {
        if is_removed(login) {
            let message = "not imported: it has no password file, and in BifRust it would accept the users of the other listeners";
            listener.report(report, Level::ToDo, message);
        } else if matches!(login.method, Method::Closed) {
            let message = "no client can connect, because no password file is imported for it and anonymous clients are \
                           refused; add users with `bifrust user add`";
            listener.report(report, Level::ToDo, message);
        }
    }
    let mut each = logins.iter();
    listeners.retain(|_| !each.next().is_some_and(is_removed));
    logins.retain(|login| !is_removed(login));
    logins
}

/// Listeners share files, so each is read only once.
fn read_once<T>(
    line: &Line,
    known: &mut HashMap<PathBuf, Rc<T>>,
    parse: fn(&Text, &mut Report) -> T,
    files: &mut Files,
    report: &mut Report,
) -> Option<Rc<T>> {
    let path = files.locate(&line.value);
    if !known.contains_key(&path) {
        let text = files.read_named(line, report)?;
        known.insert(path.clone(), Rc::new(parse(&text, report)));
    }
    known.get(&path).cloned()
}

fn security<'a>(conf: &'a Conf, listener: &Listener<'a>, report: &mut Report) -> Security<'a> {
    let own = listener.section;
    let section = if conf.is_per_listener {
        own
    } else {
        &conf.global
    };
    let (mut password_file, mut acl_file, mut other) =
        (section.get("password_file"), section.get("acl_file"), None);
    for plugin in conf
        .global
        .plugins
        .iter()
        .chain(&own.plugins)
        .map(|at| &conf.plugins[*at])
    {
        let name = plugin
            .path
            .rsplit(['/', '\\'])
            .next()
            .unwrap_or_default()
            .replace('-', "_");
        // Version 2.1 has the two files as plugins.
        let file = |kind: &str| {
            let is_plugin = name.starts_with(&format!("mosquitto_{kind}."));
            plugin
                .section
                .get(&format!("plugin_opt_{kind}"))
                .filter(|_| is_plugin)
        };
        if password_file.is_none() && file("password_file").is_some() {
            password_file = file("password_file");
        } else if acl_file.is_none() && file("acl_file").is_some() {
            acl_file = file("acl_file");
        } else if name.starts_with("mosquitto_persist_sqlite.") {
            report.add(
                Level::ToDo,
                &plugin.section.place,
                "plugin",
                super::settings::NO_DATA,
            );
        } else if name.starts_with("mosquitto_sparkplug_aware.") {
            let message = "BifRust does not copy Sparkplug's birth messages to $sparkplug/; a client can do that";
            report.add(Level::ToDo, &plugin.section.place, "plugin", message);
        } else {
            let message = cannot_load(&name);
            report.add(Level::ToDo, &plugin.section.place, "plugin", message);
            other = Some(plugin);
        }
    }
    let is_secured =
        password_file.is_some() || other.is_some() || section.get("psk_file").is_some();
    let by_default = conf.is_local_only || (conf.version == Version::V1 && !is_secured);
    let allowed = own
        .get("listener_allow_anonymous")
        .or_else(|| section.get("allow_anonymous"));
    Security {
        password_file,
        acl_file,
        plugin: other,
        allows_anonymous: allowed.map_or(by_default, |line| line.value == "true"),
    }
}

/// What to do about a plugin that may authenticate clients.
fn cannot_load(name: &str) -> String {
    let advice = if name.starts_with("mosquitto_dynamic_security.") {
        "Convert its clients as docs/getting-started/from-mosquitto.md#dynamic-security shows"
    } else {
        "Add them with `bifrust user add`, or let an HTTP service, JWT or LDAP authenticate the clients"
    };
    format!(
        "BifRust cannot load {}, so the users and rules of this plugin are not imported. {advice}",
        quoted(name)
    )
}

fn report_plugin(
    plugin: &Plugin,
    allowed_anonymous: bool,
    listener: &Listener<'_>,
    report: &mut Report,
) {
    let message = format!(
        "the users of port {} may now do what this plugin refused them",
        listener.port
    );
    report.add(Level::MoreRights, &plugin.section.place, "plugin", message);
    if allowed_anonymous {
        let message = "refuses anonymous clients, because the plugin's rules for them are unknown";
        listener.report(report, Level::ToDo, message);
    }
}
