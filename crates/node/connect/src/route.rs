//! Assembles a route on a thread of its own, and stops it.
//!
//! | Link | To | What for |
//! |---|---|---|
//! | `source` | the source | receives |
//! | `dead_letter_link` | the source | publishes dead letters |
//! | `state` | the source | publishes a bridge's state |
//! | `target` | a bridge's other broker | publishes and receives; MQTT 3 prevents an echo only within one connection |
//! | `inward` | the source | publishes what comes from the other broker or from Kafka |
//!
//! A link publishes one batch at a time, and stops reading while its flow is behind. So jobs that share a link wait for
//! each other.

use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bifrust_mqtt_codec::{Qos, RetainHandling, Subscription, SubscriptionOptions, Version, Will};
use bytes::{Bytes, BytesMut};
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet, spawn_local};

use crate::config::{self, Bridge, Broker, KafkaConfig, Source, TargetConfig};
use crate::dead_letter::DeadLetters;
use crate::dead_letter::letter::Letters;
use crate::flow::{self, Flow, Intake, REHEARSE_FROM};
use crate::kafka::{Consumer, Queue};
use crate::link::{Link, Outgoing, Role};
use crate::message::{VIA, add_user_property};
use crate::retained::{self, Agreement, Direction, Side};
use crate::status::{self, Health, Part};
use crate::targets::{Http, Kafka, Mqtt, Postgres, Retrying, Target};
use crate::topics::Mapping;

/// Maximum time that a stop waits for the batch under way. Its messages would be delivered again after the next start.
const FINISH_WITHIN: Duration = Duration::from_secs(5);

pub(crate) fn spawn(
    source: Source,
    route: config::Route,
    status: Arc<status::Route>,
    stopping: watch::Receiver<bool>,
) -> std::io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    thread::Builder::new()
        .name(route.name.clone())
        .spawn(move || {
            let assembly = Assembly {
                source,
                status,
                stopping,
                route,
                links: Vec::new(),
                from_kafka: None,
                running: JoinSet::new(),
                flows: JoinSet::new(),
            };
            LocalSet::new().block_on(&runtime, assembly.run());
            runtime.shutdown_background(); // A request or a name's look-up may still block a thread.
        })
}

struct Assembly {
    source: Source,
    route: config::Route,
    status: Arc<status::Route>,
    stopping: watch::Receiver<bool>,
    links: Vec<Rc<Link>>,
    from_kafka: Option<Rc<Queue>>,
    /// The tasks of `links`, and the consumer of Kafka.
    running: JoinSet<()>,
    flows: JoinSet<()>,
}

impl Assembly {
    async fn run(mut self) {
        self.assemble();
        let _ = self.stopping.wait_for(|is| *is).await; // An error means the same.
        let _ = tokio::time::timeout(FINISH_WITHIN, async {
            while self.flows.join_next().await.is_some() {}
        })
        .await;
        self.links.iter().for_each(|link| link.close());
        self.from_kafka.iter().for_each(|queue| queue.close());
        self.running.join_all().await;
    }

    fn assemble(&mut self) {
        let (route, broker) = (self.route.clone(), self.source.broker.clone());
        let role = Role {
            client_id: route.dead_letters_id(),
            is_lazy: true,
            advice: format!(
                "; if the session of the dead letters is full, run `bifrust-connect replay {}`",
                route.name
            ),
            // Mosquitto reports that a topic with `$` has no subscriber only if something else below its first level has one.
            idle_filter: (route.dead_letter_topic.starts_with('$') && !route.may_discard)
                .then(|| format!("{}/none", route.dead_letter_topic)),
            ..Role::default()
        };
        let dead_letters = self.link(&broker, role, Part::DeadLetterLink);
        let source = (!route.outward.is_empty()).then(|| {
            let role = self.subscriber(&route.client_id, &route.outward, &route.name, false);
            self.link(&broker, role, Part::Source)
        });
        if source.is_some() && self.source.api_key.is_some() {
            spawn_local(status::watch_backlog(
                Source::clone(&self.source),
                route.client_id.clone(),
                self.status.clone(),
            ));
        }
        let mut outward = source.map(|from| self.flow(from, &dead_letters, false));
        let health = self.health(Part::Target);
        match &route.target {
            TargetConfig::Http(config) => {
                self.start(outward, Retrying::new(Http::new(config), health))
            }
            TargetConfig::Postgres(config) => {
                self.start(outward, Retrying::new(Postgres::new(config), health))
            }
            TargetConfig::Kafka(config) => {
                self.assemble_consumer(config, &dead_letters);
                self.start(outward, Retrying::new(Kafka::new(config, &route), health))
            }
            TargetConfig::Mqtt(bridge) => {
                let remote = self.assemble_bridge(bridge, &dead_letters, outward.as_mut());
                self.start(
                    outward,
                    Mqtt::new(remote, &route.mark).keep_retain(bridge.keeps_retain),
                );
            }
        }
    }

    /// Starts the link to the other broker, and what comes from there.
    fn assemble_bridge(
        &mut self,
        bridge: &Bridge,
        dead_letters: &Rc<Link>,
        outward: Option<&mut Flow<Link>>,
    ) -> Rc<Link> {
        let no_local = bridge.broker.version == Version::V5;
        let mut role = self.subscriber(&bridge.client_id, &bridge.inward, &bridge.group, no_local);
        let will = bridge
            .remote_state_topic
            .as_deref()
            .map(|topic| self.will(topic));
        role.will = will.clone();
        let remote = self.link(&bridge.broker, role, Part::Target);
        if let Some(will) = will {
            spawn_local(announce(
                remote.clone(),
                will,
                remote.watch_connection(),
                self.health(Part::Target),
            ));
        }
        if let Some(topic) = &bridge.state_topic {
            let role = Role {
                client_id: self.route.state_id(),
                will: Some(self.will(topic)),
                ..Role::default()
            };
            spawn_local(announce(
                self.link(&self.source.broker.clone(), role, Part::State),
                self.will(topic),
                remote.watch_connection(),
                self.health(Part::State),
            ));
        }
        let (out, back) = (self.route.outward.clone(), bridge.inward.clone());
        let agreement = match bridge.source_wins {
            _ if !self.route.copies_retained() => None,
            true => Agreement::between(&out, &back),
            false => Agreement::between(&back, &out),
        };
        let side = |is_winner| {
            agreement.clone().map(|agreement| Side {
                agreement,
                is_winner,
            })
        };
        let mut directions = Vec::new();
        if let Some(flow) = outward {
            flow.retained = side(bridge.source_wins);
            directions.push(Direction {
                from: flow.from.clone(),
                to: remote.clone(),
                mappings: out,
            });
        }
        if !back.is_empty() {
            let to = self.inward_link();
            let mut flow = self.flow(remote.clone(), dead_letters, true);
            flow.retained = side(!bridge.source_wins);
            directions.push(Direction {
                from: remote.clone(),
                to: to.clone(),
                mappings: back,
            });
            self.start(Some(flow), Mqtt::new(to, &self.route.mark.clone()));
        }
        if self.route.copies_retained() {
            if !bridge.source_wins {
                directions.reverse();
            }
            spawn_local(retained::copy(
                directions,
                agreement,
                self.health(Part::Retained),
            ));
        }
        remote
    }

    /// Starts what comes from Kafka, if the route has that direction.
    fn assemble_consumer(&mut self, config: &KafkaConfig, dead_letters: &Rc<Link>) {
        let Some(inward) = &config.inward else { return };
        let (queue, health) = (Rc::new(Queue::default()), self.health(Part::Consumer));
        let consumer = Consumer::new(
            config,
            inward,
            &self.source.broker,
            &self.route,
            queue.clone(),
            health,
        );
        self.running.spawn_local(consumer.run());
        self.from_kafka = Some(queue.clone());
        let target = Mqtt::new(self.inward_link(), &self.route.mark);
        self.start(Some(self.flow(queue, dead_letters, true)), target);
    }

    /// Starts the link that publishes at the source what the route brings in.
    fn inward_link(&mut self) -> Rc<Link> {
        let role = Role {
            client_id: self.route.inward_id(),
            ..Role::default()
        };
        self.link(&self.source.broker.clone(), role, Part::Inward)
    }

    fn health(&self, part: Part) -> Health {
        Health::new(self.status.clone(), part)
    }

    fn link(&mut self, broker: &Broker, role: Role, part: Part) -> Rc<Link> {
        let link = Link::new(broker.clone(), role, self.health(part));
        self.links.push(link.clone());
        self.running.spawn_local(link.clone().run());
        link
    }

    fn subscriber(
        &self,
        client_id: &str,
        mappings: &[Mapping],
        group: &str,
        no_local: bool,
    ) -> Role {
        let route = &self.route;
        Role {
            client_id: client_id.to_owned(),
            subscriptions: subscriptions(route, mappings, group, no_local),
            // The next batch arrives while the target works on one.
            receive_max: u16::try_from((2 * route.batch_messages).max(REHEARSE_FROM))
                .unwrap_or(u16::MAX),
            is_clean: route.has_clean_session,
            copies_retained: route.copies_retained(),
            needs_origin: route.needs_origin(),
            ..Role::default()
        }
    }

    /// `dead_letters` is the link that publishes them.
    fn flow<S>(&self, from: Rc<S>, dead_letters: &Rc<Link>, is_inward: bool) -> Flow<S> {
        let route = &self.route;
        let (mappings, status, of_refusals, of_letters) = if is_inward {
            (
                route.inward(),
                &self.status.inward,
                Part::InwardRefusals,
                Part::InwardDeadLetters,
            )
        } else {
            (
                &route.outward[..],
                &self.status.outward,
                Part::Refusals,
                Part::DeadLetters,
            )
        };
        Flow {
            from,
            intake: Intake::new(route, mappings),
            batch_messages: route.batch_messages,
            hold_max: route.hold_max,
            dead_letters: DeadLetters {
                link: dead_letters.clone(),
                letters: Letters {
                    topic: route.dead_letter_topic.as_str().into(),
                    route: route.name.clone(),
                    mark: route.mark.clone(),
                    is_inward,
                },
                may_discard: route.may_discard,
                health: self.health(of_letters),
            },
            retained: None,
            health: self.health(of_refusals),
            status: status.clone(),
        }
    }

    fn start(
        &mut self,
        flow: Option<Flow<impl flow::Source + 'static>>,
        target: impl Target + 'static,
    ) {
        if let Some(flow) = flow {
            self.flows
                .spawn_local(flow.run(target, self.stopping.clone()));
        }
    }

    /// The state of a bridge whose process is gone.
    fn will(&self, topic: &str) -> Will {
        let mut forward = BytesMut::new();
        add_user_property(&mut forward, VIA, &self.route.mark);
        Will {
            topic: topic.into(),
            payload: Bytes::from_static(b"0"),
            qos: Qos::AtLeastOnce,
            retain: true,
            delay: 0,
            message_expiry: None,
            forward: forward.freeze(),
        }
    }
}

/// The subscriptions for these mappings of a route. `group` is the name of the shared subscription, if the route has one.
pub(crate) fn subscriptions(
    route: &config::Route,
    mappings: &[Mapping],
    group: &str,
    no_local: bool,
) -> Vec<Subscription> {
    let share = route.share.map(|share| format!("{share}/{group}/"));
    // A bridge copies the state of a broker. The other targets record what is published.
    let retain_handling = if route.bridge().is_some() && !route.copies_retained() {
        RetainHandling::SendIfNew
    } else {
        RetainHandling::DoNotSend
    };
    let subscription = |mapping: &Mapping| Subscription {
        filter: format!(
            "{}{}",
            share.as_deref().unwrap_or_default(),
            mapping.filter.as_str()
        )
        .into(),
        options: SubscriptionOptions {
            qos: if mapping.is_qos_0 {
                Qos::AtMostOnce
            } else {
                Qos::AtLeastOnce
            },
            no_local: no_local && share.is_none(), // MQTT-3.8.3-4
            retain_as_published: true,
            retain_handling,
        },
    };
    mappings.iter().map(subscription).collect()
}

/// Keeps the retained topic of `link`'s will at 1 while `watched` has a connection, and at 0 otherwise.
async fn announce(
    link: Rc<Link>,
    will: Will,
    mut watched: watch::Receiver<Option<u64>>,
    health: Health,
) {
    let mut own = link.watch_connection();
    while own.wait_for(Option::is_some).await.is_ok() {
        let is_up = watched.borrow_and_update().is_some();
        let state = Outgoing {
            topic: will.topic.clone(),
            payload: Bytes::from_static(if is_up { b"1" } else { b"0" }),
            is_acknowledged: true,
            retain: true,
            expires: None,
            perishable_since: None,
            properties: will.forward.clone(),
        };
        if let Some(why) = link
            .publish(vec![state])
            .await
            .iter()
            .find_map(|it| it.refusal())
        {
            return health.notice(status::Notice::StateRefused {
                topic: will.topic.to_string(),
                why,
            });
        }
        // After a new connection, the will of the old one may have been sent.
        tokio::select! {
            _ = own.changed() => {}
            _ = watched.changed() => {}
        }
    }
}
