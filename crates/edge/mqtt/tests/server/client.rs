//! A test client that sends and checks packets.

use std::io::{self, Read, Write};
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use bifrust_mqtt_codec::{
    Ack, Connect, Disconnect, Packet, PacketId, Publish, PublishProperties, Qos, ReasonCode,
    Subscribe, Subscription, SubscriptionOptions, Unsubscribe, Version, Will, decode, encode, peek,
};
use bytes::BytesMut;

pub(crate) struct Client<S> {
    pub(crate) stream: S,
    version: Version,
    buffer: BytesMut,
}

impl<S: Read + Write> Client<S> {
    pub(crate) fn over(stream: S, version: Version) -> Self {
        Self {
            stream,
            version,
            buffer: BytesMut::new(),
        }
    }

    pub(crate) fn send(&mut self, packet: &Packet) {
        self.send_all(std::slice::from_ref(packet));
    }

    /// Sends the packets with one write, so that the server handles them in one turn.
    pub(crate) fn send_all(&mut self, packets: &[Packet]) {
        self.send_bytes(&self.encode(packets));
    }

    pub(crate) fn encode(&self, packets: &[Packet]) -> BytesMut {
        let mut out = BytesMut::new();
        for packet in packets {
            encode(packet, self.version, &mut out).unwrap();
        }
        out
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// The next packet; `None` at the end of the stream.
    #[track_caller]
    pub(crate) fn try_read(&mut self) -> Option<Packet> {
        self.read_arrived().expect("nothing came")
    }

    /// Like [`Self::try_read`], but returns an error if the stream has nothing to read.
    pub(crate) fn read_arrived(&mut self) -> io::Result<Option<Packet>> {
        loop {
            if let Some(frame) = peek(&self.buffer).unwrap()
                && self.buffer.len() >= frame.total_len()
            {
                let packet = self.buffer.split_to(frame.total_len());
                let body = &packet[frame.header_len..];
                return Ok(Some(decode(self.version, frame.first, body).unwrap()));
            }
            let mut chunk = [0; 65_536];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Ok(None),
                Ok(n) => self.buffer.extend_from_slice(&chunk[..n]),
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    #[track_caller]
    pub(crate) fn read(&mut self) -> Packet {
        self.try_read().expect("the connection is open")
    }

    /// Reads to the end of the stream. Returns the DISCONNECT before it, if there is one.
    #[track_caller]
    pub(crate) fn read_end(&mut self) -> Option<ReasonCode> {
        let mut reason = None;
        while let Some(packet) = self.try_read() {
            if let Packet::Disconnect(disconnect) = packet {
                reason = Some(disconnect.reason);
            }
        }
        reason
    }

    pub(crate) fn publish(&mut self, topic: &str, qos: Qos, id: u16, payload: &str) {
        self.send(&Packet::Publish(publish(topic, qos, id, payload)));
    }

    /// Publishes a message and waits for its acknowledgement.
    #[track_caller]
    pub(crate) fn publish_acked(&mut self, topic: &str, qos: Qos, id: u16, payload: &str) {
        self.publish(topic, qos, id, payload);
        match qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => match self.read() {
                Packet::Puback(ack) => assert!(ack.packet_id.get() == id && is_taken(&ack)),
                other => panic!("{other:?} instead of PUBACK {id}"),
            },
            Qos::ExactlyOnce => {
                match self.read() {
                    Packet::Pubrec(ack) => assert!(ack.packet_id.get() == id && is_taken(&ack)),
                    other => panic!("{other:?} instead of PUBREC {id}"),
                }
                self.send(&Packet::Pubrel(ack(id)));
                assert_eq!(self.read(), Packet::Pubcomp(ack(id)));
            }
        }
    }

    #[track_caller]
    pub(crate) fn subscribe(&mut self, filter: &str, qos: Qos) -> ReasonCode {
        self.subscribe_with(filter, SubscriptionOptions::with_qos(qos), None)
    }

    #[track_caller]
    pub(crate) fn subscribe_with(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
        subscription_id: Option<u32>,
    ) -> ReasonCode {
        self.send(&subscribe(filter, options, subscription_id));
        match self.read() {
            Packet::Suback(suback) => suback.reasons[0],
            other => panic!("{other:?} instead of SUBACK"),
        }
    }

    /// Expects a message and acknowledges it according to its QoS.
    #[track_caller]
    pub(crate) fn expect(&mut self, topic: &str, payload: &str) -> Publish {
        let publish = match self.read_completing() {
            Packet::Publish(publish) => publish,
            other => panic!("{other:?} instead of {topic}: {payload}"),
        };
        assert_eq!(
            (&*publish.topic, &*publish.payload),
            (topic, payload.as_bytes())
        );
        match publish.qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => {
                let id = publish.packet_id.unwrap();
                self.send(&Packet::Puback(Ack::success(id)));
            }
            Qos::ExactlyOnce => {
                let id = publish.packet_id.unwrap();
                self.send(&Packet::Pubrec(Ack::success(id)));
            }
        }
        publish
    }

    /// Expects the messages of [`numbered`], and acknowledges each before it reads the next.
    pub(crate) fn expect_numbered(
        &mut self,
        topic: &str,
        numbers: RangeInclusive<u16>,
    ) -> Vec<Publish> {
        let expect = |n: u16| self.expect(topic, &n.to_string());
        numbers.map(expect).collect()
    }

    #[track_caller]
    pub(crate) fn expect_pubacks(&mut self, ids: RangeInclusive<u16>) {
        for id in ids {
            assert_eq!(self.read(), Packet::Puback(ack(id)));
        }
    }

    /// The next packet. PUBRELs before it are answered.
    #[track_caller]
    fn read_completing(&mut self) -> Packet {
        loop {
            match self.read() {
                Packet::Pubrel(ack) => self.send(&Packet::Pubcomp(ack)),
                packet => return packet,
            }
        }
    }

    /// Checks with a ping that no other packet has arrived.
    #[track_caller]
    pub(crate) fn expect_nothing(&mut self) {
        self.send(&Packet::Pingreq);
        assert_eq!(self.read_completing(), Packet::Pingresp);
    }
}

/// The bytes of a packet of MQTT 5.
pub(crate) fn encoded(packet: &Packet) -> BytesMut {
    let mut bytes = BytesMut::new();
    encode(packet, Version::V5, &mut bytes).unwrap();
    bytes
}

pub(crate) fn packet_id(id: u16) -> PacketId {
    PacketId::from(NonZeroU16::new(id).unwrap())
}

pub(crate) fn ack(id: u16) -> Ack {
    Ack::success(packet_id(id))
}

fn is_taken(ack: &Ack) -> bool {
    !ack.reason.is_error()
}

/// An acknowledgement with the reason "no matching subscribers".
pub(crate) fn unmatched(id: u16) -> Ack {
    Ack::with_reason(packet_id(id), ReasonCode::NO_MATCHING_SUBSCRIBERS)
}

pub(crate) fn publish(topic: &str, qos: Qos, id: u16, payload: &str) -> Publish {
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: topic.to_owned().into(),
        packet_id: (qos != Qos::AtMostOnce).then(|| packet_id(id)),
        payload: payload.to_owned().into(),
        properties: PublishProperties::default(),
    }
}

/// Messages whose payloads are their numbers, which are also their packet identifiers.
pub(crate) fn numbered(topic: &str, qos: Qos, numbers: RangeInclusive<u16>) -> Vec<Packet> {
    let packet = |n: u16| Packet::Publish(publish(topic, qos, n, &n.to_string()));
    numbers.map(packet).collect()
}

/// A normal DISCONNECT.
pub(crate) fn goodbye() -> Packet {
    Packet::Disconnect(Disconnect::with_reason(ReasonCode::NORMAL_DISCONNECTION))
}

pub(crate) fn subscribe(
    filter: &str,
    options: SubscriptionOptions,
    subscription_id: Option<u32>,
) -> Packet {
    Packet::Subscribe(Subscribe {
        packet_id: packet_id(77),
        subscriptions: vec![Subscription {
            filter: filter.to_owned().into(),
            options,
        }],
        subscription_id,
        user_properties: Default::default(),
    })
}

pub(crate) fn unsubscribe(filter: &str) -> Packet {
    Packet::Unsubscribe(Unsubscribe {
        packet_id: packet_id(78),
        filters: vec![filter.to_owned().into()],
        user_properties: Default::default(),
    })
}

/// A client with a persistent session.
pub(crate) fn staying(version: Version, id: &str) -> Connect {
    let mut connect = Connect::new(version, id.to_owned());
    connect.clean_start = false;
    if version == Version::V5 {
        connect.properties.session_expiry = Some(3600);
    }
    connect
}

/// A client with a will.
pub(crate) fn willing(version: Version, id: &str, topic: &str) -> Connect {
    let mut connect = Connect::new(version, id.to_owned());
    connect.will = Some(Box::new(Will {
        topic: topic.to_owned().into(),
        payload: "gone".into(),
        qos: Qos::AtLeastOnce,
        retain: false,
        delay: 0,
        message_expiry: None,
        forward: Default::default(),
    }));
    connect
}
