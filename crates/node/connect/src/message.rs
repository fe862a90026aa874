//! A message that a broker has delivered and that is not acknowledged yet.

pub(crate) mod json;

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use bifrust_mqtt_codec::origin::NAMES;
use bifrust_mqtt_codec::{
    ForwardProperties, ForwardProperty, PacketId, Publish, Qos, user_property_bytes,
};
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;

/// The user property by which a route recognises a message that it has published itself.
pub(crate) const VIA: &str = "bifrust-via";

/// The ordinary user properties that carry the origin at the first broker to the next ones.
pub(crate) const FIRST_ID: &str = "bifrust-first-id";
const FIRST_NAMES: [&str; 4] = [
    FIRST_ID,
    "bifrust-first-time",
    "bifrust-first-client-id",
    "bifrust-first-user",
];

/// A longer first id is ignored. Any publisher can send one, and it becomes the key of an index.
const FIRST_ID_BYTES_MAX: usize = 128;

/// Memory of a message besides its bytes.
const OVERHEAD_BYTES: usize = 384;

#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// The topic at the broker that delivered it.
    pub(crate) topic: ByteString,
    pub(crate) payload: Bytes,
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
    pub(crate) expires: Option<Instant>,
    pub(crate) received: Instant,
    /// Whether a broker of MQTT 3 has sent back what the route had published.
    pub(crate) is_echo: bool,
    /// The forwarded properties in their encoded form.
    pub(crate) properties: Bytes,
    /// Whether the broker adds origins. Otherwise a publisher has written whatever looks like one.
    pub(crate) has_origin: bool,
    index: Index,
    /// Why the packet could not be decoded. The payload is then its whole body.
    pub(crate) flaw: Option<String>,
    /// The number of the connection that delivered it, and its identifier there; `None` if it needs no acknowledgement.
    pub(crate) receipt: Option<(u64, PacketId)>,
}

/// Where a message comes from, as far as the broker says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin<'a> {
    /// The id at the first broker if a bridge has passed it on, otherwise that at this one.
    pub(crate) id: Option<&'a str>,
    pub(crate) time: Option<&'a str>,
    pub(crate) client_id: Option<&'a str>,
    pub(crate) user: Option<&'a str>,
}

/// What one pass over the properties has found. Each pass checks all their texts, which is a large part of a message's cost.
#[derive(Clone, Debug, Default)]
struct Index {
    /// Where the values of [`Origin`] are, in the order of its fields.
    origin: [Option<Range<u32>>; 4],
    /// Whether there are other properties than those of the origin.
    has_own: bool,
    /// Whether the id is from the first broker, and the time is not.
    is_mixed: bool,
}

impl Index {
    fn of(properties: &[u8], has_origin: bool) -> Self {
        let (mut index, mut first_id) = (Self::default(), None);
        let range = |value| range_in(properties, value);
        for property in user_property_bytes(properties) {
            let Some((name, value)) = property else {
                index.has_own = true;
                continue;
            };
            let at = NAMES.iter().position(|it| it.as_bytes() == name);
            index.has_own |= at.is_none();
            if let Some(at) = at.filter(|_| has_origin) {
                index.origin[at].get_or_insert_with(|| range(value));
            } else if name == FIRST_ID.as_bytes() && is_first_id(value) {
                first_id.get_or_insert_with(|| range(value));
            }
        }
        index.is_mixed = first_id.is_some();
        index.origin[0] = first_id.or_else(|| index.origin[0].take());
        index
    }
}

impl Origin<'_> {
    pub(crate) fn system_time(&self) -> Option<SystemTime> {
        bifrust_text::time::parse(self.time?).ok()
    }
}

impl Message {
    pub(crate) fn new(publish: Publish, connection: u64, has_origin: bool, now: Instant) -> Self {
        let lifetime = publish.properties.message_expiry;
        Self {
            topic: publish.topic,
            payload: publish.payload,
            qos: publish.qos,
            retain: publish.retain,
            expires: lifetime.map(|seconds| now + Duration::from_secs(seconds.into())),
            received: now,
            is_echo: false,
            index: Index::of(&publish.properties.forward, has_origin),
            properties: publish.properties.forward,
            has_origin,
            flaw: None,
            receipt: publish.packet_id.map(|id| (connection, id)),
        }
    }

    /// Frees all that its acknowledgement does not need.
    pub(crate) fn shrink(&mut self) {
        (self.topic, self.payload, self.properties, self.index) = Default::default();
    }

    /// Its memory in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.topic.len() + self.payload.len() + self.properties.len() + OVERHEAD_BYTES
    }

    /// The value of the first of its own user properties with this name.
    pub(crate) fn user_property(&self, name: &str) -> Option<&str> {
        let mut all = self.own_user_properties();
        all.find_map(|(found, value)| (found == name).then_some(value))
    }

    /// Removes the user properties that `is_removed` selects by name and value.
    pub(crate) fn remove_user_properties(&mut self, is_removed: impl Fn(&str, &str) -> bool) {
        let mut kept = BytesMut::new();
        for property in ForwardProperties::new(&self.properties) {
            if !matches!(property, ForwardProperty::UserProperty(name, value) if is_removed(name, value))
            {
                let _ = property.encode(&mut kept); // It was decoded, so it is valid.
            }
        }
        self.index = Index::of(&kept, self.has_origin);
        self.properties = kept.freeze();
    }

    fn own_user_properties(&self) -> impl Iterator<Item = (&str, &str)> {
        self.own_properties().filter_map(|property| match property {
            ForwardProperty::UserProperty(name, value) => Some((name, value)),
            _ => None,
        })
    }

    /// The marks of the routes that have published it.
    pub(crate) fn marks(&self) -> impl Iterator<Item = &str> {
        self.own_user_properties()
            .filter_map(|(name, mark)| (name == VIA).then_some(mark))
    }

    /// Whether the route with this mark has published it.
    pub(crate) fn has_passed(&self, mark: &str) -> bool {
        self.marks().any(|it| it == mark)
    }

    /// Removes its first origin, unless the broker names one of these users as its publisher.
    pub(crate) fn keep_first_origin_from(&mut self, users: &[String]) {
        let is_trusted = |user| users.iter().any(|it| it == user);
        if !self.own_properties().any(|it| is_first_origin(&it))
            || self.origin().user.is_some_and(is_trusted)
        {
            return;
        }
        self.remove_user_properties(|name, _| FIRST_NAMES.contains(&name));
    }

    /// Makes [`Self::origin`] give the time, client id and user of the first origin, if the message has one. Call it after
    /// [`Self::keep_first_origin_from`], which needs the user at the source.
    pub(crate) fn use_first_origin(&mut self) {
        let mut first = [None; 4];
        for (name, value) in self.own_user_properties() {
            if let Some(at) = FIRST_NAMES.iter().position(|it| *it == name) {
                first[at].get_or_insert(value);
            }
        }
        let [id, time, client_id, user] = first;
        if !id.map(str::as_bytes).is_some_and(is_first_id) {
            return;
        }
        // Targets get the text unchanged, and expect the form in which the broker writes times.
        let time = time.filter(|it| bifrust_text::time::is_plain_utc(it));
        let [time, client_id, user] = [time, client_id, user]
            .map(|value| Some(range_in(&self.properties, value?.as_bytes())));
        self.index.is_mixed = time.is_none();
        let [id, time_at_source, ..] = self.index.origin.clone();
        // A publisher without a user must not get the bridge's user, but any time is better than none.
        self.index.origin = [id, time.or(time_at_source), client_id, user];
    }

    /// Whether one broker has made both the id and the time of its origin. Otherwise a bridge that repeats the message
    /// gives it another time.
    pub(crate) fn has_time_of_id(&self) -> bool {
        !self.index.is_mixed && self.index.origin[1].is_some()
    }

    pub(crate) fn origin(&self) -> Origin<'_> {
        let [id, time, client_id, user] = self.index.origin.clone().map(|range| {
            let Range { start, end } = range?;
            str::from_utf8(&self.properties[start as usize..end as usize]).ok()
        });
        Origin {
            id,
            time,
            client_id,
            user,
        }
    }

    /// Its properties without those of the origin.
    pub(crate) fn own_properties(&self) -> impl Iterator<Item = ForwardProperty<'_>> {
        let is_origin = |it: &ForwardProperty<'_>| matches!(it, ForwardProperty::UserProperty(name, _) if NAMES.contains(name));
        let properties = if self.index.has_own {
            &self.properties[..]
        } else {
            &[]
        };
        ForwardProperties::new(properties).filter(move |it| !is_origin(it))
    }

    /// Appends the properties with which the route with this mark publishes it: its own as far as `is_kept`, and its
    /// origin unless it has a first one.
    pub(crate) fn pass_on(
        &self,
        mark: &str,
        is_kept: impl Fn(&ForwardProperty<'_>) -> bool,
        out: &mut BytesMut,
    ) {
        let has_first = self.own_user_properties().any(|(name, _)| name == FIRST_ID);
        let is_kept = |it: &ForwardProperty<'_>| is_kept(it) && (has_first || !is_first_origin(it));
        for property in self.own_properties().filter(is_kept) {
            let _ = property.encode(out); // It was decoded, so it is valid.
        }
        if self.has_origin && !has_first {
            let Origin {
                id,
                time,
                client_id,
                user,
            } = self.origin();
            for (name, value) in FIRST_NAMES.into_iter().zip([id, time, client_id, user]) {
                value.inspect(|value| add_user_property(out, name, value));
            }
        }
        add_user_property(out, VIA, mark);
    }
}

/// Where `value`, a slice of `properties`, is in them.
fn range_in(properties: &[u8], value: &[u8]) -> Range<u32> {
    let start = value.as_ptr().addr() - properties.as_ptr().addr();
    start as u32..(start + value.len()) as u32
}

fn is_first_id(value: &[u8]) -> bool {
    (1..=FIRST_ID_BYTES_MAX).contains(&value.len())
}

fn is_first_origin(property: &ForwardProperty<'_>) -> bool {
    matches!(property, ForwardProperty::UserProperty(name, _) if FIRST_NAMES.contains(name))
}

/// Appends a user property, unless its value is too long for one or has U+0000.
pub(crate) fn add_user_property(out: &mut BytesMut, name: &str, value: &str) {
    let _ = ForwardProperty::UserProperty(name, value).encode(out); // as said above
}

#[cfg(test)]
pub(crate) mod tests {
    use bifrust_mqtt_codec::origin::{CLIENT_ID, ID, TIME, USER};

    use super::*;

    pub(crate) fn message(topic: &str, user_properties: &[(&str, &str)]) -> Message {
        let mut properties = BytesMut::new();
        for (name, value) in user_properties {
            add_user_property(&mut properties, name, value);
        }
        Message {
            topic: topic.into(),
            payload: Bytes::new(),
            qos: Qos::AtLeastOnce,
            retain: false,
            expires: None,
            received: Instant::now(),
            is_echo: false,
            index: Index::of(&properties, true),
            properties: properties.freeze(),
            has_origin: true,
            flaw: None,
            receipt: None,
        }
    }

    fn passed_on(before: &Message, mark: &str, origin: &[(&str, &str)]) -> Message {
        let mut properties = BytesMut::from(&message("t", origin).properties[..]);
        before.pass_on(mark, |_| true, &mut properties);
        Message {
            index: Index::of(&properties, true),
            properties: properties.freeze(),
            ..message("t", &[])
        }
    }

    #[test]
    fn the_first_id_survives_two_bridges_and_each_broker_names_its_own_publisher() {
        let at_edge = message("t", &[(ID, "1"), (CLIENT_ID, "device"), ("unit", "K")]);
        let in_region = passed_on(&at_edge, "a", &[(ID, "2"), (CLIENT_ID, "edge")]);
        let in_cloud = passed_on(&in_region, "b", &[(ID, "3"), (CLIENT_ID, "region")]);
        let origin = in_cloud.origin();
        assert_eq!((origin.id, origin.client_id), (Some("1"), Some("region")));
        let all: Vec<_> = in_cloud.own_user_properties().collect();
        let first_client = ("bifrust-first-client-id", "device");
        assert_eq!(
            all,
            [
                ("unit", "K"),
                (FIRST_ID, "1"),
                first_client,
                (VIA, "a"),
                (VIA, "b")
            ]
        );
        assert!(in_cloud.has_passed("a") && !in_region.has_passed("b"));
    }

    #[test]
    fn only_the_users_of_bridges_can_name_a_first_origin() {
        let first_user = "bifrust-first-user";
        let passed = |user, claims: &[_]| {
            let mut sent = message("t", &[&[(ID, "2"), (USER, user)], claims].concat());
            sent.keep_first_origin_from(&["bridge".to_owned()]);
            let next = passed_on(&sent, "a", &[]);
            let values: Vec<_> = next.own_user_properties().map(|(_, value)| value).collect();
            values.join(" ")
        };
        let claims = [(FIRST_ID, "1"), (first_user, "boss")];
        assert_eq!(passed("bridge", &claims), "1 boss a");
        assert_eq!(passed("alice", &claims), "2 alice a");
        assert_eq!(passed("bridge", &claims[1..]), "2 bridge a");
    }

    #[test]
    fn a_trusted_first_origin_replaces_that_of_the_source() {
        const EARLY: &str = "2026-01-31T12:00:00.000Z";
        const LATE: &str = "2026-02-01T08:00:00.000Z";
        let origin = |user, claims: &[_]| {
            let at_source = [(ID, "2"), (TIME, LATE), (CLIENT_ID, "edge"), (USER, user)];
            let mut sent = message("t", &[&at_source, claims].concat());
            sent.keep_first_origin_from(&["bridge".to_owned()]);
            sent.use_first_origin();
            let it = sent.origin();
            [it.id, it.time, it.client_id, it.user].map(|it| it.unwrap_or("-").to_owned())
        };
        let [id, time, client_id, user] = FIRST_NAMES;
        let all = [(id, "1"), (time, EARLY), (client_id, "d"), (user, "u")];
        assert_eq!(origin("bridge", &all), ["1", EARLY, "d", "u"]);
        assert_eq!(origin("bridge", &all[..3]), ["1", EARLY, "d", "-"]);
        assert_eq!(origin("alice", &all), ["2", LATE, "edge", "alice"]);
        assert_eq!(origin("bridge", &all[1..]), ["2", LATE, "edge", "bridge"]);
        for wrong_time in ["noon", "2026-01-31", "2026-01-31T12Z"] {
            let claims = [(id, "1"), (time, wrong_time), (client_id, "d")];
            assert_eq!(origin("bridge", &claims), ["1", LATE, "d", "-"]);
        }
    }

    #[test]
    fn an_origin_counts_only_if_the_broker_adds_them() {
        let long = "x".repeat(FIRST_ID_BYTES_MAX + 1);
        let sent = message("t", &[(ID, "1"), (USER, "root"), (FIRST_ID, &long)]);
        let forged = Message {
            has_origin: false,
            index: Index::of(&sent.properties, false),
            ..sent
        };
        assert_eq!(forged.origin(), Origin::default());
        assert_eq!(passed_on(&forged, "a", &[]).origin(), Origin::default());
    }
}
