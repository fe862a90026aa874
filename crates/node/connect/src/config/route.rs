//! The routes of a config.

use std::collections::BTreeMap;
use std::time::Duration;

use bifrust_model::{Topic, TopicFilter};

use super::bridge::{self, Bridge};
use super::section::{Entry, Section};
use super::{KafkaConfig, NAME_RULE, PostgresConfig, http, is_name};
use crate::link::BATCH_MAX;
use crate::topics::Mapping;

const TARGETS: [&str; 4] = ["mqtt", "http", "postgres", "kafka"];
const KEYS: [&str; 11] = [
    "topics",
    "client_id",
    "share",
    "batch_messages",
    "dead_letter_topic",
    "dead_letters",
    "hold_refused_seconds",
    "origin",
    "qos",
    "clean_session",
    "max_age_seconds",
];

const BATCH_MESSAGES: u16 = 1000;

/// Each route has a thread and up to five connections.
const ROUTES_MAX: usize = 200;

/// Each message is compared with the filters of its direction in turn.
const FILTERS_MAX: usize = 1000;

#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) name: String,
    /// That of its session at the source.
    pub(crate) client_id: String,
    /// The same without the name of the process.
    pub(crate) common_id: String,
    /// `$oshare` or `$share`, if several processes run it.
    pub(crate) share: Option<&'static str>,
    /// From the source to the target.
    pub(crate) outward: Vec<Mapping>,
    pub(crate) batch_messages: usize,
    pub(crate) dead_letter_topic: String,
    /// Whether a dead letter without a subscriber may be lost.
    pub(crate) may_discard: bool,
    /// Refused messages become dead letters after this time, even if no other message gets through.
    pub(crate) hold_max: Option<Duration>,
    pub(crate) uses_first_origin: bool,
    pub(crate) has_clean_session: bool,
    pub(crate) age_max: Option<Duration>,
    /// By which it recognises the messages that it has published. All its processes have the same.
    pub(crate) mark: String,
    pub(crate) target: TargetConfig,
}

#[derive(Clone)]
pub(crate) enum TargetConfig {
    Mqtt(Box<Bridge>),
    Http(Box<super::HttpConfig>),
    Postgres(Box<PostgresConfig>),
    Kafka(Box<KafkaConfig>),
}

impl Route {
    pub(crate) fn bridge(&self) -> Option<&Bridge> {
        match &self.target {
            TargetConfig::Mqtt(bridge) => Some(bridge),
            _ => None,
        }
    }

    /// The mappings towards the source.
    pub(crate) fn inward(&self) -> &[Mapping] {
        match &self.target {
            TargetConfig::Mqtt(bridge) => &bridge.inward,
            TargetConfig::Kafka(kafka) => kafka.inward.as_ref().map_or(&[], |it| &it.mappings),
            _ => &[],
        }
    }

    /// Whether it copies the retained messages after each connect. A shared subscription gets none.
    pub(crate) fn copies_retained(&self) -> bool {
        self.share.is_none() && self.bridge().is_some_and(|it| it.resends_retained)
    }

    /// Whether it must not run without the ids of messages, by which its target skips duplicates.
    pub(crate) fn needs_origin(&self) -> bool {
        matches!(&self.target, TargetConfig::Postgres(it) if !it.allows_duplicates)
    }

    /// The client id of the session that keeps its dead letters.
    pub(crate) fn letters_id(&self) -> String {
        format!("{}.letters", self.common_id)
    }

    pub(crate) fn dead_letters_id(&self) -> String {
        format!("{}.dead", self.client_id)
    }

    pub(crate) fn state_id(&self) -> String {
        format!("{}.state", self.client_id)
    }

    pub(crate) fn inward_id(&self) -> String {
        format!("{}.in", self.client_id)
    }

    pub(crate) fn marker_id(&self) -> String {
        format!("{}.start", self.client_id)
    }

    fn reads_dead_letters_of(&self, other: &Self) -> bool {
        let mut filters = self.outward.iter().map(|it| &it.filter);
        filters.any(|it| it.matches(&other.dead_letter_topic))
    }
}

pub(super) fn read_all(file: &Section<'_>, instance: Option<&str>) -> Vec<Route> {
    let example = "a route, such as [routes.archive] with topics = [\"sensors/#\"], and [routes.archive.postgres]";
    let Some(all) = file.section(file.require("routes", example), &[]) else {
        return Vec::new();
    };
    let names = all.keys();
    if !(1..=ROUTES_MAX).contains(&names.len()) {
        file.tell(
            "routes",
            format_args!("needs 1 to {ROUTES_MAX} routes, each in a table [routes.NAME]"),
        );
        return Vec::new();
    }
    let routes: Vec<_> = names
        .into_iter()
        .filter_map(|name| read(&all, name, instance))
        .collect();
    let mut ids = BTreeMap::new();
    for route in &routes {
        let remote = route
            .bridge()
            .map(|it| (it.broker.endpoints[0].url.as_str(), it.client_id.clone()));
        let own = [
            route.client_id.clone(),
            route.dead_letters_id(),
            route.state_id(),
            route.inward_id(),
            route.marker_id(),
        ]
        .map(|id| ("", id));
        if let Some(other) = own
            .into_iter()
            .chain(remote)
            .find_map(|id| ids.insert(id, &route.name))
        {
            all.tell(
                &route.name,
                format_args!(
                    "has a client id of the route {other}; they would disconnect each other"
                ),
            );
        }
        if let Some(why) = bridge::loop_in(route, &routes) {
            all.tell(&route.name, why);
        }
        if let Some(why) = dead_letter_chain(route, &routes) {
            all.tell(&route.name, why);
        }
    }
    routes
}

/// A route waits until its dead letter is accepted, and a full session may refuse it. So routes that read each other's
/// dead letters, or their own, could wait for ever. Every such ring has a route that both reads and is read.
fn dead_letter_chain(route: &Route, all: &[Route]) -> Option<String> {
    all.iter().find(|it| route.reads_dead_letters_of(it))?;
    let reader = all.iter().find(|it| it.reads_dead_letters_of(route))?;
    Some(format!(
        "reads dead letters, so no route may read its own, but a filter of the route {} matches {:?}; set its \
         dead_letter_topic to a topic that no route matches",
        reader.name, route.dead_letter_topic
    ))
}

fn read(all: &Section<'_>, name: &str, instance: Option<&str>) -> Option<Route> {
    if !is_name(name) {
        all.tell(name, format_args!("is no name of a route; {NAME_RULE}"));
    }
    let section = all.section(name, &[&KEYS[..], &TARGETS].concat())?;
    let share = section.word("share", &["$oshare", "$share"]);
    if share.is_some() && instance.is_none() {
        section.tell(
            "share",
            "needs a name for each process; start them with --instance NAME",
        );
    }
    let instance = instance.filter(|_| share.is_some());
    let client_id = client_id(&section).map_or_else(|| format!("connect-{name}"), str::to_owned);
    let [outward, inward] = mappings(&section);
    let batch_messages = section.number("batch_messages", 1..=BATCH_MAX as u16);
    let dead_letter_topic = section.parsed("dead_letter_topic", topic);
    let kinds: Vec<_> = TARGETS
        .into_iter()
        .filter(|kind| section.has(kind))
        .collect();
    let target = match kinds[..] {
        ["mqtt"] => TargetConfig::Mqtt(Bridge::read(&section, name, inward, instance)?.into()),
        ["kafka"] => TargetConfig::Kafka(KafkaConfig::read(&section, inward)?.into()),
        [_] if !inward.is_empty() => {
            return section.check(
                "topics",
                Err("only a route to mqtt or kafka has the direction \"in\""),
            );
        }
        ["http"] => TargetConfig::Http(http::read(&section)?.into()),
        ["postgres"] => TargetConfig::Postgres(PostgresConfig::read(&section)?.into()),
        _ => {
            return section.check(
                "",
                Err(format!(
                    "needs exactly one target: [routes.{name}.mqtt], .http, .postgres or .kafka"
                )),
            );
        }
    };
    // Other brokers see the mark too, so a bridge or a consumer of Kafka takes it from what is unique there.
    let mark = match &target {
        TargetConfig::Mqtt(bridge) => {
            format!("{} {}", bridge.broker.endpoints[0].url, bridge.group)
        }
        TargetConfig::Kafka(kafka) => match &kafka.inward {
            Some(inward) => format!("{client_id} {}", inward.group),
            None => client_id.clone(),
        },
        _ => client_id.clone(),
    };
    let seconds = |key, least| {
        section
            .large_number(key, least..=u32::MAX)
            .map(|it| Duration::from_secs(it.into()))
    };
    let mut batch_messages = batch_messages.unwrap_or(BATCH_MESSAGES);
    if let TargetConfig::Mqtt(bridge) = &target {
        // A stop waits for the batch under way only for some seconds.
        batch_messages = batch_messages.min(bridge.publishes_per_second.unwrap_or(u16::MAX));
    }
    Some(Route {
        name: name.to_owned(),
        may_discard: section.word("dead_letters", &["keep", "discard"]) == Some("discard"),
        hold_max: seconds("hold_refused_seconds", 0),
        uses_first_origin: section.word("origin", &["source", "first"]) == Some("first"),
        has_clean_session: section.switch("clean_session").unwrap_or(false),
        age_max: seconds("max_age_seconds", 1),
        client_id: of_instance(&client_id, '-', instance),
        common_id: client_id,
        share,
        outward,
        batch_messages: batch_messages.into(),
        dead_letter_topic: dead_letter_topic
            .unwrap_or_else(|| format!("$connect/{name}/dead-letters")),
        mark: format!("{:016x}", xxhash_rust::xxh3::xxh3_64(mark.as_bytes())),
        target,
    })
}

/// The name, followed by that of the process if there are several.
pub(super) fn of_instance(name: &str, separator: char, instance: Option<&str>) -> String {
    instance.map_or_else(
        || name.to_owned(),
        |instance| format!("{name}{separator}{instance}"),
    )
}

pub(super) fn client_id<'a>(section: &Section<'a>) -> Option<&'a str> {
    section.parsed("client_id", |id| {
        Some(id).filter(|id| !id.is_empty()).ok_or("is empty")
    })
}

pub(super) fn topic(text: &str) -> Result<String, String> {
    Topic::new(text.into())
        .map(|_| text.to_owned())
        .map_err(|error| error.to_string())
}

/// The mappings from the source, and those towards it.
fn mappings(route: &Section<'_>) -> [Vec<Mapping>; 2] {
    let (mut outward, mut inward) = (Vec::new(), Vec::new());
    let key = route.require("topics", "topics = [\"sensors/#\"]");
    let qos_of_route = route.number("qos", 0..=1);
    for entry in route.list(
        key,
        &[
            "filter",
            "direction",
            "source_prefix",
            "target_prefix",
            "qos",
        ],
    ) {
        let table = match entry {
            Entry::Text(filter) => {
                outward.extend(route.check(key, mapping(filter, "", "", qos_of_route)));
                continue;
            }
            Entry::Table(table) => table,
        };
        let direction = table
            .word("direction", &["out", "in", "both"])
            .unwrap_or("out");
        let prefix = |key| {
            table.parsed(key, |it| {
                if it.contains(['+', '#']) {
                    Err("has a wildcard")
                } else {
                    Ok(it)
                }
            })
        };
        let (source, target) = (
            prefix("source_prefix").unwrap_or_default(),
            prefix("target_prefix").unwrap_or_default(),
        );
        let Some(filter) = table.text(table.require("filter", "filter = \"sensors/#\"")) else {
            continue;
        };
        let qos = table.number("qos", 0..=1).or(qos_of_route);
        let both = mapping(filter, source, target, qos)
            .and_then(|out| Ok((out, mapping(filter, target, source, qos)?)));
        if let Some((out, back)) = table.check("filter", both) {
            outward.extend((direction != "in").then_some(out));
            inward.extend((direction != "out").then_some(back));
        }
    }
    if outward.len().max(inward.len()) > FILTERS_MAX {
        route.tell(
            key,
            format_args!("has more than {FILTERS_MAX} filters; use wildcards, or several routes"),
        );
        return Default::default();
    }
    [outward, inward]
}

fn mapping(filter: &str, from: &str, to: &str, qos: Option<u16>) -> Result<Mapping, String> {
    let whole = format!("{from}{filter}");
    let filter =
        TopicFilter::new(whole.as_str().into()).map_err(|error| format!("{whole:?}: {error}"))?;
    if filter.is_shared() {
        return Err(format!(
            "{whole:?}: leave the group out, and set the route's key share"
        ));
    }
    Ok(Mapping {
        filter,
        from: from.to_owned(),
        to: to.to_owned(),
        is_qos_0: qos == Some(0),
    })
}
