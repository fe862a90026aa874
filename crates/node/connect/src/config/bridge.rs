//! A route to another broker.

use std::time::Duration;

use bifrust_mqtt_codec::Version;

use super::broker::{self, Broker};
use super::route::{Route, client_id, of_instance, topic};
use super::section::Section;
use crate::topics::{Mapping, overlap};

const KEYS: [&str; 10] = [
    "client_id",
    "version",
    "bridge_protocol",
    "state_topic",
    "remote_state_topic",
    "accept_qos_0",
    "publishes_per_second",
    "keep_retain",
    "resend_retained",
    "retained_winner",
];

#[derive(Clone)]
pub(crate) struct Bridge {
    pub(crate) broker: Broker,
    /// That of its session at the other broker.
    pub(crate) client_id: String,
    /// The same without the name of the process.
    pub(crate) group: String,
    /// From the other broker to the source.
    pub(crate) inward: Vec<Mapping>,
    /// The retained topics that say whether the bridge is connected: at the source, and at the other broker.
    pub(crate) state_topic: Option<String>,
    pub(crate) remote_state_topic: Option<String>,
    pub(crate) publishes_per_second: Option<u16>,
    /// Whether messages to the other broker keep their RETAIN flag.
    pub(crate) keeps_retain: bool,
    /// Whether retained messages are copied after each connect, rather than only for a new subscription.
    pub(crate) resends_retained: bool,
    /// Whether the source's retained message stays if the order of two is unknown.
    pub(crate) source_wins: bool,
}

impl Bridge {
    pub(super) fn read(
        route: &Section<'_>,
        name: &str,
        inward: Vec<Mapping>,
        instance: Option<&str>,
    ) -> Option<Self> {
        let section = route.section("mqtt", &[&broker::KEYS[..], &KEYS].concat())?;
        // It has no default, because all sites that run the same route would disconnect each other.
        section.require(
            "client_id",
            "client_id = \"NAME\", with a name that no other client of that broker has",
        );
        let group = client_id(&section);
        if instance.is_some() && group.is_some_and(|id| id.contains(['/', '+', '#'])) {
            section.tell(
                "client_id",
                "is also the name of the shared group, which cannot have /, + or #",
            );
        }
        let is_v3 = section.word("version", &["5", "3.1.1"]) == Some("3.1.1");
        let is_bridge = section.switch("bridge_protocol").unwrap_or(true) && is_v3;
        if is_v3 && section.has("password_file") {
            section.require(
                "user",
                "user = \"NAME\", because MQTT 3.1.1 has no password without one",
            );
        }
        let state = |key, default: Option<String>| {
            let given = section.parsed(key, |text| {
                if text.is_empty() {
                    Ok(None)
                } else {
                    topic(text).map(Some)
                }
            });
            given
                .unwrap_or(default)
                .map(|topic| of_instance(&topic, '/', instance))
        };
        let state_topic = state("state_topic", Some(format!("$connect/{name}/state")));
        let remote_state_topic = state("remote_state_topic", None);
        let version = if is_v3 { Version::V311 } else { Version::V5 };
        let publishes_per_second = section.number("publishes_per_second", 1..=u16::MAX);
        Some(Self {
            publishes_per_second,
            keeps_retain: section.switch("keep_retain").unwrap_or(true),
            resends_retained: section.switch("resend_retained").unwrap_or(true),
            source_wins: section.word("retained_winner", &["source", "target"]) != Some("target"),
            broker: Broker {
                version,
                is_bridge,
                accepts_qos_0: section.switch("accept_qos_0").unwrap_or(false),
                publish_interval: publishes_per_second.map_or(Duration::ZERO, |rate| {
                    Duration::from_secs(1) / u32::from(rate)
                }),
                ..Broker::read(&section)?
            },
            client_id: of_instance(group?, '-', instance),
            group: group?.to_owned(),
            inward,
            state_topic,
            remote_state_topic,
        })
    }
}

/// Why messages that `route` publishes could circle. MQTT 3 carries no mark, so there only the connection that has
/// published a message can recognise it.
pub(super) fn loop_in(route: &Route, all: &[Route]) -> Option<String> {
    let bridge = route.bridge()?;
    all.iter().find_map(|other| {
        let back = other.bridge().filter(|it| it.broker.endpoints[0].url == bridge.broker.endpoints[0].url)?;
        let has_marks = [bridge, back].iter().all(|it| it.broker.version == Version::V5);
        let is_held_back = other.name == route.name && route.share.is_none();
        if has_marks || is_held_back {
            return None;
        }
        let mut produced = route.outward.iter().map(Mapping::produced);
        let returns = |it: &&Mapping| route.outward.iter().any(|out| overlap(&it.produced(), out.filter.as_str()));
        let returning: Vec<_> = back.inward.iter().filter(returns).collect();
        let filter = produced.find(|out| returning.iter().any(|it| overlap(out, it.filter.as_str())))?;
        Some(format!(
            "messages to {filter:?} would circle, because the route {} brings them back over MQTT 3.1.1; use version \"5\", \
             other topics for each direction, or one route without share",
            other.name
        ))
    })
}
