//! The packets of the simulated clients as MQTT bytes.

use std::num::NonZeroU16;

use bifrust_mqtt_codec::{
    self as codec, Ack, Packet, PacketId, Qos, RetainHandling, Subscribe, Subscription,
    SubscriptionOptions, Unsubscribe, UserProperties, Version,
};
use bytes::{Bytes, BytesMut};

use super::{
    Connect, Delivery, Filter, PLACES, Publish, Published, STATUS, ToBroker, ToClient, User, WILLS,
    retains_status,
};
use crate::auth::PASSWORD;
use crate::brokers::{is_transient, version};

/// Messages that an MQTT 5 client accepts before it acknowledges one.
const RECEIVE_MAX: u16 = 4;

/// The last level of the topics that no client may publish to. The filters of subscribers match them.
pub(crate) const FORBIDDEN_LEVEL: &str = "secret";

/// The last levels of the topics with retained messages. Simulated ranges are split at `state`, which is between them.
const PLACE_LEVELS: [&str; PLACES as usize] = [
    "area", "cost", "mode", "size", "time", "unit", "user", "zone",
];

/// The packet identifier of SUBSCRIBE and UNSUBSCRIBE. Publishes take the lowest free ones.
const REQUEST_ID: u16 = u16::MAX;

impl ToBroker {
    /// Appends the packet, which a client sends on the connection with this number.
    pub(crate) fn encode(self, client: u8, connection: u32, out: &mut BytesMut) {
        let ack = |id| Ack::success(packet_id(id));
        let packet = match self {
            Self::Connect(connect) => connect_packet(connect, client, connection),
            Self::Publish(publish) => publish_packet(publish),
            Self::Pubrel(id) => Packet::Pubrel(ack(id)),
            Self::Puback(id) => Packet::Puback(ack(id)),
            Self::Pubrec(id) => Packet::Pubrec(ack(id)),
            Self::Pubcomp(id) => Packet::Pubcomp(ack(id)),
            Self::Subscribe {
                filter,
                wants_retained,
            } => subscribe_packet(client, filter, wants_retained),
            Self::Unsubscribe(filter) => Packet::Unsubscribe(Unsubscribe {
                packet_id: packet_id(REQUEST_ID),
                filters: vec![filter_text(filter).into()],
                user_properties: UserProperties::default(),
            }),
            Self::Disconnect => Packet::Disconnect(codec::Disconnect::default()),
        };
        codec::encode(&packet, version(client), out).expect("clients send valid packets");
    }
}

fn packet_id(id: u16) -> PacketId {
    PacketId::new(id).expect("only QoS 0 has no identifier")
}

fn connect_packet(connect: Connect, client: u8, connection: u32) -> Packet {
    let mut packet = codec::Connect::new(version(client), client.to_string());
    let (user, password) = match connect.user {
        User::Owner => ("owner", PASSWORD),
        User::Stranger => ("stranger", PASSWORD),
        User::Impostor => ("owner", "guessed"),
    };
    packet.user_name = Some(user.into());
    packet.password = Some(password.into());
    packet.clean_start = connect.clean_start;
    packet.keep_alive = 0;
    if packet.version == Version::V5 {
        packet.properties.session_expiry = (!is_transient(client)).then_some(u32::MAX);
        packet.properties.receive_maximum = NonZeroU16::new(RECEIVE_MAX);
    }
    packet.will = connect.will.map(|delay| {
        Box::new(codec::Will {
            topic: format!("site/{STATUS}/{client}").into(),
            payload: payload(Published {
                publisher: client + WILLS,
                number: connection,
            }),
            qos: Qos::AtLeastOnce,
            retain: retains_status(client),
            delay: u32::try_from(delay.as_secs()).unwrap_or(u32::MAX),
            ..codec::Will::default()
        })
    });
    Packet::Connect(Box::new(packet))
}

fn publish_packet(publish: Publish) -> Packet {
    let level = match publish.place {
        _ if publish.topic == STATUS => &publish.message.publisher.to_string(),
        _ if publish.is_forbidden => FORBIDDEN_LEVEL,
        Some(place) => PLACE_LEVELS[usize::from(place)],
        None => "state",
    };
    Packet::Publish(codec::Publish {
        dup: publish.is_repeated,
        qos: publish.qos,
        retain: publish.place.is_some(),
        topic: format!("site/{}/{level}", publish.topic).into(),
        packet_id: PacketId::new(publish.id),
        payload: payload(publish.message),
        properties: codec::PublishProperties::default(),
    })
}

fn subscribe_packet(client: u8, filter: Filter, wants_retained: bool) -> Packet {
    let options = SubscriptionOptions {
        qos: if super::has_qos_2(client, filter.topic()) {
            Qos::ExactlyOnce
        } else {
            Qos::AtLeastOnce
        },
        retain_handling: if wants_retained {
            RetainHandling::SendAtSubscribe
        } else {
            RetainHandling::DoNotSend
        },
        ..SubscriptionOptions::default()
    };
    Packet::Subscribe(Subscribe {
        packet_id: packet_id(REQUEST_ID),
        subscriptions: vec![Subscription {
            filter: filter_text(filter).into(),
            options,
        }],
        // By it, a client tells its groups apart.
        subscription_id: match filter {
            Filter::Topic(_) => None,
            Filter::Group(group) => Some(u32::from(group) + 1),
        },
        user_properties: UserProperties::default(),
    })
}

/// The text of a filter. Simulated ranges are split at the routes of those without groups.
pub(crate) fn filter_text(filter: Filter) -> String {
    let prefix = match filter {
        Filter::Topic(_) => "",
        Filter::Group(_) if filter.is_ordered() => "$oshare/line/",
        Filter::Group(_) => "$share/team/",
    };
    format!("{prefix}site/{}/+", filter.topic())
}

pub(crate) fn payload(message: Published) -> Bytes {
    [&[message.publisher], &message.number.to_be_bytes()[..]]
        .concat()
        .into()
}

/// The message with this payload.
pub(crate) fn published(payload: &[u8]) -> Option<Published> {
    let (publisher, number) = payload.split_first()?;
    Some(Published {
        publisher: *publisher,
        number: u32::from_be_bytes(number.try_into().ok()?),
    })
}

/// Takes the next packet out of the bytes that a broker has written, if it is complete.
pub(crate) fn decode(version: Version, bytes: &mut BytesMut) -> Result<Option<Packet>, String> {
    let frame = codec::peek(bytes).map_err(|error| error.to_string())?;
    let Some(frame) = frame.filter(|frame| frame.total_len() <= bytes.len()) else {
        return Ok(None);
    };
    let whole = bytes.split_to(frame.total_len());
    let packet = codec::decode(version, frame.first, &whole[frame.header_len..]);
    packet.map(Some).map_err(|error| error.to_string())
}

/// Like [`decode`], for the packet as the record sees it.
pub(crate) fn take_packet(client: u8, bytes: &mut BytesMut) -> Result<Option<ToClient>, String> {
    let Some(packet) = decode(version(client), bytes)? else {
        return Ok(None);
    };
    Ok(Some(match packet {
        Packet::Connack(connack) if connack.reason.is_error() => {
            ToClient::NotConnected(connack.reason)
        }
        Packet::Connack(connack) => ToClient::Connack {
            session_present: connack.session_present,
        },
        Packet::Puback(ack) | Packet::Pubrec(ack) if ack.reason.is_error() => {
            ToClient::Refused(ack.packet_id.get(), ack.reason)
        }
        Packet::Puback(ack) => ToClient::Puback(ack.packet_id.get()),
        Packet::Pubrec(ack) => ToClient::Pubrec(ack.packet_id.get()),
        Packet::Pubrel(ack) => ToClient::Pubrel(ack.packet_id.get()),
        Packet::Pubcomp(ack) => ToClient::Pubcomp(ack.packet_id.get()),
        Packet::Suback(suback) => ToClient::Suback(!suback.reasons.iter().any(|it| it.is_error())),
        Packet::Unsuback(ack) => ToClient::Unsuback(!ack.reasons.iter().any(|it| it.is_error())),
        Packet::Publish(publish) => {
            let group = publish.properties.subscription_ids.first();
            ToClient::Publish(Delivery {
                id: publish.packet_id.map_or(0, PacketId::get),
                qos: publish.qos,
                message: published(&publish.payload).ok_or("no client has sent this payload")?,
                is_retained: publish.retain,
                group: group.and_then(|id| u8::try_from(id - 1).ok()),
                is_repeated: publish.dup,
            })
        }
        Packet::Disconnect(disconnect) => ToClient::Disconnect(disconnect.reason),
        other => return Err(format!("no client expects {other:?}")),
    }))
}
