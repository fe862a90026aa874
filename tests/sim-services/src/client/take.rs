//! What a client does with the packets that it gets.

use std::time::Duration;

use bifrust_mqtt_codec::{Qos, ReasonCode};
use bifrust_sim_kv::{Broken, World};

use crate::brokers::Brokers;
use crate::packet::{Delivery, Filter, STATUS, ToBroker, ToClient};
use crate::record::End;

impl Brokers {
    /// The client handles a packet, unless it has left the connection with this number.
    pub(crate) fn take(
        &mut self,
        world: &mut World,
        client: u8,
        number: u32,
        packet: ToClient,
    ) -> Result<(), Broken> {
        let found = &mut self.clients[usize::from(client)];
        let Some(link) = found.link.filter(|link| link.number == number) else {
            return Ok(());
        };
        world.report(format!("client {client} gets {packet:?}"));
        found.has_session |= matches!(packet, ToClient::Suback(true) | ToClient::Pubrec(_))
            && !crate::brokers::is_transient(client);
        match packet {
            ToClient::Connack { session_present } => {
                self.connected(world, client, link, session_present)?;
            }
            ToClient::NotConnected(reason) | ToClient::Disconnect(reason) => {
                self.record.check_reported(client, number, reason)?;
                if reason == ReasonCode::SESSION_TAKEN_OVER {
                    (self.record).check_takeover(client, link.since, world.now())?;
                }
                self.end_link(world, client, End::Lost, Duration::ZERO)?;
            }
            ToClient::Closed => self.end_link(world, client, End::Lost, Duration::ZERO)?,
            ToClient::Puback(id) | ToClient::Pubrec(id) => {
                self.take_answer(world, client, id, packet)?;
            }
            ToClient::Refused(id, reason) => {
                self.record.check_reported(client, number, reason)?;
                self.count(|summary| summary.refusals += 1);
                self.take_answer(world, client, id, packet)?;
            }
            ToClient::Pubcomp(id) => found.open.retain(|open| open.publish.id != id),
            ToClient::Suback(is_done) | ToClient::Unsuback(is_done) => {
                let Some(request) = found.request.take() else {
                    let what = format!("client {client} got {packet:?} without a request");
                    return Err(("acknowledgements keep the order", what));
                };
                self.record.end_request(client, request.since..world.now());
                if request.subscribes {
                    (self.record).subscribed(client, request.filter, is_done, world.now());
                } else if is_done {
                    (self.record).unsubscribed(client, request.filter, world.now());
                }
                if request.filter == Filter::Topic(STATUS) {
                    found.watches = is_done;
                } else if is_done {
                    self.probe(world, request.filter.topic());
                }
                if request.subscribes {
                    let is_slow = world.now() > request.since + Duration::from_secs(1);
                    self.count(|summary| summary.subacks += 1);
                    self.count(|summary| summary.slow_subacks += u64::from(is_slow));
                }
            }
            ToClient::Publish(delivery) => self.take_delivery(world, client, delivery)?,
            ToClient::Pubrel(id) => {
                found.received.remove(&id);
                self.send_to_broker(world, client, ToBroker::Pubcomp(id));
            }
        }
        Ok(())
    }

    /// Handles PUBACK or PUBREC.
    fn take_answer(
        &mut self,
        world: &mut World,
        client: u8,
        id: u16,
        answer: ToClient,
    ) -> Result<(), Broken> {
        let found = &mut self.clients[usize::from(client)];
        let first = found.unanswered.pop_front();
        let at = found.open.iter().position(|open| open.publish.id == id);
        let Some(at) = at.filter(|_| first == Some(id)) else {
            let what = format!("client {client} got {answer:?} while it waited for {first:?}");
            return Err(("acknowledgements keep the order", what));
        };
        let publish = found.open[at].publish;
        if let ToClient::Pubrec(_) = answer {
            found.open[at].is_received = true;
            self.send_to_broker(world, client, ToBroker::Pubrel(id));
        } else {
            found.open.remove(at);
        }
        if let ToClient::Refused(..) = answer {
            return self.record.refuse(publish.message);
        }
        if publish.is_forbidden {
            let what = format!("{:?} was acknowledged without permission", publish.message);
            return Err(("only what is permitted happens", what));
        }
        self.record.acknowledge(publish.message, world.now());
        Ok(())
    }

    fn take_delivery(
        &mut self,
        world: &mut World,
        client: u8,
        delivery: Delivery,
    ) -> Result<(), Broken> {
        let Delivery {
            id,
            qos,
            message,
            is_repeated,
            ..
        } = delivery;
        let found = &mut self.clients[usize::from(client)];
        if qos != Qos::ExactlyOnce || found.received.insert(id) {
            self.record.check_permitted(client, message)?;
            if delivery.is_retained {
                self.record.deliver_retained(client, message, is_repeated)?;
                self.count(|summary| summary.retained += 1);
            } else if let Some(group) = delivery.group {
                (self.record).deliver_share(client, group, message, qos, is_repeated)?;
                self.count(|summary| summary.shared += 1);
            } else if let Some(group) = self.record.former_group(client, &delivery) {
                self.record.deliver_to_former(client, group, message)?;
            } else {
                (self.record).deliver(client, message, qos, is_repeated)?;
            }
        }
        match qos {
            Qos::AtMostOnce => self.count(|summary| summary.unconfirmed += 1),
            Qos::AtLeastOnce => self.acknowledge(world, client, ToBroker::Puback(id)),
            Qos::ExactlyOnce => self.acknowledge(world, client, ToBroker::Pubrec(id)),
        }
        self.count(|summary| summary.deliveries += 1);
        Ok(())
    }
}
