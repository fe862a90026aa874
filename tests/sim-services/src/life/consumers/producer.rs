//! A client with a persistent session that publishes to both groups, and repeats what is not acknowledged.

use std::collections::BTreeMap;

use bifrust_mqtt_codec::{self as codec, Ack, Packet, PacketId, Qos, Version};
use bifrust_sim_kv::{Broken, World};

use super::record::Record;
use crate::life::link::Link;
use crate::life::tenants::User;
use crate::packet::{Published, payload};
use crate::program::Program;

/// Maximum number of publishes without an answer.
const WINDOW: usize = 8;

pub(super) struct Producer {
    number: u8,
    link: Option<Link>,
    last_id: u16,
    /// The number of each open message and the packet to repeat for it, by packet identifier.
    open: BTreeMap<u16, (u32, Packet)>,
}

impl Producer {
    pub(super) fn new(number: u8) -> Self {
        Self {
            number,
            link: None,
            last_id: 0,
            open: BTreeMap::new(),
        }
    }

    pub(super) fn step(
        &mut self,
        publishes: bool,
        serving: &[&Program],
        record: &mut Record,
        world: &mut World,
    ) -> Result<(), Broken> {
        let Some(mut link) = self.link.take() else {
            let mut connect =
                codec::Connect::new(Version::V5, format!("{}-producer", 4 * self.number + 1));
            connect.user_name = Some(
                User {
                    tenant: 0,
                    number: 0,
                }
                .to_string()
                .into(),
            );
            (connect.clean_start, connect.properties.session_expiry) = (false, Some(3_600));
            self.link = Link::open(serving, connect, world);
            return Ok(());
        };
        let (packets, has_ended) = link.read(world)?;
        for packet in packets {
            self.handle(packet, &mut link, record);
        }
        if publishes && link.is_accepted && self.open.len() < WINDOW && world.random().u8(0..6) == 0
        {
            self.publish(&link, record, world);
        }
        if has_ended || publishes && world.random().u16(0..600) == 0 {
            link.close();
        } else {
            self.link = Some(link);
        }
        Ok(())
    }

    fn publish(&mut self, link: &Link, record: &mut Record, world: &mut World) {
        let group = world.random().u8(0..2);
        let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][world.random().usize(0..2)];
        let number = record.publish(self.number, group, qos);
        world.report(format!(
            "producer {} publishes {number} to group {group}: {qos:?}",
            self.number
        ));
        self.last_id += 1;
        let mut packet = codec::Publish {
            dup: false,
            qos,
            retain: false,
            topic: format!("site/{group}/{}", self.number).into(),
            packet_id: PacketId::new(self.last_id),
            payload: payload(Published {
                publisher: 0,
                number,
            }),
            properties: codec::PublishProperties::default(),
        };
        link.send(&Packet::Publish(packet.clone()));
        packet.dup = true;
        self.open
            .insert(self.last_id, (number, Packet::Publish(packet)));
    }

    fn handle(&mut self, packet: Packet, link: &mut Link, record: &mut Record) {
        let is_pubrec = matches!(packet, Packet::Pubrec(_));
        match packet {
            Packet::Connack(connack) if !connack.reason.is_error() => {
                link.is_accepted = true;
                self.open.values().for_each(|(_, packet)| link.send(packet));
            }
            Packet::Puback(ack) | Packet::Pubrec(ack) | Packet::Pubcomp(ack) => {
                let id = ack.packet_id;
                let Some((number, _)) = self
                    .open
                    .remove(&id.get())
                    .filter(|_| !ack.reason.is_error())
                else {
                    return;
                };
                record.acknowledge(number);
                if is_pubrec {
                    let release = Packet::Pubrel(Ack::success(id));
                    link.send(&release);
                    self.open.insert(id.get(), (number, release));
                }
            }
            _ => {}
        }
    }
}
