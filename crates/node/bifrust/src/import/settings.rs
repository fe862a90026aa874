//! Converts limits, expiry, `$SYS` topics and the log level.

use std::fmt::{Display, Write as _};

use bifrust_model::DEFAULT_TENANT;

use super::conf::{Conf, Line, Section};
use super::listeners::{CONNECTIONS_MAX, Listener};
use super::report::{Level, Report};
use super::{USERS_NAME, Version};

/// Switches off the two listeners that BifRust opens by default.
pub(super) const NO_DEFAULT_LISTENERS: &str = "[listen]\ntcp = \"off\"\nws = \"off\"\n";
pub(super) const NO_DATA: &str = "persistent sessions and retained messages are not imported. Clients must subscribe again; a \
                                  bridge from Mosquitto to BifRust copies the retained messages";

const API_PORT: u16 = 8091;
/// The largest message that BifRust stores, in bytes.
const STORED_BYTES_MAX: u64 = 16 << 20;
/// Bytes that a packet may have besides a payload of `message_size_limit`.
const HEADER_BYTES: u64 = 1024;
/// The default of `max_inflight_messages`.
const IN_FLIGHT: u64 = 20;
/// The session expiry that means "never".
const NEVER: u64 = u32::MAX as u64;

struct Writer<'a> {
    text: String,
    global: &'a Section,
    report: &'a mut Report,
}

/// The config file without its listeners.
pub(super) fn convert(conf: &Conf, listeners: &[Listener<'_>], report: &mut Report) -> String {
    let text = format!(
        "# Written by `bifrust import mosquitto`. `bifrust config keys` lists all keys.\n\n\
         [auth]\nfile = \"{USERS_NAME}\"\n\n# The listeners are at the end of this file.\n{NO_DEFAULT_LISTENERS}"
    );
    let mut writer = Writer {
        text,
        global: &conf.global,
        report,
    };
    writer.node(listeners);
    writer.text.push_str(
        "\n[settings]\n# Like Mosquitto: keep the connection after a forbidden publish, and accept any payload and long topics.\n\
         ForbiddenPublishV3 = \"ack\"\nPayloadFormatValidationEnabled = false\n\
         MaxTopicLength = 16384\nMaxTopicLevelLength = 16384\n",
    );
    writer.packet_size(conf.version);
    writer.sessions();
    writer.of_listeners(listeners);
    writer.text
}

impl Writer<'_> {
    fn section(&mut self, name: &str) {
        let _ = writeln!(self.text, "\n[{name}]");
    }

    fn set(&mut self, key: &str, value: impl Display) {
        let _ = writeln!(self.text, "{key} = {value}");
    }

    /// Sets a key to the allowed value that is nearest to the option's, and reports if they differ.
    fn set_within(&mut self, key: &str, line: &Line, value: u64, (min, max): (u64, u64)) {
        let nearest = value.clamp(min, max);
        if nearest != value {
            line.report(
                self.report,
                Level::Differs,
                format!("imported as {key} = {nearest}, the nearest allowed value"),
            );
        }
        self.set(key, nearest);
    }

    fn node(&mut self, listeners: &[Listener<'_>]) {
        let global = self.global;
        if let Some(listener) = listeners.iter().find(|listener| listener.port == API_PORT) {
            self.section("api");
            self.set("address", "\"off\"");
            listener.report(
                self.report,
                Level::ToDo,
                "the management API is off because it uses this port too; set api.address",
            );
        }
        let types = global.all("log_type");
        let only = |wanted: &[&str]| {
            !types.is_empty() && types.iter().all(|line| wanted.contains(&&line.value[..]))
        };
        if only(&["none", "error", "warning"]) {
            self.section("log");
            self.set(
                "level",
                if only(&["none", "error"]) {
                    "\"error\""
                } else {
                    "\"warn\""
                },
            );
        } else if let Some(line) = types
            .iter()
            .find(|it| ["all", "debug", "subscribe", "unsubscribe"].contains(&&it.value[..]))
        {
            line.report(
                self.report,
                Level::Differs,
                "packets are not logged; `bifrust trace` shows those of one client or topic",
            );
        }
        if let Some(line) = global.get("global_max_connections")
            && let Some(max) = line.limit()
        {
            self.section("limits");
            self.set_within("max_connections", line, max, (1, CONNECTIONS_MAX));
            line.report(
                self.report,
                Level::Differs,
                "imported as limits.max_connections, which applies to each listener",
            );
        }
        let interval = global.get("sys_interval");
        if interval.is_none_or(|line| line.limit().is_some()) {
            self.section("sys");
            self.set("tenant", format!("\"{DEFAULT_TENANT}\""));
            if let Some(line) = interval {
                self.set_within(
                    "interval_seconds",
                    line,
                    line.limit().unwrap_or(1),
                    (1, 3600),
                );
            }
            let message = "$SYS/broker/ has only version, uptime, clients/connected, messages/received and messages/sent; \
                           all other figures are at /metrics on the API port";
            self.report.add(
                Level::Differs,
                interval.map_or(&global.place, |line| &line.place),
                "",
                message,
            );
        }
    }

    fn packet_size(&mut self, version: Version) {
        let limit = |name| {
            self.global
                .get(name)
                .and_then(|line| Some((line.limit()?, line)))
        };
        let payload = limit("message_size_limit").map(|(bytes, line)| (bytes + HEADER_BYTES, line));
        let smallest = limit("max_packet_size")
            .into_iter()
            .chain(payload)
            .min_by_key(|(bytes, _)| *bytes);
        let Some((bytes, line)) = smallest else {
            let bytes = if version == Version::V2_1 {
                2_000_000
            } else {
                STORED_BYTES_MAX
            };
            if version != Version::V2_1 {
                let message = "sets no max_packet_size; packets are now limited to 16 MiB by settings.MaxUserPayloadBytes";
                self.report
                    .add(Level::Differs, &self.global.place, "", message);
            }
            self.set("MaxUserPayloadBytes", bytes);
            return self.set("MaxLastWillBytes", bytes);
        };
        if line.name == "message_size_limit" {
            let message = format!(
                "BifRust limits whole packets, here to {bytes} bytes, and disconnects clients that send larger ones"
            );
            line.report(self.report, Level::Differs, message);
        }
        if bytes > STORED_BYTES_MAX {
            line.report(
                self.report,
                Level::Differs,
                "messages above 16 MiB are neither retained nor queued for persistent sessions",
            );
        }
        self.set_within("MaxUserPayloadBytes", line, bytes, (1024, 256 << 20));
        self.set("MaxLastWillBytes", bytes.min(STORED_BYTES_MAX));
    }

    fn sessions(&mut self) {
        let global = self.global;
        let expiry = global
            .get("persistent_client_expiration")
            .map_or(NEVER, |line| {
                seconds(&line.value).unwrap_or_else(|| {
                    self.report.error(
                        &line.place,
                        &line.name,
                        "expected a number and one of s, h, d, w, m and y, such as 14d",
                    );
                    NEVER
                })
            });
        if let Some(line) = global.get("persistent_client_expiration") {
            let message = "also limits the session expiry that clients of MQTT 5 ask for, and CONNACK tells them so";
            line.report(self.report, Level::Differs, message);
        }
        if expiry == NEVER {
            self.text.push_str("# Sessions of MQTT 3 never expire, and those of MQTT 5 when their client says so.\n");
        }
        self.set("V3SessionExpirySeconds", expiry);
        self.set("MaxSessionExpirySeconds", expiry);
        let in_flight = global
            .get("max_inflight_messages")
            .map(|line| line.limit().unwrap_or(65_535));
        if let Some((in_flight, line)) = in_flight.zip(global.get("max_inflight_messages")) {
            self.set("MaxInflight", in_flight);
            let message = "applies only to clients without Receive Maximum; the others get as many messages as it allows, \
                           and all may send as many as settings.ReceivingMaximum says";
            line.report(self.report, Level::Differs, message);
        }
        // Mosquitto does not count the messages in flight as queued.
        let queues = [
            (
                "max_queued_messages",
                "SessionInboxSize",
                in_flight.unwrap_or(IN_FLIGHT),
                (1, 2_000_000_000),
            ),
            (
                "max_queued_bytes",
                "SessionInboxBytes",
                0,
                (64 << 10, 1 << 50),
            ),
        ];
        for (name, key, more, range) in queues {
            if let Some(line) = global.get(name) {
                self.set_within(
                    key,
                    line,
                    line.limit().map_or(u64::MAX, |limit| limit + more),
                    range,
                );
                let message = "a client without a persistent session is disconnected if a QoS 1 or 2 message finds its queue full";
                line.report(self.report, Level::Differs, message);
            }
        }
        if let Some(line) = global.get("max_keepalive") {
            self.set("MaxKeepAliveSeconds", line.limit().unwrap_or(0));
            if line
                .limit()
                .is_some_and(|seconds| seconds < u16::MAX.into())
            {
                line.report(
                    self.report,
                    Level::Differs,
                    "applies only to MQTT 5; older clients keep their own keep alive",
                );
            }
        }
        for (name, key) in [
            ("queue_qos0_messages", "QoS0OfflineQueue"),
            ("retain_available", "RetainEnabled"),
        ] {
            if let Some(line) = global.get(name) {
                self.set(key, &line.value);
            }
        }
        match global.with("persistence", "true") {
            Some(line) => line.report(self.report, Level::ToDo, NO_DATA),
            None => {
                let message = "has no persistence, but BifRust always keeps persistent sessions and retained messages on disk";
                self.report.add(Level::Differs, &global.place, "", message);
            }
        }
    }

    /// Options that Mosquitto has for each listener, and BifRust for each tenant.
    fn of_listeners(&mut self, listeners: &[Listener<'_>]) {
        for (name, key, default) in [
            ("max_qos", "MaximumQoS", 2),
            ("max_topic_alias", "MaxTopicAlias", 10),
        ] {
            if let Some(highest) =
                self.highest(listeners, name, default, |line| line.limit().unwrap_or(0))
            {
                self.set(key, highest);
            }
        }
        for level in ['3', '4', '5'] {
            if self.highest(listeners, "accept_protocol_versions", true, |line| {
                line.value.contains(level)
            }) == Some(false)
            {
                self.set(&format!("MQTT{level}Enabled"), false);
            }
        }
    }

    /// The highest value that an option has on any listener; `None` if no listener sets it.
    fn highest<T: Ord + Copy>(
        &mut self,
        listeners: &[Listener<'_>],
        name: &str,
        default: T,
        value: impl Fn(&Line) -> T,
    ) -> Option<T> {
        let lines = listeners.iter().map(|listener| listener.section.get(name));
        let highest = lines
            .clone()
            .map(|line| line.map_or(default, &value))
            .max()?;
        for line in lines.clone().flatten().filter(|line| value(line) < highest) {
            line.report(
                self.report,
                Level::Differs,
                "BifRust has one value for all listeners, so the most permissive one applies",
            );
        }
        lines.flatten().next().map(|_| highest)
    }
}

/// Parses a duration such as `14d`.
fn seconds(text: &str) -> Option<u64> {
    const DAY: u64 = 86_400;
    let word = text.split_ascii_whitespace().next()?;
    let units = [
        ('s', 1),
        ('h', 3600),
        ('d', DAY),
        ('w', 7 * DAY),
        ('m', 30 * DAY),
        ('y', 365 * DAY),
    ];
    let (count, unit) = units
        .iter()
        .find_map(|(letter, unit)| Some((word.strip_suffix(*letter)?, *unit)))?;
    let count = count.parse::<u64>().ok().filter(|count| *count > 0)?;
    Some(count.saturating_mul(unit).min(NEVER))
}
