//! Assembles a route on a thread of its own, and stops it.
//!
//! | Link | To | What for |
//! |---|---|---|
//! | `source` | the source | receives |
//! | `dead_letter_link` | the source | publishes dead letters |
//! | `state` | the source | publishes a bridge's state |
//! | `target` | a bridge's other broker | publishes and receives; MQTT 3 prevents an echo only within one connection |
//! | `inward` | the source | publishes what a bridge brings in |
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

use crate::config::{self, Bridge, Broker, Source, TargetConfig};
use crate::dead_letter::DeadLetters;
use crate::flow::Flow;
use crate::link::{Link, Outgoing, Role};
use crate::message::{VIA, add_user_property};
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
    /// The tasks of `links`.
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
        self.running.join_all().await;
    }

    fn assemble(&mut self) {
        let (route, broker) = (self.route.clone(), self.source.broker.clone());
        let role = Role {
            client_id: route.dead_letters_id(),
            is_lazy: true,
            ..Role::default()
        };
        let dead_letters = Rc::new(DeadLetters {
            link: self.link(&broker, role, Part::DeadLetterLink),
            topic: route.dead_letter_topic.as_str().into(),
            mark: route.mark.clone(),
            health: self.health(Part::DeadLetters),
        });
        let source = (!route.outward.is_empty()).then(|| {
            let role = self.subscriber(&route.client_id, &route.outward, &route.name, false);
            self.link(&broker, role, Part::Source)
        });
        if let Some(api) = self.source.api.clone().filter(|_| source.is_some()) {
            spawn_local(status::watch_backlog(
                api,
                route.client_id.clone(),
                self.status.clone(),
            ));
        }
        let outward = source.map(|from| {
            self.flow(
                from,
                &route.outward,
                &dead_letters,
                self.status.outward.clone(),
            )
        });
        let health = self.health(Part::Target);
        match &route.target {
            TargetConfig::Http(config) => {
                self.start(outward, Retrying::new(Http::new(config), health))
            }
            TargetConfig::Postgres(config) => {
                self.start(outward, Retrying::new(Postgres::new(config), health))
            }
            TargetConfig::Kafka(config) => {
                self.start(outward, Retrying::new(Kafka::new(config), health))
            }
            TargetConfig::Mqtt(bridge) => {
                let remote = self.assemble_bridge(bridge, &dead_letters);
                self.start(outward, Mqtt::new(remote, &route.mark));
            }
        }
    }

    /// Starts the link to the other broker, and what comes from there.
    fn assemble_bridge(&mut self, bridge: &Bridge, dead_letters: &Rc<DeadLetters>) -> Rc<Link> {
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
        if !bridge.inward.is_empty() {
            let role = Role {
                client_id: self.route.inward_id(),
                ..Role::default()
            };
            let to = self.link(&self.source.broker.clone(), role, Part::Inward);
            let flow = self.flow(
                remote.clone(),
                &bridge.inward,
                dead_letters,
                self.status.inward.clone(),
            );
            self.start(Some(flow), Mqtt::new(to, &self.route.mark.clone()));
        }
        remote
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
        let share = self.route.share.map(|share| format!("{share}/{group}/"));
        let options = SubscriptionOptions {
            qos: Qos::AtLeastOnce,
            no_local: no_local && share.is_none(), // MQTT-3.8.3-4
            retain_as_published: true,
            // A bridge copies the state of a broker. The other targets record what is published.
            retain_handling: if self.route.bridge().is_some() {
                RetainHandling::SendIfNew
            } else {
                RetainHandling::DoNotSend
            },
        };
        let subscription = |mapping: &Mapping| Subscription {
            filter: format!("{}{}", share.as_deref().unwrap_or_default(), mapping.filter).into(),
            options,
        };
        Role {
            client_id: client_id.to_owned(),
            subscriptions: mappings.iter().map(subscription).collect(),
            // The next batch arrives while the target works on one.
            receive_max: u16::try_from(2 * self.route.batch_messages).unwrap_or(u16::MAX),
            ..Role::default()
        }
    }

    fn flow(
        &self,
        from: Rc<Link>,
        mappings: &[Mapping],
        dead_letters: &Rc<DeadLetters>,
        status: Arc<status::Flow>,
    ) -> Flow {
        Flow {
            from,
            mappings: mappings.to_vec(),
            batch_messages: self.route.batch_messages,
            mark: self.route.mark.clone(),
            dead_letters: dead_letters.clone(),
            status,
        }
    }

    fn start(&mut self, flow: Option<Flow>, target: impl Target + 'static) {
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
