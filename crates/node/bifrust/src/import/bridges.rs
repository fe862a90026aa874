//! Turns Mosquitto's bridges into the routes of `bifrust-connect`, which gets a user for exactly their topics.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use bifrust_model::{DEFAULT_TENANT, Topic, TopicFilter};
use bifrust_providers::{User, hash_password};
use toml::{Table, Value};

use super::conf::{Conf, Line, Section};
use super::files::Files;
use super::listeners::Listener;
use super::report::{Level, Report, quoted};

pub(super) const CONFIG_NAME: &str = "connect.toml";
const PASSWORD_NAME: &str = "connect.password";

/// The limit of AWS IoT for one connection.
const AWS_PUBLISHES_PER_SECOND: i64 = 100;

/// The options that become keys, or say what the connector does anyway.
#[rustfmt::skip]
const CONVERTED: &[&str] = &[
    "connection", "address", "addresses", "topic", "remote_clientid", "clientid", "remote_username", "username",
    "remote_password", "password", "bridge_protocol_version", "try_private", "keepalive_interval", "bridge_cafile",
    "bridge_certfile", "bridge_keyfile", "bridge_tls_use_os_certs", "notifications", "notification_topic",
    "notifications_local_only", "cleansession", "bridge_outgoing_retain",
];

/// The files of the connector.
pub(super) struct Connector {
    pub(super) config: String,
    /// Names and contents.
    pub(super) secrets: Vec<(String, String)>,
    pub(super) routes: usize,
    pub(super) user: User,
}

/// What the routes have produced so far.
#[derive(Default)]
struct Routes {
    toml: String,
    names: BTreeSet<String>,
    secrets: Vec<(String, String)>,
    publish: BTreeSet<String>,
    subscribe: BTreeSet<String>,
}

/// `None` if no bridge can be imported.
pub(super) fn convert(
    conf: &Conf,
    listeners: &[Listener<'_>],
    files: &Files,
    report: &mut Report,
) -> Option<Connector> {
    let mut routes = Routes::default();
    for bridge in &conf.bridges {
        if let Err(why) = routes.add(bridge, files, report) {
            report.add(
                Level::ToDo,
                &bridge.place,
                "connection",
                format!("the bridge is not imported: {why}"),
            );
        }
    }
    let place = &conf
        .bridges
        .first()
        .filter(|_| !routes.names.is_empty())?
        .place;
    let url = listeners.iter().find_map(Listener::plain_url).unwrap_or_else(|| {
        let advice = format!("no listener takes passwords without TLS; set source.url in {CONFIG_NAME}, and what it needs to log in");
        report.add(Level::ToDo, place, "connection", advice);
        "mqtt://127.0.0.1:1883".to_owned()
    });
    let advice = format!(
        "run `bifrust-connect start --config {CONFIG_NAME}` beside the broker; docs/integrating/bridges.md says how"
    );
    report.add(Level::ToDo, place, "connection", advice);
    let (name, password, hash) = credentials()
        .map_err(|error| report.error(place, "connection", error.to_string()))
        .ok()?;
    routes.secrets.push((PASSWORD_NAME.to_owned(), password));
    Some(Connector {
        config: format!(
            "# The bridges of Mosquitto, for bifrust-connect.\n\n\
             [source]\nurl = \"{url}\"\nuser = \"{name}\"\npassword_file = \"{PASSWORD_NAME}\"\n{}",
            routes.toml
        ),
        secrets: routes.secrets,
        routes: routes.names.len(),
        user: User {
            tenant: DEFAULT_TENANT.to_owned(),
            name,
            password: hash,
            scram: None,
            publish: Some(Vec::from_iter(routes.publish)),
            subscribe: Some(Vec::from_iter(routes.subscribe)),
            acl: None,
            bind_client_id: None,
            default_roles_only: false,
        },
    })
}

/// A name, a password and its hash. The name is random too, so that no user or certificate of Mosquitto has it.
fn credentials() -> anyhow::Result<(String, String, String)> {
    let password = format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?);
    let hash = hash_password(password.as_bytes())?;
    Ok((format!("connect-{:08x}", getrandom::u32()?), password, hash))
}

/// The option, which may also have its older name.
fn either<'a>(bridge: &'a Section, name: &str, other: &str) -> Option<&'a Line> {
    bridge.get(name).or_else(|| bridge.get(other))
}

/// The first word of an option's value.
fn word<'a>(bridge: &'a Section, name: &str) -> Option<&'a str> {
    bridge.get(name)?.value.split_ascii_whitespace().next()
}

fn is_off(bridge: &Section, name: &str) -> bool {
    matches!(word(bridge, name), Some("false" | "0"))
}

fn is_on(bridge: &Section, name: &str) -> bool {
    matches!(word(bridge, name), Some("true" | "1"))
}

/// Reports where a route passes on other messages than the bridge did.
fn report_differences(bridge: &Section, topics: &[Pattern<'_>], report: &mut Report) {
    let has = |is_chosen: fn(&Pattern<'_>) -> bool| topics.iter().any(is_chosen);
    let is_v5 = word(bridge, "bridge_protocol_version") == Some("mqttv50");
    let differences = [
        (
            has(|it| it.qos == 2),
            "QoS 2 becomes QoS 1, so a message can arrive twice after a failure",
        ),
        (
            has(|it| it.direction == "both"),
            "if both brokers change a retained topic during an outage, or the other broker changes one and queues nothing for \
             the route (QoS 0, cleansession), the value of BifRust wins (retained_winner); a retained message that came from \
             the other broker may not be sent back when that broker loses its data",
        ),
        (
            has(|it| it.direction == "both") && !is_v5 && is_off(bridge, "try_private"),
            "without try_private, Mosquitto passes a message that the other broker sends back to its own clients a second \
             time, and the route does not; the other broker's changes arrive without RETAIN, so after the next connect the \
             retained value of BifRust wins",
        ),
        (
            true,
            "after each connect, retained messages are copied behind the queued ones, and a deletion that was not queued is \
             not undone; subscribers get fewer repeated retained messages",
        ),
        (
            has(|it| it.direction != "in" && it.qos > 0) && !is_on(bridge, "cleansession"),
            "outgoing messages of QoS 0 on a topic line with a higher QoS also wait while the link is down; set \
             max_age_seconds if they must not arrive late",
        ),
        (
            is_v5
                && !is_on(bridge, "cleansession")
                && has(|it| it.direction != "out" && it.qos > 0),
            "the other broker keeps the route's session, so messages from there arrive after an outage; Mosquitto 2.0 loses \
             them with mqttv50",
        ),
        (
            true,
            "messages wait while the other broker refuses all of them; if it refuses only some, these are discarded unless a \
             session keeps the route's dead letters",
        ),
    ];
    for (_, message) in differences.into_iter().filter(|(applies, _)| *applies) {
        report.add(Level::Differs, &bridge.place, "connection", message);
    }
}

/// Lets `bifrust-connect` check the written config, because only that program knows all its rules. Returns a line for the
/// operator unless the config is right.
pub(super) fn check(config: &Path) -> Option<String> {
    const PROGRAM: &str = "bifrust-connect";
    let beside = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    let program = beside
        .ok()
        .filter(|it| it.is_file())
        .unwrap_or_else(|| PROGRAM.into());
    let Ok(output) = Command::new(program)
        .arg("check")
        .arg("--")
        .arg(config)
        .output()
    else {
        return Some(format!(
            "{PROGRAM} is not installed here; run `{PROGRAM} check {}` where it is",
            config.display()
        ));
    };
    let problems = String::from_utf8_lossy(&output.stderr);
    (!output.status.success()).then(|| {
        format!(
            "{PROGRAM} will not start until you correct this:\n{}",
            problems.trim_end()
        )
    })
}

impl Routes {
    fn add(&mut self, bridge: &Section, files: &Files, report: &mut Report) -> Result<(), String> {
        if bridge.get("bridge_psk").is_some() {
            return Err("bifrust-connect has no TLS with pre-shared keys".to_owned());
        }
        let written = word(bridge, "connection").unwrap_or_default();
        let name = self.free_name(written);
        let topics: Vec<_> = bridge
            .all("topic")
            .iter()
            .map(|line| Pattern::parse(&line.value))
            .collect::<Result<_, _>>()?;
        if topics.is_empty() {
            return Err("it has no topic".to_owned());
        }
        let mut keys = connection(bridge, written, files, report)?;
        if let Some(line) =
            either(bridge, "remote_password", "password").filter(|_| keys.contains_key("user"))
        {
            let file = format!("connect-{name}.password");
            keys.insert("password_file".to_owned(), file.as_str().into());
            self.secrets.push((file, line.value.clone()));
        }
        report_differences(bridge, &topics, report);
        self.add_state(bridge, &mut keys, report);
        let _ = writeln!(self.toml, "\n[routes.{name}]\ndead_letters = \"discard\"");
        if is_on(bridge, "cleansession") {
            self.toml.push_str("clean_session = true\n");
        }
        self.toml.push_str("topics = [\n");
        for topic in topics {
            let local = format!("{}{}", topic.source_prefix, topic.filter);
            self.subscribe
                .extend((topic.direction != "in").then(|| local.clone()));
            self.publish
                .extend((topic.direction != "out").then_some(local));
            let _ = writeln!(self.toml, "    {},", topic.to_toml());
        }
        let _ = write!(self.toml, "]\n\n[routes.{name}.mqtt]\n{keys}");
        self.publish.insert(format!("$connect/{name}/#"));
        self.subscribe
            .insert(format!("$connect/{name}/dead-letters"));
        self.names.insert(name);
        for line in bridge
            .options()
            .filter(|line| !CONVERTED.contains(&&*line.name))
        {
            let (level, advice) = unconverted(&line.name);
            line.report(report, level, advice);
        }
        Ok(())
    }

    /// A valid name of a route that no other has.
    fn free_name(&self, written: &str) -> String {
        let plain = |char: char| {
            if char.is_ascii_alphanumeric() || char == '_' {
                char
            } else {
                '-'
            }
        };
        let name: String = written.chars().take(60).map(plain).collect();
        let numbered = (2..).map(|number| format!("{name}-{number}"));
        let mut all = std::iter::once(name.clone()).chain(numbered);
        all.find(|name| !self.names.contains(name))
            .unwrap_or_default()
    }

    fn add_state(&mut self, bridge: &Section, keys: &mut Table, report: &mut Report) {
        let topic = word(bridge, "notification_topic")
            .filter(|it| !it.starts_with('$') && Topic::new((*it).into()).is_ok());
        if is_off(bridge, "notifications") {
            keys.insert("state_topic".to_owned(), "".into());
        } else if let Some(topic) = topic {
            self.publish.insert(topic.to_owned());
            keys.insert("state_topic".to_owned(), topic.into());
            if !is_on(bridge, "notifications_local_only") {
                keys.insert("remote_state_topic".to_owned(), topic.into());
            }
        } else {
            let message = "its state is in the topic $connect/ROUTE/state of BifRust, and not below $SYS of both brokers";
            report.add(Level::Differs, &bridge.place, "connection", message);
        }
    }
}

/// The keys that say how to reach the other broker.
fn connection(
    bridge: &Section,
    name: &str,
    files: &Files,
    report: &mut Report,
) -> Result<Table, String> {
    let mut keys = Table::new();
    let mut set = |key: &str, value: Value| keys.insert(key.to_owned(), value);
    let has_tls = either(bridge, "bridge_cafile", "bridge_capath").is_some()
        || is_on(bridge, "bridge_tls_use_os_certs");
    let addresses = either(bridge, "address", "addresses").ok_or("it has no address")?;
    if addresses.value.contains(".amazonaws.com") {
        set("publishes_per_second", AWS_PUBLISHES_PER_SECOND.into());
    }
    // Mosquitto lowers its QoS to the other broker's maximum.
    set("accept_qos_0", true.into());
    if is_off(bridge, "bridge_outgoing_retain") {
        set("keep_retain", false.into());
    }
    let addresses = addresses
        .value
        .split_ascii_whitespace()
        .take_while(|word| !word.starts_with('#'));
    set(
        "url",
        addresses
            .map(|address| url(address, has_tls))
            .collect::<Result<Vec<_>, _>>()?
            .into(),
    );
    for (option, key) in [
        ("bridge_cafile", "ca_file"),
        ("bridge_certfile", "cert"),
        ("bridge_keyfile", "key"),
    ] {
        if let Some(line) = bridge.get(option).filter(|_| has_tls) {
            let path = std::path::absolute(files.locate(&line.value))
                .map_err(|error| error.to_string())?;
            if !path.is_file() {
                line.report(
                    report,
                    Level::ToDo,
                    format!("there is no file {path:?}; correct {key} in {CONFIG_NAME}"),
                );
            }
            set(key, path.to_string_lossy().into_owned().into());
        }
    }
    let client_id = either(bridge, "remote_clientid", "clientid").map(|line| line.value.clone());
    let client_id = client_id.unwrap_or_else(|| {
        let id = format!("{}.{name}", bifrust_os::host_name());
        let message = format!(
            "its client id is {}, after this machine; no other site may use the same",
            quoted(&id)
        );
        report.add(Level::Differs, &bridge.place, "connection", message);
        id
    });
    set("client_id", client_id.into());
    if let Some(user) = either(bridge, "remote_username", "username") {
        set("user", user.value.as_str().into());
    }
    if word(bridge, "bridge_protocol_version") != Some("mqttv50") {
        set("version", "3.1.1".into());
        set("bridge_protocol", (!is_off(bridge, "try_private")).into());
        let message = "MQTT 3.1.1 carries neither properties nor a message's id; set version = \"5\" if the other broker has it";
        report.add(Level::Differs, &bridge.place, "connection", message);
    }
    if let Some(seconds) =
        word(bridge, "keepalive_interval").and_then(|word| word.parse::<i64>().ok())
    {
        set("keep_alive_seconds", seconds.clamp(5, 3600).into());
    }
    Ok(keys)
}

/// Mosquitto takes what follows the last colon for the port, also in an IPv6 address.
fn url(address: &str, has_tls: bool) -> Result<String, String> {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "1883"));
    let host = host.trim_matches(['[', ']']);
    let port = port
        .parse::<u16>()
        .ok()
        .filter(|_| !host.is_empty() && !host.contains(['/', '@']));
    let port = port.ok_or_else(|| format!("{} is not HOST:PORT", quoted(address)))?;
    let scheme = if has_tls { "mqtts" } else { "tcp" };
    Ok(if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    })
}

fn unconverted(option: &str) -> (Level, &'static str) {
    match option {
        "bridge_insecure" => (
            Level::ToDo,
            "the other broker's certificate must be issued for the host of its address; otherwise set server_name to the name in it",
        ),
        "bridge_capath" => (
            Level::ToDo,
            "the system's authorities are trusted, unless ca_file names others",
        ),
        "bridge_alpn" => (
            Level::ToDo,
            "the ALPN name is always mqtt; use a port that needs no other",
        ),
        "local_cleansession" => (
            Level::Differs,
            "the route's sessions at both brokers follow cleansession",
        ),
        _ if option.starts_with("local_") => (
            Level::Differs,
            "the connector has its own user and session at BifRust",
        ),
        _ => (
            Level::Differs,
            "a route is always connected, and has no such setting",
        ),
    }
}

/// `topic PATTERN [[[out | in | both] QOS] LOCAL_PREFIX REMOTE_PREFIX]`.
struct Pattern<'a> {
    filter: &'a str,
    direction: &'static str,
    qos: u8,
    source_prefix: &'a str,
    target_prefix: &'a str,
}

impl<'a> Pattern<'a> {
    fn parse(line: &'a str) -> Result<Self, String> {
        let wrong = || format!("{} is not a topic line of Mosquitto", quoted(line));
        // Only the pattern may have spaces, within quotes.
        let (filter, rest) = match line.strip_prefix('"').and_then(|rest| rest.split_once('"')) {
            Some(parts) => parts,
            None => line.split_once([' ', '\t']).unwrap_or((line, "")),
        };
        let mut words = rest
            .split_ascii_whitespace()
            .take_while(|word| !word.starts_with('#'));
        let direction = words.next().unwrap_or("out");
        let direction = ["out", "in", "both"]
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(direction))
            .ok_or_else(wrong)?;
        let qos = words.next().map_or(Some(0), |word| word.parse().ok());
        let qos = qos.filter(|qos| *qos <= 2).ok_or_else(wrong)?;
        let mut prefix = || {
            words
                .next()
                .filter(|word| *word != "\"\"")
                .unwrap_or_default()
        };
        let (source_prefix, target_prefix) = (prefix(), prefix());
        for prefix in [source_prefix, target_prefix] {
            let whole =
                TopicFilter::new(format!("{prefix}{filter}").into()).map_err(|_| wrong())?;
            if whole.is_shared() || prefix.contains(['+', '#']) {
                return Err(wrong());
            }
        }
        Ok(Self {
            filter,
            direction,
            qos,
            source_prefix,
            target_prefix,
        })
    }

    fn to_toml(&self) -> String {
        let keys = [
            ("direction", self.direction),
            ("source_prefix", self.source_prefix),
            ("target_prefix", self.target_prefix),
        ];
        let keys = keys.iter().filter(|(_, value)| !value.is_empty());
        let keys: Vec<_> = keys
            .map(|(key, value)| format!(", {key} = {}", Value::from(*value)))
            .collect();
        format!(
            "{{ filter = {}{}, qos = {} }}",
            Value::from(self.filter),
            keys.concat(),
            self.qos.min(1)
        )
    }
}
