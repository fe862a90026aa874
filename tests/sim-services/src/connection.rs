//! The broker's side of a connection: a stand-in for a connection shard, which makes the same calls of the services.

mod deliver;
mod groups;
mod leave;
mod open;
mod pipeline;
mod publish;
mod retained;
mod routes;
mod stranger;
mod subscribe;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bifrust_dist::{Attendance, PublishError};
use bifrust_inbox::{Cause, SessionRef};
use bifrust_kv::{Chain, Then};
use bifrust_model::{ClientId, Message, Qos, Subscription, Topic, TopicFilter};
use bifrust_mqtt::sim::Outbound;
use bifrust_session_dict::ConnectionRef;
use bifrust_sim_kv::{Broken, Running, World};
use bytes::Bytes;

use crate::brokers::{Brokers, is_transient};
use crate::packet::{Filter, Publish, Published, ToBroker, ToClient, WILLS};
use crate::program::node_ref;
use crate::record;

use pipeline::Waiting;
use subscribe::subscription;

/// Messages that a client accepts before it acknowledges one.
pub(crate) const RECEIVE_MAX: u16 = 4;

/// Pause after a failed call of a service.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Subscriptions of a session.
const FILTERS_MAX: u32 = 100;

/// A connection on a node. Its number is the same in the client.
pub(crate) struct Connection {
    client: u8,
    has_claim: bool,
    /// Whether the session could not be opened.
    has_failed: bool,
    session: Option<SessionRef>,
    /// The session's incarnation, once it is open.
    incarnation: u64,
    outbound: Option<Outbound>,
    /// Tells publishers that a member of groups is online.
    attendance: Option<Attendance>,
    /// The filters of a transient session, by their texts.
    filters: BTreeMap<String, TopicFilter>,
    /// The subscription of a transient session whose SUBACK waits for a route.
    asked: Option<Subscription>,
    /// Packets that have arrived, in order.
    pub(crate) arrived: VecDeque<ToBroker>,
    /// Publishes on the way to their receivers, in order.
    waiting: VecDeque<Waiting>,
    /// The publishes without an acknowledgement, in order, and their outcomes.
    unanswered: VecDeque<(Publish, Option<Result<(), PublishError>>)>,
    /// The chain of its publishes, if the session is persistent.
    chain: Option<Chain>,
    /// Whether a publish stays unanswered. No more packets are read then.
    is_paused: bool,
    /// QoS 2 publishes that were routed and not released.
    routed: BTreeSet<u16>,
    /// Why the connection has ended.
    leaving: Option<Cause>,
    is_detaching: bool,
    is_retrying: bool,
}

impl Connection {
    /// Whether its client has a session and has not left.
    pub(crate) fn is_open(&self) -> bool {
        self.session.is_some() && self.leaving.is_none()
    }
}

/// The way back from a service to a connection.
fn reply<T: Send + 'static>(
    brokers: &mut Brokers,
    running: Running,
    number: u32,
    then: impl FnOnce(&mut Brokers, &mut World, T) -> Result<(), Broken> + Send + 'static,
) -> Then<T> {
    let outbox = brokers
        .program(running)
        .map(|program| program.outbox.clone());
    Box::new(move |value| {
        if let Some(outbox) = outbox {
            outbox.push(number.into(), move |brokers, world| {
                then(brokers, world, value)
            });
        }
    })
}

impl Brokers {
    fn connection(&mut self, running: Running, number: u32) -> Option<&mut Connection> {
        self.program(running)?.connections.get_mut(&number)
    }

    /// Handles the next packet of a client.
    pub(crate) fn receive(
        &mut self,
        world: &mut World,
        running: Running,
        number: u32,
    ) -> Result<(), Broken> {
        let Some(connection) = self.connection(running, number) else {
            return Ok(());
        };
        let Some(packet) = connection.arrived.pop_front() else {
            return Ok(());
        };
        let (Some(session), Some(outbound)) = (&connection.session, &mut connection.outbound)
        else {
            return Ok(());
        };
        if connection.leaving.is_some() || connection.is_paused {
            return Ok(());
        }
        let (client, session) = (connection.client, session.clone());
        match packet {
            ToBroker::Publish(publish) => {
                self.accept(world, running, number, publish);
                return Ok(());
            }
            ToBroker::Pubrel(id) => self.release(world, running, number, &session, id),
            ToBroker::Puback(id) => outbound.puback(id),
            ToBroker::Pubrec(id) => {
                if outbound.pubrec(id) {
                    self.send_packet(world, client, number, ToClient::Pubrel(id));
                }
            }
            ToBroker::Pubcomp(id) => outbound.pubcomp(id),
            ToBroker::Subscribe {
                filter,
                wants_retained,
            } => {
                let subscription = subscription(client, filter, wants_retained);
                if is_transient(client) {
                    self.subscribe_live(world, running, number, subscription)?;
                } else {
                    if subscription.filter.is_shared() {
                        self.attend(running, number);
                    }
                    self.subscribe(running, number, &session, subscription);
                }
            }
            ToBroker::Unsubscribe(of) => {
                let filter = filter(of);
                outbound.owed.cancel(&filter);
                if is_transient(client) {
                    connection.filters.remove(filter.as_str());
                    self.unsubscribe_live(world, running, number, vec![filter]);
                    self.send_packet(world, client, number, ToClient::Unsuback);
                } else {
                    self.unsubscribe(running, number, &session, filter);
                }
            }
            ToBroker::Disconnect => self.lose(running, number, Cause::Normal),
        }
        self.pump(world, running, number)
    }
}

fn connection_ref(running: Running, client: u8, number: u32) -> ConnectionRef {
    ConnectionRef {
        node: node_ref(running),
        shard: 0,
        slot: client.into(),
        generation: number,
    }
}

fn name(client: u8) -> ClientId {
    ClientId::new(&client.to_string()).expect("a client id")
}

/// The text of a filter. Simulated ranges are split at the routes of those without groups.
fn filter(filter: Filter) -> TopicFilter {
    let prefix = match filter {
        Filter::Topic(_) => "",
        Filter::Group(_) if filter.is_ordered() => "$oshare/line/",
        Filter::Group(_) => "$share/team/",
    };
    let text = format!("{prefix}site/{}/+", filter.topic());
    TopicFilter::new(text.into()).expect("a filter")
}

/// The QoS that a client asks for in its subscription.
pub(crate) fn granted(client: &str, topic: u8) -> Qos {
    if (client.len() + usize::from(client.as_bytes()[0]) + usize::from(topic)).is_multiple_of(2) {
        Qos::ExactlyOnce
    } else {
        Qos::AtLeastOnce
    }
}

/// A message without RETAIN.
fn message(stamp: bifrust_model::Hlc, published: Published, topic: u8, qos: Qos) -> Message {
    let mut payload = vec![published.publisher];
    payload.extend(published.number.to_be_bytes());
    let publisher = published.publisher % WILLS;
    Message {
        topic: Topic::new(format!("site/{topic}/state").into()).expect("a topic"),
        payload: Bytes::from(payload),
        qos,
        retain: false,
        stamp,
        expiry_seconds: None,
        properties: Bytes::new(),
        publisher: name(publisher),
    }
}

/// The last levels of the topics with retained messages. Simulated ranges are split at `state`, which is between them.
const PLACES: [&str; record::PLACES as usize] = [
    "area", "cost", "mode", "size", "time", "unit", "user", "zone",
];

/// The topic of a retained message. The filter of its topic matches it, too.
fn retained_topic(topic: u8, place: u8) -> Topic {
    let place = PLACES[usize::from(place)];
    Topic::new(format!("site/{topic}/{place}").into()).expect("a topic")
}

/// What a message is known by.
pub(crate) fn published(message: &Message) -> Published {
    let number = message.payload[1..].try_into();
    Published {
        publisher: message.payload[0],
        number: u32::from_be_bytes(number.expect("a number was published")),
    }
}
